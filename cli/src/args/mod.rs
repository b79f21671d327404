//! The definition of the command line.
//!
//! It is parsed once, in the process that the user started, before any fork. [`crate::config`] then
//! overwrites the fields that can also come from a variable or from the configuration file.
//!
//! The doc comments on clap's types and fields are the text of `--help`, and the longer texts are
//! in `help/`. Notes for maintainers are therefore ordinary comments.

use std::ffi::OsString;

use clap::{ArgAction, ArgMatches, Args, CommandFactory, FromArgMatches, Parser, Subcommand};

use crate::args::store::StoreSettings;

mod acquire;
mod inspect;
mod latch;
pub(crate) mod store;
mod values;

pub(crate) use acquire::{
    AcquireArgs, BusyArgs, ElectArgs, HandleArgs, HoldArgs, OnLost, RenewArgs, RunArgs,
};
pub(crate) use inspect::{
    BreakArgs, CompletionsArgs, DoctorArgs, EscapeArgs, ForgetArgs, HistoryArgs, LsArgs,
    ManualArgs, ShowArgs,
};
pub(crate) use latch::{BarrierCommand, LatchCommand};
pub(crate) use values::{DEFAULT_TTL, TTL, duration};

const EXAMPLES: &str = include_str!("help/examples.txt");
const EXIT_CODES: &str = include_str!("help/exit_codes.txt");

/// A text of `args/help/` and the exit codes.
macro_rules! help {
    ($name:literal) => {
        concat!(
            include_str!(concat!("help/", $name, ".txt")),
            "\n",
            include_str!("help/exit_codes.txt")
        )
    };
}

/// Parses the arguments of this process. The matches tell which options the user has really typed.
///
/// We first try a parser that knows only `run`, because building all subcommands takes a tenth of
/// the processor time of a short run. If it fails, the full parser decides, so errors and help
/// always come from that one.
pub(crate) fn parse() -> Result<(Cli, ArgMatches), clap::Error> {
    let run = RunArgs::augment_args(clap::Command::new("run"));
    let only_run = clap::Command::new("leaselock").subcommand(run).subcommand_required(true);
    let matches = match GlobalArgs::augment_args(only_run).try_get_matches() {
        Ok(matches) => matches,
        // Another subcommand, `--version`, a request for help, or a real mistake.
        Err(_) => Cli::command().try_get_matches()?,
    };
    Ok((Cli::from_arg_matches(&matches)?, matches))
}

/// Hold a lock on object storage while a command runs.
///
/// Locks are leases in a store with conditional writes: Amazon S3 and compatible stores, Azure Blob
/// Storage, Google Cloud Storage, or a directory. There is no lock server.
#[derive(Debug, Parser)]
#[command(name = "leaselock", version, max_term_width = 100)]
#[command(after_help = EXAMPLES, after_long_help = help!("examples"))]
#[command(arg_required_else_help = true, propagate_version = true)]
pub(crate) struct Cli {
    #[command(flatten)]
    pub(crate) global: GlobalArgs,
    #[command(subcommand)]
    pub(crate) command: Command,
}

#[derive(Args, Debug)]
#[command(next_help_heading = "Options of every command")]
pub(crate) struct GlobalArgs {
    /// Where the locks are: file:///dir, s3://bucket/prefix, gs://bucket/prefix or
    /// az://container/prefix. Default: ~USER/.local/state/leaselock/locks. `run` and `hold` accept an odd
    /// number of stores (repeat the option; in the variable, one a line): a majority decides [env: LEASELOCK_STORE]
    #[arg(long, global = true, value_name = "URL", value_delimiter = '\n')]
    pub(crate) store: Vec<String>,

    /// An option of the store, for example aws_region=eu-central-1 (repeatable). It applies to every
    /// store. Put options of a single store into its URL: s3://bucket?aws_region=… [env: LEASELOCK_STORE_OPTIONS]
    // Parsed later: clap repeats a value that it refuses, and this may be a secret.
    #[arg(long, global = true, value_name = "KEY=VALUE")]
    pub(crate) store_option: Vec<String>,

    /// Do not check that the store supports conditional writes. A store without them gives one lock to
    /// two holders [env: LEASELOCK_NO_CHECK]
    #[arg(long, global = true)]
    pub(crate) no_check: bool,

    /// Fail unless a store is set. Without a store, locks are local to this user on this machine
    /// [env: LEASELOCK_REQUIRE_STORE]
    #[arg(long, global = true)]
    pub(crate) require_store: bool,

    /// Read this file instead of ~/.config/leaselock/leaselock.toml; '' reads none
    // A `PathBuf` could not be empty.
    #[arg(long, global = true, value_name = "FILE", env = "LEASELOCK_CONFIG")]
    #[arg(hide_env_values = true)]
    pub(crate) config: Option<OsString>,

    /// Use the settings of [profile.NAME] in that file before those at its top level
    #[arg(long, global = true, value_name = "NAME", env = "LEASELOCK_PROFILE")]
    #[arg(hide_env_values = true)]
    pub(crate) profile: Option<String>,

    /// Count waits, holds, losses, errors and requests by lock in this file, for the node exporter of Prometheus.
    /// Example: --metrics /var/lib/prometheus/node-exporter/leaselock.prom [env: LEASELOCK_METRICS]
    #[arg(long, global = true, value_name = "FILE")]
    pub(crate) metrics: Option<String>,

    // Not an option: the configuration fills it in.
    #[arg(skip)]
    pub(crate) store_settings: StoreSettings,

    /// Log more to stderr (repeatable)
    #[arg(short, long, global = true, action = ArgAction::Count)]
    pub(crate) verbose: u8,

    /// Print only errors to stderr, and one line if CMD is stopped or loses its lock
    #[arg(short, long, global = true, conflicts_with = "verbose")]
    pub(crate) quiet: bool,
}

impl GlobalArgs {
    /// The URLs of the stores, from whichever source has set them. The filter is only defensive,
    /// since the configuration has dropped empty ones. None at all means the default store.
    pub(crate) fn stores(&self) -> Vec<&str> {
        self.store.iter().map(String::as_str).filter(|url| !url.is_empty()).collect()
    }
}

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Run CMD while holding a lock, or several locks together
    #[command(after_help = EXIT_CODES, after_long_help = help!("run"))]
    Run(Box<RunArgs>),
    /// Run CMD on one of many hosts, and on another host if that one fails
    ///
    /// CMD runs while this command leads the election NAME. After a loss it campaigns again.
    #[command(after_help = EXIT_CODES, after_long_help = help!("elect"))]
    Elect(ElectArgs),
    /// Hold a lock for a program in any language, which talks through stdin and stdout
    #[command(after_help = EXIT_CODES, after_long_help = help!("hold"))]
    Hold(HoldArgs),
    /// Take a lock and exit; release it from a later step
    #[command(after_help = EXIT_CODES, after_long_help = help!("acquire"))]
    Acquire(AcquireArgs),
    /// Renew a lock from `acquire` for another TTL
    #[command(after_help = EXIT_CODES, after_long_help = help!("acquire"))]
    Renew(RenewArgs),
    /// Release a lock from `acquire`; safe to repeat
    #[command(after_help = EXIT_CODES, after_long_help = help!("acquire"))]
    Release(HandleArgs),
    /// List locks and running keys: state, token, age, time left, holder
    ///
    /// A lock with several holders shows the first one, and the number of others.
    Ls(LsArgs),
    /// Show all about one lock: holders, queue, payload, history
    ///
    /// With --once, or if no lock has this name: a key of `run --once`, and its result.
    Show(ShowArgs),
    /// List the past holders of a lock: from when, how long, how it ended
    History(HistoryArgs),
    /// Take a lock away from another process (for operators)
    ///
    /// The holder learns of it at its next renewal. The lock stays busy until the holder has stopped, or for
    /// about one TTL. A lock from `acquire` that was never renewed is free at once.
    ///
    /// On a terminal this command shows the holder and asks. Elsewhere it needs --expect-token or --force.
    /// With --once it stops a run of `run --once`, and refuses a key whose run has finished.
    Break(BreakArgs),
    /// Erase a success of `run --once`, so that the work runs again (for operators)
    ///
    /// It refuses a key that is running: `break --once` stops a run. The history gets a line `forgotten`.
    ///
    /// On a terminal this command shows the success and asks. Elsewhere it needs --expect-token or --force.
    Forget(ForgetArgs),
    /// Turn any text into a valid part of a name or key
    ///
    /// Different texts never give the same part, and the libraries escape in the same way. Example:
    ///
    /// leaselock run --once "welcome/$(leaselock escape -- "$email")" -- ./greet
    Escape(EscapeArgs),
    /// Open a latch when enough members have arrived, or wait for that
    #[command(subcommand, after_help = EXIT_CODES, after_long_help = help!("latch"))]
    Latch(LatchCommand),
    /// Wait until all members have arrived, round after round
    #[command(subcommand, after_help = EXIT_CODES, after_long_help = help!("barrier"))]
    Barrier(BarrierCommand),
    /// Create the directory of --store
    ///
    /// Other commands refuse a missing directory, because it may belong to a share that is not mounted.
    Init,
    /// Check whether a store can hold locks
    ///
    /// Tests conditional writes (also in races), the clock, latency and permissions, with scratch objects
    /// below `.leaselock/`.
    Doctor(DoctorArgs),
    /// Show each setting and its source: option, variable or file
    ///
    /// Secrets are hidden.
    Config,
    /// Print a script that completes commands and options in a shell
    #[command(after_long_help = include_str!("help/completions.txt"))]
    Completions(CompletionsArgs),
    /// Print a manual page: `leaselock man run | man -l -`
    Man(ManualArgs),
}

impl Command {
    /// Whether variables and the configuration file apply to it. These three use no setting, and
    /// must work even if the configuration is faulty.
    pub(crate) fn is_configured(&self) -> bool {
        !matches!(self, Self::Completions(_) | Self::Man(_) | Self::Escape(_))
    }
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::path::Path;

    use super::*;

    #[test]
    fn command_line_is_consistent() {
        Cli::command().debug_assert();
    }

    #[test]
    fn help_texts_fit_a_terminal() {
        let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("src/args/help");
        for entry in fs::read_dir(folder).unwrap() {
            for line in fs::read_to_string(entry.unwrap().path()).unwrap().lines() {
                assert!(line.chars().count() <= 80, "clap would wrap {line:?}");
            }
        }
    }

    #[test]
    fn words_after_the_dashes_belong_to_the_command() {
        let cli = Cli::try_parse_from(["leaselock", "run", "a/b", "--", "sh", "-c", "-n --ttl"]);
        let Command::Run(run) = cli.unwrap().command else { panic!("not run") };
        assert_eq!((run.locks.concat().as_str(), run.command.len()), ("a/b", 3));
        assert!(!run.busy.no_wait);
    }
}
