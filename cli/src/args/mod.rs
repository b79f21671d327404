//! The definition of the command line.
//!
//! It is parsed once, in the process that the user started, before any fork. [`crate::config`] then
//! overwrites the fields that can also come from a variable or from the configuration file.
//!
//! The doc comments on clap's types and fields are the text of `--help`, and the longer texts are
//! in `help/`. Notes for maintainers are therefore ordinary comments.

use std::ffi::OsString;

use clap::error::{ContextKind, ErrorKind};
use clap::parser::ValueSource;
use clap::{ArgAction, ArgMatches, Args, CommandFactory, FromArgMatches, Parser, Subcommand};

use crate::args::store::StoreSettings;
use crate::output::exit::{self, CliError};
use crate::output::format;

mod acquire;
mod each;
mod flock;
mod inspect;
mod latch;
mod prune;
pub(crate) mod store;
mod values;

pub(crate) use acquire::{
    AcquireArgs, BusyArgs, ElectArgs, HandleArgs, HoldArgs, OnLost, OwnerArgs, ReleaseArgs,
    RenewArgs, RunArgs, StopArgs,
};
pub(crate) use each::EachArgs;
pub(crate) use inspect::{
    BreakArgs, CheckArgs, CompletionsArgs, DoctorArgs, EscapeArgs, ForgetArgs, HistoryArgs, LsArgs,
    ManualArgs, ResizeArgs, ShowArgs,
};
pub(crate) use latch::{BarrierCommand, LatchCommand};
pub(crate) use prune::{Also, PruneArgs};
pub(crate) use values::{DEFAULT_TTL, TTL, duration};

const EXAMPLES: &str = include_str!("help/examples.txt");
const EXIT_CODES: &str = include_str!("help/exit_codes.txt");
const OVERVIEW: &str = concat!(
    include_str!("help/examples.txt"),
    "\n",
    include_str!("help/words.txt"),
    "\n",
    include_str!("help/exit_codes.txt")
);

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

/// Refuses an option that would be ignored, because it has an effect only together with another.
///
/// clap's `requires` is not enough: it is waived if the missing option conflicts with any that is
/// given. So `--retention 1h --fair` would pass, and run the work each time.
pub(crate) fn check_dependencies(matches: &ArgMatches) -> Result<(), CliError> {
    const DEPENDENCIES: [(&str, &str); 8] = [
        ("retention", "once"),
        ("max-attempts", "once"),
        ("retry-after", "once"),
        ("fingerprint", "once"),
        ("trust-key", "once"),
        ("zone", "once-per"),
        ("permits", "limit"),
        ("every", "watch"),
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

/// Refuses a `run` whose lock is the path of a file, and shows the line to write instead. The library
/// would refuse the name too, but cannot tell that the line was written for `flock`.
pub(crate) fn check_lock_is_no_file(cli: &Cli) -> Result<(), CliError> {
    if let Command::Run(run) = &cli.command
        && run.locks.iter().any(|lock| flock::is_path(lock))
        && let Some(refusal) = flock::refusal(&words(), &Cli::command())
    {
        return Err(refusal);
    }
    Ok(())
}

/// Our own explanation of a line that clap has refused, if clap's would mislead. It suggests to put
/// `--` before any unknown option, which would make that option the command.
pub(crate) fn explain(error: &clap::Error) -> Option<CliError> {
    // clap reports `--help` and `--version` as errors too.
    if !error.use_stderr() {
        return None;
    }
    let words = words();
    if let Some(refusal) = flock::refusal(&words, &Cli::command()) {
        return Some(refusal);
    }

    // Without the `--`, the command's words pass for locks and options. clap would then ask for a
    // command that is there, or suggest a `--` before its first option.
    if matches!(error.kind(), ErrorKind::MissingRequiredArgument | ErrorKind::UnknownArgument)
        && let Some(line) = with_missing_dashes(&words)
    {
        let message = format!("put `--` before the command: {}", format::printable(&line));
        return Some(CliError::new(exit::USAGE, message));
    }

    // The word means one thing to `flock` and another to `timeout`. If we chose either, half of the
    // users would have no limit where they believe to have one.
    let unknown = error.get(ContextKind::InvalidArg).map(ToString::to_string);
    if error.kind() == ErrorKind::UnknownArgument && unknown.as_deref() == Some("--timeout") {
        let hint = "--wait limits the wait for a lock, and --max-hold of `run` limits how long the \
                    command runs";
        return Some(CliError::new(exit::USAGE, "there is no option --timeout").hint(hint));
    }
    None
}

/// The command line of this process, for messages.
fn words() -> Vec<String> {
    std::env::args_os().map(|word| word.to_string_lossy().into()).collect()
}

/// The corrected line, if `words` are no valid command line only because they lack the `--` before
/// the command. Our own options are left out of it, since they may contain secrets.
fn with_missing_dashes(words: &[String]) -> Option<String> {
    if words.iter().any(|word| word == "--") {
        return None;
    }

    // Only clap knows which words are the values of options, so we let it try each place. The first
    // that works is right for a single lock, which is the usual case.
    let is_start_of_command = |&place: &usize| {
        let mut line = words.to_vec();
        line.insert(place, "--".to_owned());
        let Ok(cli) = Cli::try_parse_from(line) else { return false };
        matches!(cli.command, Command::Run(_) | Command::Elect(_) | Command::Each(_))
            && !words[place].starts_with('-')
    };
    let (ours, command) = words.split_at((1..words.len()).find(is_start_of_command)?);

    let ours = match ours {
        [_, subcommand, lock] => format!("{subcommand} {lock}"),
        _ => "…".to_owned(),
    };
    Some(format!("leaselock {ours} -- {}", command.join(" ")))
}

/// Run a command on only one host at a time, with a lock in storage that you already have.
///
/// The locks are kept in a store, which is a directory or a bucket. The bucket can be in Amazon S3,
/// Azure Blob Storage, Google Cloud Storage or an S3-compatible server. There is no lock server. A
/// lock is held as a lease: it expires unless it is renewed. leaselock renews the lease while your
/// command runs. If the holder crashes, the lease expires, and another host can take the lock over.
#[derive(Debug, Parser)]
#[command(name = "leaselock", version, max_term_width = 100)]
// Otherwise the usage would say `leaselock.exe`, unlike the examples, and unlike the text that `main`
// looks for in it.
#[cfg_attr(windows, command(bin_name = "leaselock"))]
#[command(after_help = EXAMPLES, after_long_help = OVERVIEW)]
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
    /// The store, where the locks are kept: file:///dir, s3://bucket/prefix, gs://bucket/prefix or
    /// az://container/prefix [env: LEASELOCK_STORE]
    ///
    /// If you name no store, the locks are kept in the directory ~/.local/state/leaselock/locks.
    /// They then work only between your own processes on this host.
    ///
    /// To survive the outage of a store, `run` and `hold` can keep one lock in an odd number of
    /// stores, such as three. The lock is yours as long as you hold it in a majority of the stores.
    /// To name several stores, repeat --store, or put one URL on each line of LEASELOCK_STORE.
    #[arg(long, global = true, value_name = "URL", value_delimiter = '\n')]
    pub(crate) store: Vec<String>,

    /// A setting for the connection to the store, such as aws_region=eu-central-1; can be repeated
    /// [env: LEASELOCK_STORE_OPTIONS]
    ///
    /// If you use several stores, the setting applies to all of them. To apply it to only one
    /// store, put it into that store's URL instead: s3://bucket?aws_region=eu-central-1
    // Parsed later: clap repeats a value that it refuses, and this may be a secret.
    #[arg(long, global = true, value_name = "KEY=VALUE")]
    pub(crate) store_option: Vec<String>,

    /// Skip the test that leaselock runs before it first trusts a store [env: LEASELOCK_NO_CHECK]
    ///
    /// The test makes sure that if several processes race to write the same object, the store lets
    /// only one of them succeed. A store that fails the test can give one lock to two holders. So
    /// skip the test only for a store that has passed `leaselock doctor`.
    #[arg(long, global = true)]
    pub(crate) no_check: bool,

    /// Fail if no store is set, instead of using locks that work only on this host
    /// [env: LEASELOCK_REQUIRE_STORE]
    #[arg(long, global = true)]
    pub(crate) require_store: bool,

    /// Read settings from this file instead of ~/.config/leaselock/leaselock.toml; '' reads no file
    // A `PathBuf` could not be empty.
    #[arg(long, global = true, value_name = "FILE", env = "LEASELOCK_CONFIG")]
    #[arg(hide_env_values = true)]
    pub(crate) config: Option<OsString>,

    /// Use the section [profile.NAME] of the settings file. Its settings override the general ones
    /// at the top of the file
    #[arg(long, global = true, value_name = "NAME", env = "LEASELOCK_PROFILE")]
    #[arg(hide_env_values = true)]
    pub(crate) profile: Option<String>,

    /// Count each lock's waits, holds, lost leases, errors and requests in this file, for
    /// Prometheus [env: LEASELOCK_METRICS]
    ///
    /// Put the file where the node exporter of Prometheus looks for text files, for example
    /// /var/lib/prometheus/node-exporter/leaselock.prom
    #[arg(long, global = true, value_name = "FILE")]
    pub(crate) metrics: Option<String>,

    // Not an option: the configuration fills it in.
    #[arg(skip)]
    pub(crate) store_settings: StoreSettings,

    /// Log more to stderr; repeat it for more detail
    #[arg(short, long, global = true, action = ArgAction::Count)]
    pub(crate) verbose: u8,

    /// Print no status messages. leaselock still prints errors, and warnings about safety, such as
    /// that no store is set. It also prints one line if your command is stopped or loses its lock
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
    /// Run a command while holding a lock, or several locks together
    #[command(after_help = EXIT_CODES, after_long_help = help!("run"))]
    Run(Box<RunArgs>),
    /// Run a command on one of many hosts, and move it to another host if its host fails
    ///
    /// Start `leaselock elect` on every host, with the same NAME. One of the hosts is elected as
    /// the leader and runs CMD, while the other hosts wait to take over.
    #[command(after_help = EXIT_CODES, after_long_help = help!("elect"))]
    Elect(ElectArgs),
    /// Run a command once for each line of stdin, and share that work with other hosts
    #[command(after_help = include_str!("help/each.txt"))]
    Each(EachArgs),
    /// Hold a lock for a program in any language, by talking to it over stdin and stdout
    #[command(after_help = EXIT_CODES, after_long_help = help!("hold"))]
    Hold(HoldArgs),
    /// Acquire a lock and exit, so that a later step can release it
    #[command(after_help = EXIT_CODES, after_long_help = help!("acquire"))]
    Acquire(AcquireArgs),
    /// Renew the lease of a lock from `acquire`, so that its time to live starts afresh
    #[command(after_help = EXIT_CODES, after_long_help = help!("acquire"))]
    Renew(RenewArgs),
    /// Release a lock from `acquire`
    ///
    /// Repeating a release does no harm, because it never frees the lock of another holder. But
    /// `release --handle` deletes the handle file, so if you repeat that command, it finds no file
    /// and exits with 78. If a release fails because the store does not answer, the file is kept,
    /// so that you can try again.
    #[command(after_help = EXIT_CODES, after_long_help = help!("acquire"))]
    Release(ReleaseArgs),
    /// List the locks that are in use, and their holders
    ///
    /// A lock is listed if it is held, if its lease has expired, or if its data in the store is
    /// unreadable. The table also lists work that is running under `run --once`, by its key (the
    /// name of the work). Free locks and finished work are only counted. Add --all to list them
    /// too.
    ///
    /// The column AGE says how long ago the holder acquired the lock, and LEFT says how long its
    /// lease lasts unless it is renewed. If a lock has several holders, the table shows the first
    /// of them and how many there are. Use `leaselock show` for all details of one lock.
    ///
    /// To be exact, `ls` sends one request for each name, including the free ones. In a large
    /// store, give a PREFIX, or use --since or --names. The table is sorted by name if there are at
    /// most 500 names to read. A longer one is printed while it is being read, and is sorted only
    /// in parts.
    Ls(LsArgs),
    /// Show everything about one lock: its holders, waiters, payload and history
    ///
    /// The payload is data that a holder has attached to the lock for others to read.
    ///
    /// `show` can also show a key of `run --once`, with the result of its work. It looks for such a
    /// key if you pass --once, or if there is no lock with the name that you give.
    Show(ShowArgs),
    /// List the past holders of a lock: when and how long each held it, and how that ended
    ///
    /// `leaselock history --since 12h etl/` lists what has run and what has failed under all locks
    /// and keys that begin with etl/.
    History(HistoryArgs),
    /// Fail if a job has not succeeded recently, also if it has never started
    ///
    /// The exit code is 0 if the job has succeeded in time, and 1 if it has not. Any other code means
    /// that leaselock could not find out. The check only reads, so any host can run it. The date of
    /// a success is corrected or ignored if the record reveals that its host's clock is ahead.
    /// Otherwise the success counts for as much longer as that clock is ahead.
    ///
    /// With --metrics, the check also writes the time of the last success for Prometheus.
    Check(CheckArgs),
    /// Take a lock away from its holder, for example because the job hangs
    ///
    /// The holder notices that the lock was taken away when it next renews its lease, and then
    /// stops its work. So that two jobs never overlap, the lock stays busy until the holder has
    /// stopped. If the holder does not react, the lock is free when its lease expires, after about
    /// one time to live (TTL).
    ///
    /// If a lock was taken with `leaselock acquire` and has never been renewed, `break` does not
    /// wait for the holder, and frees the lock at once. No leaselock process is running for such a
    /// lock, so nothing stops the holder's work.
    ///
    /// If nobody holds the lock, --force empties its queue, where a job that has died can block the
    /// others for up to a minute. Jobs that are still alive join the queue again.
    ///
    /// In a terminal, this command shows the holder and asks you to confirm. In a script it needs
    /// --expect-token or --force.
    ///
    /// With --once, this command stops work that is running under `run --once`. If that work has
    /// already succeeded, `break` changes nothing. To erase the success so that the work runs
    /// again, use `leaselock forget`.
    Break(BreakArgs),
    /// Erase the success or the failed attempts of `run --once`, so that the work runs again
    ///
    /// `leaselock history` afterwards shows a line `forgotten` for an erased success, or `reset` for
    /// failed attempts. If the work of the key is still running, this command changes nothing. To
    /// stop such a run, use `leaselock break --once`. With --once-per it also erases the period, so
    /// the next run does not warn of the periods that were missed until then.
    ///
    /// In a terminal, this command shows the key, and asks you to confirm. In a
    /// script it needs --expect-token or --force.
    Forget(ForgetArgs),
    /// Change the limit of a semaphore while it is in use
    ///
    /// Run this first, and then change --limit on one host after another. The new limit applies to
    /// all of them at once. Commands that still give one of the last eight limits go on working,
    /// with a warning, unless their --permits exceed the new limit.
    ///
    /// A lower limit stops nobody. Waiters get their turn when enough holders have finished.
    Resize(ResizeArgs),
    /// Delete the locks and keys that have not been used for a long time
    ///
    /// Every name leaves a small object in the store, so names such as payments/42 pile up. This
    /// command deletes the old ones, and says what it has kept and why. You can run it while the
    /// locks are in use.
    #[command(after_help = EXIT_CODES, after_long_help = help!("prune"))]
    Prune(PruneArgs),
    /// Turn any text into a valid part of a lock's name or of a key
    ///
    /// Use it for text that you do not control, such as an email address. Different texts never
    /// give the same result, and the libraries escape in the same way. Example:
    ///
    /// leaselock run --once "welcome/$(leaselock escape -- "$email")" -- ./greet
    Escape(EscapeArgs),
    /// Wait until a number of jobs have reported that they are done
    #[command(subcommand, after_help = EXIT_CODES, after_long_help = help!("latch"))]
    Latch(LatchCommand),
    /// Let a number of jobs wait for each other, round after round
    #[command(subcommand, after_help = EXIT_CODES, after_long_help = help!("barrier"))]
    Barrier(BarrierCommand),
    /// Create the directory of a file:// store
    ///
    /// The other commands do not create a missing directory, because it may belong to a network
    /// share that is not mounted. Creating it would give you a local directory instead of the
    /// shared one, and locks in a local directory do not keep other hosts out.
    Init,
    /// Check whether a store can hold locks
    ///
    /// If several processes race to write the same object, the store must let only one of them
    /// succeed. `doctor` tests that, your permissions and the store's clock, with scratch objects
    /// under `.leaselock/`. It prints a line for each test. It then says which of plain locks,
    /// queues, the retention of --once and pruning work with your credentials, and what to change.
    ///
    /// It exits with 0 if all but pruning work, with 77 if one of them lacks a permission, with 78
    /// if the store cannot do it, and with 69 if the store gave no clear answer.
    Doctor(DoctorArgs),
    /// Show each setting, and whether it comes from an option, a variable or the settings file
    ///
    /// Secrets are hidden.
    Config,
    /// Print a script that completes commands and options in a shell
    #[command(after_long_help = include_str!("help/completions.txt"))]
    Completions(CompletionsArgs),
    /// Print a manual page, which you can read with `leaselock man run | man -l -`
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
