//! Options of `escape`, `doctor`, `completions` and `man`.
//!
//! Doc comments on fields become the `--help` text.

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
    /// Race against another `doctor` that uses the same NAME
    ///
    /// Some stores are safe only if all writers use the same host, mount, endpoint or region, and a
    /// single `doctor` cannot detect that. To test for it, start `doctor --meet NAME` in two places
    /// that will share locks, within two minutes of each other.
    #[arg(long, value_name = "NAME")]
    pub(crate) meet: Option<String>,
    /// Accept a repaired store if it now passes
    ///
    /// Do not use this in scripts, because an unfit store can pass by luck.
    #[arg(long, conflicts_with = "meet")]
    pub(crate) force: bool,
    /// Print one JSON object
    ///
    /// `fit` is true if the store can hold plain locks. `features` lists what works, and `findings`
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
    /// A subcommand [default: leaselock itself]
    #[arg(value_name = "COMMAND")]
    pub(crate) command: Option<String>,
}
