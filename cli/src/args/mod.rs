//! The definition of the command line.
//!
//! It is parsed once, in the process that the user started, before any fork. [`crate::config`] then
//! overwrites the fields that can also come from a variable or from the configuration file.
//!
//! The doc comments on clap's types and fields are the text of `--help`, as [`help`] explains.
//! Notes for maintainers are therefore ordinary comments.

use std::ffi::OsString;

use clap::parser::ValueSource;
use clap::{ArgAction, ArgMatches, Args, CommandFactory, FromArgMatches, Parser, Subcommand};

use crate::args::store_options::StoreSettings;
use crate::output::exit::{self, CliError};

mod detached;
mod each;
pub(crate) mod flock;
mod help;
pub(crate) mod hints;
mod hold;
mod inspect;
mod prune;
mod repair;
mod run;
mod shared;
pub(crate) mod store_options;
mod tools;
mod values;

pub(crate) use detached::{AcquireArgs, HandleArgs, ReleaseArgs, RenewArgs};
pub(crate) use each::EachArgs;
pub(crate) use hold::HoldArgs;
pub(crate) use inspect::{HistoryArgs, LsArgs, ShowArgs, StatusArgs};
pub(crate) use prune::{Also, PruneArgs};
pub(crate) use repair::{BreakArgs, ForgetArgs, ResizeArgs, RetireArgs};
pub(crate) use run::{ElectArgs, RunArgs};
#[cfg(unix)]
pub(crate) use shared::KeyArgs;
pub(crate) use shared::{BusyArgs, OnLost, OwnerArgs, StopArgs};
pub(crate) use tools::{CompletionsArgs, DoctorArgs, EscapeArgs, ManualArgs};
#[cfg(unix)]
pub(crate) use values::quoted;
pub(crate) use values::{DEFAULT_TTL, TTL, duration};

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

/// Refuses an option that would be ignored, because it has an effect only together with another.
///
/// clap's `requires` is not enough: it is waived if the missing option conflicts with any that is
/// given. So `--retention 1h --fair` would pass, and run the work each time.
pub(crate) fn check_dependencies(matches: &ArgMatches) -> Result<(), CliError> {
    const DEPENDENCIES: [(&str, &str); 7] = [
        ("retention", "once"),
        ("max-attempts", "once"),
        ("retry-after", "once"),
        ("fingerprint", "once"),
        ("trust-key", "once"),
        ("timezone", "once-per"),
        ("permits", "limit"),
    ];

    let Some((subcommand, matches)) = matches.subcommand() else { return Ok(()) };
    // It has options of `--once`, which it implies.
    if subcommand == "each" {
        return Ok(());
    }
    // clap panics if it is asked for an option that the subcommand does not have.
    let is_given = |option: &str| {
        let name = option.replace('-', "_");
        matches.ids().any(|id| id.as_str() == name)
            && matches.value_source(&name) == Some(ValueSource::CommandLine)
    };
    for (option, needed) in DEPENDENCIES {
        let is_implied = needed == "once" && is_given("once-per");
        if is_given(option) && !is_given(needed) && !is_implied {
            return Err(CliError::new(
                exit::USAGE,
                format!("--{option} works only with --{needed}"),
            )
            .hint(format!("add --{needed}, or remove --{option}")));
        }
    }
    Ok(())
}

/// The command line of this process, for messages.
fn words() -> Vec<String> {
    std::env::args_os().map(|word| word.to_string_lossy().into()).collect()
}

/// Run a command on one host at a time, with a lock in storage you already have
///
/// These distributed locks live in a store: a directory, or a bucket in Amazon S3, Azure Blob
/// Storage, Google Cloud Storage or an S3-compatible server. There is no lock server. A lock is
/// held as a lease, which leaselock renews while your command runs. If the holder crashes, the
/// lease expires, and another host can take over.
#[derive(Debug, Parser)]
#[command(name = "leaselock", version, max_term_width = 100)]
// Otherwise the usage would say `leaselock.exe`, unlike the examples, and unlike the text that `main`
// looks for in it.
#[cfg_attr(windows, command(bin_name = "leaselock"))]
#[command(after_help = help::short!("leaselock"))]
#[command(after_long_help = help::long!("leaselock", "exit_codes"))]
#[command(disable_help_flag = true, disable_version_flag = true, args = help::flags())]
#[command(arg_required_else_help = true, propagate_version = true)]
pub(crate) struct Cli {
    #[command(flatten)]
    pub(crate) global: GlobalArgs,
    #[command(subcommand)]
    pub(crate) command: Command,
}

#[derive(Args, Debug)]
#[command(next_help_heading = help::GLOBAL)]
pub(crate) struct GlobalArgs {
    /// Where the locks are kept [env: LEASELOCK_STORE]
    ///
    /// URL is file:///dir, s3://bucket/prefix, gs://bucket/prefix or az://container/prefix. The
    /// default, ~/.local/state/leaselock/locks, works only among your own processes on this host.
    #[arg(long, global = true, value_name = "URL", value_delimiter = '\n')]
    pub(crate) store: Vec<String>,

    /// An option for all stores, such as aws_region=eu-central-1; can be repeated
    ///
    /// For one store, put it in the URL's query string [env: LEASELOCK_STORE_OPTIONS]
    // Parsed later: clap repeats a value that it refuses, and this may be a secret.
    #[arg(long, global = true, value_name = "KEY=VALUE")]
    #[arg(hide_short_help = true)]
    pub(crate) store_option: Vec<String>,

    /// Skip the check of a new store
    ///
    /// An unfit store can give a lock two holders, so do this only for one that has passed
    /// `leaselock doctor` [env: LEASELOCK_NO_CHECK]
    #[arg(long, global = true, hide_short_help = true)]
    pub(crate) no_check: bool,

    /// Fail if no store is set [env: LEASELOCK_REQUIRE_STORE]
    #[arg(long, global = true, hide_short_help = true)]
    pub(crate) require_store: bool,

    /// Read settings from FILE, not ~/.config/leaselock/leaselock.toml; '' reads none
    /// [env: LEASELOCK_CONFIG]
    // A `PathBuf` could not be empty.
    #[arg(long, global = true, value_name = "FILE", env = "LEASELOCK_CONFIG")]
    #[arg(hide_short_help = true, hide_env = true)]
    pub(crate) config: Option<OsString>,

    /// Let that file's [profile.NAME] section override its top-level settings
    /// [env: LEASELOCK_PROFILE]
    #[arg(long, global = true, value_name = "NAME", env = "LEASELOCK_PROFILE")]
    #[arg(hide_short_help = true, hide_env = true)]
    pub(crate) profile: Option<String>,

    // Not an option: the configuration fills it in.
    #[arg(skip)]
    pub(crate) store_settings: StoreSettings,

    /// Log more to stderr; repeat it for more detail
    #[arg(short, long, global = true, action = ArgAction::Count)]
    pub(crate) verbose: u8,

    /// Print only errors, safety warnings and why CMD was stopped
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
    /// Run a command while holding a lock
    ///
    /// leaselock waits for the lock, runs your command (CMD), and releases the lock when CMD ends.
    /// Meanwhile it renews the lease, and stops CMD if the lease is lost.
    #[command(after_help = help::short!("run"), after_long_help = help::long!("run", "exit_codes"))]
    Run(Box<RunArgs>),
    /// Run a service on one of many hosts, with the others on standby
    ///
    /// For leader election, start `elect` with the same NAME on every host. The one that acquires
    /// the lock NAME is the leader, and runs CMD. The others wait with no timeout. When CMD exits
    /// on its own, the leader releases the lock and exits.
    #[command(after_help = help::short!("elect"), after_long_help = help::long!("elect"))]
    Elect(ElectArgs),
    /// Run a command once for each line of stdin, shared among hosts
    ///
    /// Start the same command on any number of hosts, at any time. They share the items, take over
    /// those of a host that dies, and exit when every item is done or has failed. To resume after a
    /// failure or an interruption, rerun the command.
    #[command(after_help = help::short!("each"), after_long_help = help::long!("each"))]
    Each(EachArgs),
    /// Hold a lock for a program in any language, over stdin and stdout
    ///
    /// Start `hold` as a child process, with pipes as its stdin and stdout. It acquires the lock,
    /// renews the lease, and prints each event as a line of JSON. Unlike `run`, it cannot stop your
    /// work: your program must do that when the `lost` event arrives or the stdout of `hold`
    /// closes. `hold` never uses the default store, so set --store or LEASELOCK_STORE.
    #[command(after_help = help::short!("hold"), after_long_help = help::long!("hold"))]
    Hold(HoldArgs),
    /// Acquire a lock and exit, so that a later step can release it
    #[command(after_help = help::short!("acquire"), after_long_help = help::long!("acquire"))]
    Acquire(AcquireArgs),
    /// Renew the lease of a lock from `acquire`
    #[command(after_help = help::short!("acquire"), after_long_help = help::long!("acquire"))]
    Renew(RenewArgs),
    /// Release a lock from `acquire`
    ///
    /// Repeating a release is safe, because it never frees the lock of another holder. But the
    /// handle is deleted, unless the store did not respond, so a second `release --handle` exits
    /// with 78.
    #[command(after_help = help::short!("acquire"), after_long_help = help::long!("acquire"))]
    Release(ReleaseArgs),
    /// List the locks that are in use, and their holders
    ///
    /// The table lists the locks that are held, expired or unreadable, and the `run --once` keys
    /// whose work is running. AGE says how long the holder has had the lock, and LEFT how long its
    /// lease lasts unless it is renewed.
    ///
    /// `ls` sends one request for each name, free ones too, so in a large store give a PREFIX,
    /// --since or --names. With more than 500 names to read, the table is printed as it is read,
    /// and sorted only in parts.
    #[command(after_help = help::short!("ls"), after_long_help = help::long!("ls"))]
    Ls(LsArgs),
    /// Show one lock: its holders, waiters, payload and history
    ///
    /// For a `run --once` key, it also shows the result, the failed attempts and the period.
    /// For an `each` prefix, it counts the items that succeeded, and lists those that are
    /// running or have failed. That takes one read per key directly under the prefix.
    #[command(after_help = help::short!("show"), after_long_help = help::long!("show"))]
    Show(ShowArgs),
    /// List the past holders of a lock, and how each hold ended
    #[command(after_help = help::short!("history"), after_long_help = help::long!("history"))]
    History(HistoryArgs),
    /// Show how jobs are doing, and fail if one needs attention
    ///
    /// It prints a row for each `run --once-per` job, checked against its schedule. It is
    /// read-only, so any host can run it. For a batch of `each`, use `show`.
    /// With --quiet it prints only what needs attention.
    #[command(after_help = help::short!("status"), after_long_help = help::long!("status"))]
    Status(StatusArgs),
    /// Remove a job from the `status` list
    ///
    /// Its records stay as they are, and it returns to the list if it runs again.
    #[command(after_help = help::short!("retire"), after_long_help = help::long!("retire"))]
    Retire(RetireArgs),
    /// Take a lock away from its holder, such as a job that hangs
    ///
    /// The holder notices at its next renewal, and stops. To keep the next job from overlapping
    /// with it, the lock stays busy until it has stopped or its lease expires. But a lock from
    /// `acquire` that was never renewed is free immediately, and nothing stops its holder's work. A
    /// break never erases a key's success: `leaselock forget` does that.
    ///
    /// In a terminal, `break` asks you to confirm. A script needs --expect-token or --force.
    #[command(after_help = help::short!("break"), after_long_help = help::long!("break"))]
    Break(BreakArgs),
    /// Erase a success or the failures of --once, so that it runs again
    ///
    /// The history then shows `forgotten` for a success, or `reset` for failed attempts. Work that
    /// is still running is left alone: `break` stops it. With --once-per, the period is
    /// erased too, so the next run does not warn of missed ones.
    ///
    /// PREFIX/ITEM names an item of `each`. To run a whole batch again, choose a new prefix.
    ///
    /// In a terminal, `forget` asks you to confirm. A script needs --expect-token or --force.
    #[command(after_help = help::short!("forget"), after_long_help = help::long!("forget"))]
    Forget(ForgetArgs),
    /// Change the limit of a semaphore while it is in use
    ///
    /// Run this first, and then change --limit on one host after another. The new limit applies to
    /// all of them immediately. Commands that still pass one of the last eight limits keep working,
    /// with a warning, unless their --permits exceed the new limit.
    ///
    /// A lower limit stops nobody. Waiters get their turn when enough holders have finished.
    #[command(after_help = help::short!("resize"), after_long_help = help::long!("resize"))]
    Resize(ResizeArgs),
    /// Delete locks and keys that have been unused for a while
    ///
    /// Every name leaves a small object in the store, its record, so names such as payments/42 pile
    /// up. You can prune while the locks are in use, and on several hosts concurrently.
    #[command(after_help = help::short!("prune"), after_long_help = help::long!("prune"))]
    Prune(PruneArgs),
    /// Turn any string into a valid part of a lock name or key
    ///
    /// Use it for input that you do not control, such as an email address. Different strings never
    /// give the same result, and the libraries escape in the same way.
    #[command(after_help = help::short!("escape"), after_long_help = help::long!("escape"))]
    Escape(EscapeArgs),
    /// Create the directory of a file:// store
    ///
    /// Other commands do not create it, because it may belong to a network share that is not
    /// mounted, and locks in a local directory would not keep other hosts out.
    #[command(after_help = help::short!("init"), after_long_help = help::long!("init"))]
    Init,
    /// Check whether a store can hold locks
    ///
    /// If several processes race to write the same object, the store must let only one succeed.
    /// `doctor` tests that, your permissions and the store's clock, with scratch objects under
    /// .leaselock/. It then says which of plain locks, queues, the retention of --once and pruning
    /// work with your credentials, and what to change.
    #[command(after_help = help::short!("doctor"), after_long_help = help::long!("doctor"))]
    Doctor(DoctorArgs),
    /// Show each setting and where it comes from, without secrets
    #[command(after_help = help::short!("config"), after_long_help = help::long!("config"))]
    Config,
    /// Print a shell completion script
    #[command(after_help = help::short!("completions"))]
    #[command(after_long_help = help::long!("completions"))]
    Completions(CompletionsArgs),
    /// Print a man page
    #[command(after_help = help::short!("man"), after_long_help = help::long!("man"))]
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
    use super::*;

    #[test]
    fn command_line_is_consistent() {
        Cli::command().debug_assert();
    }

    #[test]
    fn words_after_the_dashes_belong_to_the_command() {
        let cli = Cli::try_parse_from(["leaselock", "run", "a/b", "--", "sh", "-c", "-n --ttl"]);
        let Command::Run(run) = cli.unwrap().command else { panic!("not run") };
        assert_eq!((run.locks.concat().as_str(), run.command.len()), ("a/b", 3));
        assert!(!run.busy.no_wait);
    }
}
