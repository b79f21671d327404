//! Options of the commands that hold no lock, such as `ls`, `break` and `doctor`.
//!
//! The doc comments of fields are the text of `--help`.

use std::ffi::OsString;
use std::time::Duration;

use clap::{ArgGroup, Args};
use leaselock::FencingToken;

use super::values::{interval, token};

#[derive(Args, Debug)]
pub(crate) struct LsArgs {
    /// Only locks below this prefix
    #[arg(default_value = "", hide_default_value = true)]
    pub(crate) prefix: String,
    /// List all keys of `run --once`, also finished ones, and no locks
    #[arg(long)]
    pub(crate) once: bool,
    /// Only locks whose lease has expired
    #[arg(long)]
    pub(crate) stale: bool,
    /// Only locks whose HOLDER column would contain TEXT
    #[arg(long, value_name = "TEXT")]
    pub(crate) holder: Option<String>,
    /// Print one JSON object a line
    #[arg(long)]
    pub(crate) json: bool,
    /// Refresh the table until Ctrl-C. Each round costs one request for each lock and key below PREFIX
    #[arg(long, conflicts_with = "json")]
    pub(crate) watch: bool,
    /// With --watch: the pause between two rounds; at least 500ms
    #[arg(long, value_name = "DUR", default_value = "2s", value_parser = interval)]
    #[arg(requires = "watch")]
    pub(crate) every: Duration,
}

#[derive(Args, Debug)]
pub(crate) struct ShowArgs {
    #[arg(value_name = "LOCK")]
    pub(crate) lock: String,
    /// LOCK is a key of `run --once`
    #[arg(long)]
    pub(crate) once: bool,
    /// Print one JSON object
    #[arg(long)]
    pub(crate) json: bool,
}

#[derive(Args, Debug)]
pub(crate) struct HistoryArgs {
    #[arg(value_name = "LOCK")]
    pub(crate) lock: String,
    /// LOCK is a key of `run --once`
    #[arg(long)]
    pub(crate) once: bool,
    /// Print one JSON object: name, state, history and holders, as in `show --json`
    #[arg(long)]
    pub(crate) json: bool,
}

#[derive(Args, Debug)]
#[command(group = ArgGroup::new("sure").args(["expect_token", "force"]))]
pub(crate) struct BreakArgs {
    #[arg(value_name = "LOCK")]
    pub(crate) lock: String,
    /// LOCK is a key of `run --once`: stop its run. A success stays: see `forget`
    #[arg(long)]
    pub(crate) once: bool,
    /// Break only the holder with this fencing token (see `leaselock show`)
    #[arg(long, value_name = "T", value_parser = token)]
    pub(crate) expect_token: Option<FencingToken>,
    /// Break every holder without a check; also replaces an unreadable record
    #[arg(long)]
    pub(crate) force: bool,
    /// Free the lock at once. Use it only for a dead holder: a living one works beside the next one
    #[arg(long)]
    pub(crate) now: bool,
    /// The reason, for the lock's history
    #[arg(long, value_name = "TEXT")]
    pub(crate) reason: Option<String>,
}

#[derive(Args, Debug)]
#[command(group = ArgGroup::new("sure").args(["expect_token", "force"]))]
pub(crate) struct ForgetArgs {
    /// A key of `run --once` or `hold --once`
    #[arg(value_name = "KEY")]
    pub(crate) key: String,
    /// Forget only the success of the run with this fencing token (see `leaselock show --once`)
    #[arg(long, value_name = "T", value_parser = token)]
    pub(crate) expect_token: Option<FencingToken>,
    /// Forget the success of whichever run is in the record
    #[arg(long)]
    pub(crate) force: bool,
    /// The reason, for the key's history
    #[arg(long, value_name = "TEXT")]
    pub(crate) reason: Option<String>,
}

#[derive(Args, Debug)]
pub(crate) struct EscapeArgs {
    /// Any text but an empty one; put -- before it if it may begin with a dash
    #[arg(value_name = "TEXT")]
    pub(crate) text: OsString,
}

#[derive(Args, Debug)]
pub(crate) struct DoctorArgs {
    /// Race against another `doctor --meet NAME` on another host, mount, endpoint or region
    ///
    /// It waits two minutes for the other one. Some stores exclude only clients of one place from each other.
    #[arg(long, value_name = "NAME")]
    pub(crate) meet: Option<String>,
    /// Print one JSON object: fit, and findings with check, verdict, seen, consequence, error and took_ms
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
    /// The command, for example run, or latch wait [default: leaselock itself]
    #[arg(value_name = "COMMAND")]
    pub(crate) command: Vec<String>,
}
