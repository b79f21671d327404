//! Options of `escape`, `doctor`, `completions` and `man`.
//!
//! The doc comments of fields are the text of `--help`.

use std::ffi::OsString;

use clap::Args;

#[derive(Args, Debug)]
pub(crate) struct EscapeArgs {
    /// A non-empty string; put -- before it if it may begin with a dash
    #[arg(value_name = "TEXT")]
    pub(crate) text: OsString,
}

#[derive(Args, Debug)]
pub(crate) struct DoctorArgs {
    /// Race against a second `doctor` with this NAME elsewhere
    ///
    /// Some stores are safe only if all writers use the same host, mount, endpoint or region, which
    /// a single `doctor` cannot detect. So start this in two places that will share locks, within
    /// two minutes.
    #[arg(long, value_name = "NAME")]
    pub(crate) meet: Option<String>,
    /// Accept a fixed store again, if it passes
    ///
    /// Keep this out of scripts, because an unfit store can pass by luck.
    #[arg(long, conflicts_with = "meet")]
    pub(crate) force: bool,
    /// Print one JSON object
    ///
    /// `fit` is true if the store can hold plain locks, `features` says what works, and `findings`
    /// has the result of each test.
    #[arg(long)]
    pub(crate) json: bool,
}

#[derive(Args, Debug)]
pub(crate) struct CompletionsArgs {
    /// The shell
    #[arg(value_name = "SHELL")]
    pub(crate) shell: clap_complete::Shell,
}

#[derive(Args, Debug)]
pub(crate) struct ManualArgs {
    /// Such as `run` [default: leaselock itself]
    #[arg(value_name = "COMMAND")]
    pub(crate) command: Option<String>,
}
