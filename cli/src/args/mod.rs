//! Command-line definition.
//!
//! The arguments are parsed once, in the process that the user started, before any fork.
//! [`crate::config`] then overwrites the fields that can also be set by an environment variable or
//! the configuration file.
//!
//! Doc comments on clap's types and fields become the `--help` text (see [`help`]), so write notes
//! for maintainers as ordinary comments.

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
pub(crate) use leaselock::text::quoted;
pub(crate) use prune::{Also, PruneArgs};
pub(crate) use repair::{BreakArgs, ForgetArgs, ResizeArgs, RetireArgs};
pub(crate) use run::{ElectArgs, RunArgs};
#[cfg(unix)]
pub(crate) use shared::KeyArgs;
pub(crate) use shared::{BusyArgs, OnLost, OwnerArgs, StopArgs};
pub(crate) use tools::{CompletionsArgs, DoctorArgs, EscapeArgs, ManualArgs};
pub(crate) use values::{DEFAULT_TTL, TTL, duration, time_limit};

/// Parses this process's arguments. The returned matches show which options the user typed.
///
/// Building all subcommands costs a tenth of the CPU time of a short run, so we first try a parser
/// that knows only `run`. If that fails we fall back to the full parser, which therefore produces
/// all errors and help.
pub(crate) fn parse() -> Result<(Cli, ArgMatches), clap::Error> {
    let run = RunArgs::augment_args(clap::Command::new("run"));
    let only_run = clap::Command::new("leaselock").subcommand(run).subcommand_required(true);
    let matches = match GlobalArgs::augment_args(only_run).try_get_matches() {
        Ok(matches) => matches,
        // Another subcommand, `--version`, a request for help, or a usage error.
        Err(_) => help::arrange(Cli::command()).try_get_matches()?,
    };
    Ok((Cli::from_arg_matches(&matches)?, matches))
}

/// Rejects an option that would be silently ignored because an option that it depends on is
/// missing.
///
/// clap's `requires` isn't enough: clap waives it if the missing option conflicts with one that is
/// present. `--retention 1h --fair` would be accepted, and would run the work every time.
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
    // `each` implies `--once`, so it accepts the dependent options without it.
    if subcommand == "each" {
        return Ok(());
    }
    // Check `ids` first: `value_source` panics for an option that the subcommand doesn't have.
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

/// Returns this process's arguments as strings, for use in messages.
fn words() -> Vec<String> {
    std::env::args_os().map(|word| word.to_string_lossy().into()).collect()
}

/// Run a command on one host at a time, with a lock in storage you already have
///
/// leaselock keeps distributed locks in a store: a directory, or a bucket in Amazon S3, Azure Blob
/// Storage, Google Cloud Storage or an S3-compatible server. There is no lock server. A lock is
/// held as a lease, which leaselock renews while your command runs. If the holder crashes, the
/// lease expires and another host can take over.
#[derive(Debug, Parser)]
#[command(name = "leaselock", version, max_term_width = 100)]
// Without this, the usage would say `leaselock.exe`, which matches neither the examples nor the
// text that `main` searches it for.
#[cfg_attr(windows, command(bin_name = "leaselock"))]
#[command(after_help = help::short!("leaselock"))]
#[command(after_long_help = help::long!("leaselock"))]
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
    /// URL is s3://bucket/prefix, gs://bucket/prefix, az://container/prefix or file:///dir. There
    /// is no default. The word `local` stands for ~/.local/state/leaselock/locks, which coordinates
    /// only your own processes on this host.
    #[arg(long, global = true, value_name = "URL", value_delimiter = '\n')]
    pub(crate) store: Vec<String>,

    /// Set an option for all stores, such as aws_region=eu-central-1; repeatable
    ///
    /// To set an option for only one store, put it in that URL's query string
    /// [env: LEASELOCK_STORE_OPTIONS]
    // Parsed later, because clap echoes a value that it rejects, and this one may be a secret.
    #[arg(long, global = true, value_name = "KEY=VALUE")]
    #[arg(hide_short_help = true)]
    pub(crate) store_option: Vec<String>,

    /// Skip the store check
    ///
    /// leaselock normally checks that a new store is fit to hold locks. An unfit store can give a
    /// lock to two holders at once, so skip the check only if the store has passed
    /// `leaselock doctor` [env: LEASELOCK_NO_CHECK]
    #[arg(long, global = true, hide_short_help = true)]
    pub(crate) no_check: bool,

    /// Read settings from FILE
    ///
    /// The file is read instead of ~/.config/leaselock/leaselock.toml. Pass '' to read no file
    /// [env: LEASELOCK_CONFIG]
    // An `OsString`, because clap rejects an empty `PathBuf`.
    #[arg(long, global = true, value_name = "FILE", env = "LEASELOCK_CONFIG")]
    #[arg(hide_short_help = true, hide_env = true)]
    pub(crate) config: Option<OsString>,

    /// Use the [profile.NAME] section of the configuration file
    ///
    /// Its settings override the file's top-level ones [env: LEASELOCK_PROFILE]
    #[arg(long, global = true, value_name = "NAME", env = "LEASELOCK_PROFILE")]
    #[arg(hide_short_help = true, hide_env = true)]
    pub(crate) profile: Option<String>,

    // Not a command-line option. Filled in from the configuration.
    #[arg(skip)]
    pub(crate) store_settings: StoreSettings,

    /// Log to stderr in more detail; repeatable
    #[arg(short, long, global = true, action = ArgAction::Count)]
    pub(crate) verbose: u8,

    /// Print only errors, safety warnings and why CMD was stopped
    #[arg(short, long, global = true, conflicts_with = "verbose")]
    pub(crate) quiet: bool,
}

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Run a command while holding a lock
    ///
    /// leaselock waits for the lock, runs your command (CMD), and releases the lock when CMD exits.
    /// While CMD runs, leaselock renews the lease, and stops CMD if the lease is lost.
    #[command(after_help = help::short!("run"), after_long_help = help::long!("run"))]
    Run(Box<RunArgs>),
    /// Run a service on one of many hosts, with the others on standby
    ///
    /// For leader election, start `elect` with the same NAME on every host. The host that acquires
    /// the lock NAME becomes the leader and runs CMD, while the others wait with no timeout. When
    /// CMD exits on its own, the leader releases the lock and exits.
    #[command(after_help = help::short!("elect"), after_long_help = help::long!("elect"))]
    Elect(ElectArgs),
    /// Run a command once per line of stdin, sharing work across hosts
    ///
    /// Each line is an item. Start the same command on any number of hosts, at any time. The hosts
    /// divide the items between them, take over the items of a host that dies, and exit once every
    /// item has succeeded or failed. To resume after a failure or an interruption, rerun the
    /// command.
    #[command(after_help = help::short!("each"), after_long_help = help::long!("each"))]
    Each(EachArgs),
    /// Hold a lock for a program in any language, over stdin and stdout
    ///
    /// Start `hold` as a child process, with pipes for its stdin and stdout. It acquires the lock,
    /// renews the lease, and prints each event as a line of JSON.
    ///
    /// Unlike `run`, `hold` cannot stop your work. Your program must stop by itself when it
    /// receives the `lost` event, or when the stdout of `hold` closes.
    #[command(after_help = help::short!("hold"), after_long_help = help::long!("hold"))]
    Hold(HoldArgs),
    /// Acquire a lock and exit, so that a later step can release it
    #[command(after_help = help::short!("acquire"), after_long_help = help::long!("acquire"))]
    Acquire(AcquireArgs),
    /// Renew the lease on a lock taken with `acquire`
    #[command(after_help = help::short!("renew"), after_long_help = help::long!("renew"))]
    Renew(RenewArgs),
    /// Release a lock taken with `acquire`
    ///
    /// It frees only the hold that --holder or the handle file names, so it is safe to repeat,
    /// unless another run has written the same file since. `release` deletes the handle file, so a
    /// second `release --handle` exits with 78. After a store error, the file is kept so that you
    /// can retry.
    #[command(after_help = help::short!("release"), after_long_help = help::long!("release"))]
    Release(ReleaseArgs),
    /// List the locks that are in use, and their holders
    ///
    /// The table shows locks that are held, expired or unreadable, and `run --once` keys whose work
    /// is running. AGE is how long the holder has had the lock. LEFT is how long its lease will
    /// last without a renewal.
    ///
    /// `ls` reads each lock and key, even a free one, so in a large store use a PREFIX, --since or
    /// --names. If there are more than 500 names to read, rows are printed as they arrive and are
    /// only partly sorted.
    ///
    /// Most finished items of a large `each` batch need no read, unless an option asks for their
    /// rows. Without options, `ls` also skips a batch's records that are over 25 hours old, and
    /// says how many. They may include a failed or crashed item, which `show BATCH` names.
    #[command(after_help = help::short!("ls"), after_long_help = help::long!("ls"))]
    Ls(LsArgs),
    /// Show a lock, key, batch or folder
    ///
    /// For a lock, this shows its holders, waiters, payload and history.
    ///
    /// For a `run --once` key, this also shows the result, the failed attempts and the period.
    /// A job's cursor, in quotes, is what its next run receives.
    ///
    /// For an `each` prefix, it counts the items that succeeded and lists those that are running or
    /// have failed. This lists the prefix, and reads each key that isn't known to be done.
    ///
    /// For a folder, it lists up to 100 batches and keys below it, with their last errors. For a
    /// folder or a batch, it also prints the last eight lines that --keep-stderr has kept of up to
    /// three failures.
    #[command(after_help = help::short!("show"), after_long_help = help::long!("show"))]
    Show(ShowArgs),
    /// List the past holders of a lock, and how each hold ended
    #[command(after_help = help::short!("history"), after_long_help = help::long!("history"))]
    History(HistoryArgs),
    /// Show the status of jobs, and fail if any needs attention
    ///
    /// `status` checks each `run --once-per` job against its schedule and prints one row per job.
    /// With --quiet, it prints only what needs attention. It is read-only, so any host can run it.
    /// For a batch from `each`, use `show` instead.
    #[command(after_help = help::short!("status"), after_long_help = help::long!("status"))]
    Status(StatusArgs),
    /// Remove a job from the `status` list
    ///
    /// The job's records are not changed, and it returns to the list if it runs again.
    #[command(after_help = help::short!("retire"), after_long_help = help::long!("retire"))]
    Retire(RetireArgs),
    /// Take a lock away from its holder, such as a hung job
    ///
    /// The holder is told to stop at its next renewal. The lock stays busy until the holder has
    /// stopped or its lease expires. `leaselock run` stops its command in time, but a program that
    /// uses a library may keep running and overlap with the next job, so kill it first.
    ///
    /// A break never erases a key's success. Use `leaselock forget` for that.
    ///
    /// In a terminal, `break` asks for confirmation. In a script, pass --expect-token or --force.
    #[command(after_help = help::short!("break"), after_long_help = help::long!("break"))]
    Break(BreakArgs),
    /// Make work run again, or set a job's cursor
    ///
    /// `forget` erases the successes or failures of --once keys. The history then shows `forgotten`
    /// for a success, or `reset` for failed attempts. For a --once-per job, the period is erased
    /// too, so the next run does not warn about missed periods.
    ///
    /// Work that is still running is not affected; use `break` to stop it. But a run whose lease
    /// has expired is ended and forgotten. If it was only paused, its work runs again, unless it
    /// has a --fingerprint and its late success arrives first.
    ///
    /// In a terminal, `forget` asks for confirmation. In a script, pass --expect-token or --force,
    /// or --max-keys for a batch or a folder.
    #[command(after_help = help::short!("forget"), after_long_help = help::long!("forget"))]
    Forget(ForgetArgs),
    /// Change the limit of a semaphore while it is in use
    ///
    /// Run `resize` first, then update --limit on each host in turn. The new limit applies to all
    /// hosts immediately. Commands that still pass one of the last eight limits keep working, with
    /// a warning, unless their --permits exceed the new limit.
    ///
    /// Lowering the limit does not stop any holder. Waiters get their turn once enough holders have
    /// finished.
    #[command(after_help = help::short!("resize"), after_long_help = help::long!("resize"))]
    Resize(ResizeArgs),
    /// Delete locks and keys that have been unused for a while
    ///
    /// Every name leaves a small record in the store, so names such as payments/42 accumulate over
    /// time. You can prune while the locks are in use, and from several hosts concurrently.
    #[command(after_help = help::short!("prune"), after_long_help = help::long!("prune"))]
    Prune(PruneArgs),
    /// Turn any string into a valid part of a lock name or key
    ///
    /// Use this for input that you do not control, such as an email address. Different strings
    /// never give the same result, and the leaselock libraries use the same escaping.
    #[command(after_help = help::short!("escape"), after_long_help = help::long!("escape"))]
    Escape(EscapeArgs),
    /// Create the directory of a file:// store
    ///
    /// Other commands do not create the directory, because it may be on a network share that is not
    /// mounted. They would then keep their locks in a local directory, which would not exclude
    /// other hosts.
    #[command(after_help = help::short!("init"), after_long_help = help::long!("init"))]
    Init,
    /// Check whether a store can hold locks
    ///
    /// When several processes race to write the same object, the store must let only one succeed.
    /// `doctor` tests this, along with your permissions and the store's clock, using scratch
    /// objects under .leaselock/. It then reports which features work with your credentials (plain
    /// locks, queues, --once retention and pruning), and what to change.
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
    /// Whether to load environment variables and the configuration file for this subcommand. The
    /// three exceptions use no settings, and must work even if the configuration is broken.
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
