//! Options of the commands that hold no lock, such as `ls`, `break` and `doctor`.
//!
//! The doc comments of fields are the text of `--help`.

use std::ffi::OsString;
use std::time::Duration;

use clap::{ArgGroup, Args};
use leaselock::FencingToken;

use super::values::{duration, interval, token};

#[derive(Args, Debug)]
pub(crate) struct LsArgs {
    /// List only the names that begin with this text, such as etl/
    #[arg(default_value = "", hide_default_value = true)]
    pub(crate) prefix: String,
    /// Also list free locks, latches (see `leaselock latch`), and work of `run --once` that is not
    /// running now
    #[arg(short, long)]
    pub(crate) all: bool,
    /// List only the keys of `run --once`, including those whose work has finished
    #[arg(long)]
    pub(crate) once: bool,
    /// List only locks whose lease has expired without a release, as after a crash
    #[arg(long)]
    pub(crate) stale: bool,
    /// List only the keys of `run --once` whose last attempt has gone wrong, and count the others
    #[arg(long, conflicts_with_all = ["stale", "holder", "names"])]
    pub(crate) failed: bool,
    /// List only locks with TEXT in a holder's name, host or process id
    #[arg(long, value_name = "TEXT")]
    pub(crate) holder: Option<String>,
    /// List only the locks and keys that were used within DUR, such as 1d, including those that are
    /// free or finished by now, with the last failure of each in that time. This is fast, because no
    /// others are read
    ///
    /// A lock counts as used when it is acquired, renewed or released. But a holder with a long TTL
    /// renews rarely, and one under a session or in a crowd of more than four holders renews
    /// another object instead. So --since can leave out a lock that is held.
    #[arg(long, value_name = "DUR", value_parser = duration)]
    pub(crate) since: Option<Duration>,
    /// Print only the names of all locks and keys, in use or not, one on each line. This is the
    /// fastest form, because it reads no lock: one request yields about 1,000 names
    #[arg(long, conflicts_with_all = ["stale", "holder", "watch"])]
    pub(crate) names: bool,
    /// List who waits for whom, and name deadlocks. With --json, print one JSON object
    ///
    /// The column HOLDS has the locks that a waiter holds meanwhile, for example because it runs
    /// inside another `leaselock run`. Such a waiter appears after 3 seconds. Others may take 15
    /// seconds, or half of their TTL. Standbys of `elect`, and waiters for a lock on several stores,
    /// do not appear.
    #[arg(long, conflicts_with_all = ["all", "once", "failed", "stale", "holder", "since", "names", "watch"])]
    pub(crate) waiters: bool,
    /// Print one line of JSON for each lock, including the free ones, and for each key of
    /// `run --once` whose work is running. With --names, each line has only the fields name, once
    /// and last_modified
    #[arg(long)]
    pub(crate) json: bool,
    /// Refresh the table until you press Ctrl-C. Each refresh sends the store one request for every
    /// name that begins with PREFIX. That includes the names of free locks, although the table does
    /// not show them. Add --since to send fewer
    #[arg(long, conflicts_with = "json")]
    pub(crate) watch: bool,
    /// With --watch: the pause between two refreshes; at least 500ms
    #[arg(long, value_name = "DUR", default_value = "2s", value_parser = interval)]
    pub(crate) every: Duration,
}

#[derive(Args, Debug)]
pub(crate) struct ShowArgs {
    /// The name of the lock
    #[arg(value_name = "LOCK")]
    pub(crate) lock: String,
    /// Take LOCK as a key of `run --once`, even if a lock has the same name
    #[arg(long)]
    pub(crate) once: bool,
    /// Print one JSON object
    #[arg(long)]
    pub(crate) json: bool,
}

#[derive(Args, Debug)]
pub(crate) struct HistoryArgs {
    /// The name of the lock. With --since: the text with which the names begin, such as etl/, or
    /// nothing for all names
    #[arg(value_name = "LOCK", required_unless_present = "since")]
    pub(crate) lock: Option<String>,
    /// List what has run within DUR, such as 12h, under all locks and keys that begin with LOCK
    ///
    /// A lock remembers 16 holds, among them its last failure and its last success. A warning names
    /// each lock for which that does not reach back far enough.
    #[arg(long, value_name = "DUR", value_parser = duration)]
    pub(crate) since: Option<Duration>,
    /// Take LOCK as a key of `run --once`, even if a lock has the same name. With --since: list only
    /// keys
    #[arg(long)]
    pub(crate) once: bool,
    /// Print one JSON object with the fields name, state, history and holders, as in `show --json`.
    /// With --since, its fields are since, ended, current and incomplete
    #[arg(long)]
    pub(crate) json: bool,
}

#[derive(Args, Debug)]
pub(crate) struct CheckArgs {
    /// The name of the lock, or the key of `run --once` or `run --once-per`
    #[arg(value_name = "NAME")]
    pub(crate) name: String,
    /// Fail unless the job has succeeded within DUR. Allow for its period and for how much its length
    /// varies, such as 26h for a daily job
    #[arg(long, value_name = "DUR", value_parser = duration)]
    pub(crate) succeeded_within: Duration,
    /// Take NAME as a key, even if a lock has the same name. Otherwise the one that was used last
    /// counts
    #[arg(long)]
    pub(crate) once: bool,
    /// Print one JSON object, whose field `ok` is the verdict
    #[arg(long)]
    pub(crate) json: bool,
}

#[derive(Args, Debug)]
#[command(group = ArgGroup::new("sure").args(["expect_token", "force"]))]
pub(crate) struct BreakArgs {
    /// The name of the lock
    #[arg(value_name = "LOCK")]
    pub(crate) lock: String,
    /// Take LOCK as a key of `run --once`, and stop the work that is running under that key. To
    /// erase the record of work that has succeeded, use `leaselock forget` instead
    #[arg(long)]
    pub(crate) once: bool,
    /// Take the lock away only if its holder has the fencing token T. Each holder has a different
    /// token, which `leaselock show` prints. So if the lock has a new holder by now, `break`
    /// changes nothing
    #[arg(long, value_name = "T", value_parser = token)]
    pub(crate) expect_token: Option<FencingToken>,
    /// Take the lock away from whoever holds it, without asking you to confirm. If the lock's
    /// record in the store is unreadable, replace it with a new one
    #[arg(long)]
    pub(crate) force: bool,
    /// Free the lock at once, without waiting for the holder to stop. Use it only if the holder is
    /// dead, because a living one would go on working beside the next holder
    #[arg(long)]
    pub(crate) now: bool,
    /// Why you break the lock; it is kept in the lock's history
    #[arg(long, value_name = "TEXT")]
    pub(crate) reason: Option<String>,
}

#[derive(Args, Debug)]
#[command(group = ArgGroup::new("sure").args(["expect_token", "force"]))]
pub(crate) struct ForgetArgs {
    /// A key of `run --once` or `hold --once`
    #[arg(value_name = "KEY")]
    pub(crate) key: String,
    /// Erase the success only if it comes from the run with the fencing token T. Each run has a
    /// different token, which `leaselock show --once` prints. So if a later run has succeeded by
    /// now, `forget` changes nothing. For a key that has failed, pass the token of its last failure
    #[arg(long, value_name = "T", value_parser = token)]
    pub(crate) expect_token: Option<FencingToken>,
    /// Erase whichever success or failed attempts are recorded, without asking
    #[arg(long)]
    pub(crate) force: bool,
    /// Why you do this; it is kept in the key's history
    #[arg(long, value_name = "TEXT")]
    pub(crate) reason: Option<String>,
}

#[derive(Args, Debug)]
pub(crate) struct ResizeArgs {
    /// The name of a semaphore, as in `run --limit`
    #[arg(value_name = "LOCK")]
    pub(crate) lock: String,
    /// The new number of permits, 1 to 65536
    #[arg(value_name = "M")]
    pub(crate) limit: u32,
}

#[derive(Args, Debug)]
pub(crate) struct EscapeArgs {
    /// The text, which must not be empty. Put -- before it if it may begin with a dash
    #[arg(value_name = "TEXT")]
    pub(crate) text: OsString,
}

#[derive(Args, Debug)]
pub(crate) struct DoctorArgs {
    /// Test the store from two places at once: start a second `doctor --meet` with the same NAME
    /// elsewhere, within two minutes
    ///
    /// A store must let only one of several racing writers succeed. Some stores do that only if all
    /// writers use the same host, mount, endpoint or region, and a single `doctor` cannot detect
    /// this fault. So start `doctor --meet` in two places that will share locks, such as two hosts.
    /// The two processes then race against each other.
    #[arg(long, value_name = "NAME")]
    pub(crate) meet: Option<String>,
    /// Print one JSON object: `fit` is true if the store can hold plain locks, `features` says what
    /// works, and `findings` has the result of each test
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
    /// The command whose page you want, such as `run` or `latch wait` [default: leaselock itself]
    #[arg(value_name = "COMMAND")]
    pub(crate) command: Vec<String>,
}
