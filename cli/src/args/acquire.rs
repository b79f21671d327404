//! Options of the commands that hold locks: `run`, `elect`, `hold`, `acquire`, `renew` and
//! `release`.
//!
//! `elect` and `hold` convert their options into [`RunArgs`], so that the code behind them knows
//! only that type. The doc comments of fields are the text of `--help`.

use std::ffi::OsString;
use std::path::PathBuf;
use std::time::Duration;

use clap::builder::ArgPredicate;
use clap::{ArgGroup, Args, ValueEnum};
use leaselock::HolderId;
use leaselock::schedule::Schedule;

use super::values::{DEFAULT_TTL, duration, holder, not_empty};
use crate::output::exit;
use crate::output::format;

/// What to do if the lock is busy.
#[derive(Args, Debug, Default)]
pub(crate) struct BusyArgs {
    /// Do not wait: if the lock is busy, exit with 75 at once
    #[arg(short, long, conflicts_with = "wait")]
    pub(crate) no_wait: bool,

    /// Wait at most this long for the lock, such as 30s or 5m, and then exit with 75
    /// [default: forever] [env: LEASELOCK_WAIT]
    ///
    /// The first time that leaselock uses a store, it tests whether the store can hold locks, which
    /// takes some seconds. That test does not count as waiting, so the first call can take longer
    /// than --wait, and is not instant even with --no-wait.
    #[arg(short, long, value_name = "DUR", value_parser = duration)]
    pub(crate) wait: Option<Duration>,

    /// Exit with N instead of 75 if the lock is busy
    #[arg(short = 'E', long, value_name = "N")]
    conflict_exit_code: Option<u8>,
}

impl BusyArgs {
    /// How long to wait: zero does not wait, and `None` waits forever. `config::configure` has
    /// already merged `LEASELOCK_WAIT` and the configuration file into `wait`, so `None` means that
    /// no source sets a limit. `--no-wait` wins over all of them.
    pub(crate) fn timeout(&self) -> Option<Duration> {
        if self.no_wait { Some(Duration::ZERO) } else { self.wait }
    }

    /// The exit code for a busy lock or a wait that has timed out: that of `-E`, or else 75. With
    /// `-E`, a script can choose one that its own command never returns.
    pub(crate) fn exit_code(&self) -> u8 {
        self.conflict_exit_code.unwrap_or(exit::BUSY)
    }
}

/// How a holder describes itself, and how a waiter checks such a description.
#[derive(Args, Debug, Default)]
pub(crate) struct OwnerArgs {
    /// A name for the holder, which others see in `ls` and `show` [default: your user name]
    /// [env: LEASELOCK_OWNER]
    #[arg(long, value_name = "LABEL")]
    pub(crate) owner: Option<String>,

    /// A note on why you hold the lock, which others see in `show`. With `run` and `elect`, the
    /// default is the name of CMD, without its arguments
    #[arg(long, value_name = "TEXT")]
    pub(crate) note: Option<String>,

    /// A shell command that tells whether the holder of a busy lock is dead, so that you need not
    /// wait for its lease to expire
    ///
    /// CHECK is your shell command. It gets a description of the holder as JSON on stdin, with the
    /// fields owner.label (the holder's --owner), owner.host, owner.note, identity and token. If
    /// CHECK prints `gone` and exits with 0, leaselock frees the lock at once. So print `gone` only
    /// if you are sure: a holder that is still alive would go on working beside the next one.
    ///
    /// If a job that waits ahead of you is all that keeps you out, CHECK is asked about that job,
    /// with the token 0. `gone` then removes it from the queue.
    ///
    /// leaselock first runs CHECK when it has waited 0.25s for the lock, and repeats CHECK for as
    /// long as it waits. The pause between two runs doubles each time, until it reaches 30s. With
    /// --no-wait, CHECK runs only once. leaselock kills CHECK's process group if CHECK takes longer
    /// than 30s, or if CHECK is still running when leaselock stops waiting for the lock.
    ///
    /// In the example below, $JOB is the id that your scheduler has given to the job, and
    /// ./job-has-ended is a script that you write. The script reads the holder's job id from the
    /// field owner.label on stdin, and asks the scheduler whether that job has ended:
    ///
    /// --owner "$JOB" --dead-if './job-has-ended && echo gone'
    #[arg(long, value_name = "CHECK")]
    #[cfg_attr(windows, arg(value_parser = super::values::unix_only))]
    pub(crate) dead_if: Option<String>,
}

impl OwnerArgs {
    /// The name under which others see this holder, for example in `leaselock ls`.
    /// `config::configure` has already merged `--owner`, `LEASELOCK_OWNER` and the configuration
    /// file into `owner`, in that order of precedence. If none of them sets it, it is the name of
    /// the current user. It is only a description: two holders with the same label still exclude
    /// each other.
    pub(crate) fn label(&self) -> String {
        self.owner.clone().unwrap_or_else(format::user)
    }
}

/// How the user's command is paused or stopped when its lease ends.
#[derive(Args, Debug, Default)]
pub(crate) struct StopArgs {
    /// What to do with CMD if the lease is lost [env: LEASELOCK_ON_LOST]
    #[arg(long, value_name = "HOW", value_enum, default_value_t = OnLost::Term)]
    pub(crate) on_lost: OnLost,

    /// How much time CMD gets to shut down, between SIGTERM and SIGKILL [env: LEASELOCK_KILL_GRACE]
    ///
    /// The default is a sixth of --ttl, but at most 5s. The most that you can set is a third of
    /// --ttl, so a CMD that needs 20s to shut down needs --ttl 60s. If you set a --max-hold that is
    /// shorter than --ttl, the default and the maximum are computed from --max-hold instead.
    #[arg(long, value_name = "DUR", value_parser = duration)]
    pub(crate) kill_grace: Option<Duration>,

    /// How long CMD may stay paused. leaselock pauses CMD if it cannot renew the lease in time, as
    /// in an outage of the store, and meanwhile keeps trying to renew the lease. With 0s, leaselock
    /// ends CMD instead of pausing it. For work that runs once, this is also how long leaselock tries
    /// beyond --ttl to record a success
    #[arg(long, value_name = "DUR", default_value = "1m", value_parser = duration)]
    pub(crate) max_pause: Duration,
}

/// The schedule of work that runs once in each period.
#[derive(Args, Debug, Default)]
pub(crate) struct ScheduleArgs {
    /// Like --once, but the work succeeds once in each period, from one firing time of SCHEDULE to
    /// the next. SCHEDULE is a cron expression such as '30 1 * * *', a word such as @daily, or a
    /// duration such as 10m
    #[arg(long, value_name = "SCHEDULE", group = "kind", conflicts_with = "retention")]
    once_per: Option<String>,

    /// With --once-per: the time zone of SCHEDULE, such as Europe/Berlin. The host's own zone is
    /// never used, because all hosts have to agree [default: UTC]
    #[arg(long, value_name = "ZONE")]
    zone: Option<String>,
}

impl ScheduleArgs {
    /// The schedule of `--once-per`, if that is given.
    pub(crate) fn parse(&self) -> leaselock::Result<Option<Schedule>> {
        let parse = |text| Schedule::parse(text, self.zone.as_deref());
        self.once_per.as_deref().map(parse).transpose()
    }
}

#[derive(Args, Debug, Default)]
#[command(group = ArgGroup::new("kind").args(["shared", "exclusive", "limit", "shards", "once"]))]
pub(crate) struct RunArgs {
    #[command(flatten)]
    pub(crate) busy: BusyArgs,

    /// The lease's time to live (TTL), 1s to 24h: about how long the lock stays busy if the holder
    /// crashes [env: LEASELOCK_TTL]
    ///
    /// The TTL does not limit how long your work may take, because leaselock keeps renewing the
    /// lease.
    #[arg(long, value_name = "DUR", default_value = DEFAULT_TTL, value_parser = duration)]
    pub(crate) ttl: Duration,

    /// Stop CMD once it has held the lock this long, so that a job that hangs does not block others
    /// forever
    #[arg(long, value_name = "DUR", value_parser = duration)]
    pub(crate) max_hold: Option<Duration>,

    /// Let a long job make way for others: once CMD has run this long, send it SIGTERM if another
    /// process is waiting for the lock
    #[arg(long, value_name = "DUR", value_parser = duration)]
    // Whoever waits for a key wants the same work, so yielding would only start it again.
    #[arg(conflicts_with_all = ["once", "once_per"])]
    pub(crate) yield_after: Option<Duration>,

    /// Hold LOCK as a reader: together with other --shared commands, but never with an --exclusive
    /// one
    #[arg(long)]
    pub(crate) shared: bool,

    /// Hold LOCK as the writer: alone, while --shared and other --exclusive commands wait
    #[arg(long)]
    pub(crate) exclusive: bool,

    /// Make LOCK a semaphore with M permits (1 to 65536), so that up to M commands can hold it at a
    /// time. All commands must give the same M, which `leaselock resize` changes
    #[arg(long, value_name = "M")]
    pub(crate) limit: Option<u32>,

    /// Divide work into N numbered parts, called shards (1 to 4096). The shards are spread over the
    /// workers, which are all the `leaselock run` processes that use this LOCK
    ///
    /// CMD finds the numbers of the shards that it should work on in LEASELOCK_SHARDS. When another
    /// worker joins or leaves, the shards are spread anew. If that changes the shards of this
    /// worker, leaselock stops CMD and starts it again with the new numbers.
    #[arg(long, value_name = "N", conflicts_with = "yield_after")]
    pub(crate) shards: Option<u32>,

    /// With --limit: how many of the semaphore's permits CMD needs. leaselock waits until it can
    /// take that many at once [default: 1]
    #[arg(long, value_name = "N")]
    pub(crate) permits: Option<u32>,

    /// Join the lock's queue as soon as the lock is busy, so that waiters get it in order of
    /// arrival. With --shared, --exclusive or --limit, waiters do so even without this option
    #[arg(long)]
    pub(crate) fair: bool,

    /// Run CMD only if this work has not yet succeeded on any host, and otherwise exit with 0. LOCK
    /// is then a key: a name that you choose for the piece of work, such as payments/42
    // `--once-per` sets it too, because all that holds for a key holds for each of its periods.
    #[arg(long, default_value_if("once_per", ArgPredicate::IsPresent, "true"))]
    pub(crate) once: bool,

    #[command(flatten)]
    pub(crate) schedule: ScheduleArgs,

    /// With --once: how long leaselock remembers that the work has succeeded, from 1s to 100 years.
    /// After that time, a call with the same key runs CMD again, and `leaselock prune` may delete
    /// the key. For a job that should run every day, use --once-per instead [default: forever]
    #[arg(long, value_name = "DUR", value_parser = duration)]
    pub(crate) retention: Option<Duration>,

    /// With --once: give the key up after N attempts have failed, crashed or been stopped. Later
    /// calls exit with 123 without doing the work, until you raise N or run `leaselock forget`. With
    /// --once-per, each period has N attempts [default: no limit]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    pub(crate) max_attempts: Option<u32>,

    /// With --once or --once-per: the least time between the end of a failed attempt and the next
    /// one. Until then, the key counts as busy
    #[arg(long, value_name = "DUR", value_parser = duration)]
    pub(crate) retry_after: Option<Duration>,

    /// With --once: a text that describes the work, such as the amount of a payment. It lets
    /// leaselock notice if you use the same key for different work by mistake
    ///
    /// If the work of this key has already succeeded with a different text, leaselock exits with 65
    /// instead of reporting that the work is done. Only a hash of the text is stored. If TEXT is a
    /// JSON object or array, its spacing and the order of its members do not matter.
    #[arg(long, value_name = "TEXT", value_parser = not_empty, allow_hyphen_values = true)]
    pub(crate) fingerprint: Option<String>,

    /// With --once: accept a key with a word such as null, undefined or None
    ///
    /// leaselock otherwise refuses such a key, because it was probably made from a missing value.
    /// All calls that lack the value would share the key, and only the first would do its work.
    #[arg(long)]
    pub(crate) trust_key: bool,

    #[command(flatten)]
    pub(crate) owner: OwnerArgs,

    /// Let a process that restarts after a crash get its lock back without waiting. ID must
    /// belong to only one running process at a time, like the name of a Kubernetes pod
    ///
    /// If the lock's holder was started with the same ID, leaselock concludes that this holder
    /// has crashed. It takes the lock at once, without waiting for the lease to expire.
    #[arg(long, value_name = "ID")]
    // The library only sees it once we have the local lock of that identity, too late to refuse it.
    #[arg(conflicts_with = "kind")]
    pub(crate) identity: Option<String>,

    /// If the lock is busy, exit with 0 at once and do not run CMD
    #[arg(long, conflicts_with_all = ["wait", "conflict_exit_code"])]
    pub(crate) skip_if_busy: bool,

    #[command(flatten)]
    pub(crate) stop: StopArgs,

    /// At the end, print one JSON object to stderr, with the fields outcome, token, exit_code,
    /// waited_ms and held_ms
    #[arg(long)]
    pub(crate) json: bool,

    /// The name of the lock, such as etl/nightly. If you give several, you get all of them or none
    #[arg(value_name = "LOCK", required = true)]
    pub(crate) locks: Vec<String>,

    /// The command to run, and its arguments. No shell interprets them, so use sh -c '…' for pipes
    /// or &&
    #[arg(last = true, required = true, value_name = "CMD")]
    pub(crate) command: Vec<OsString>,

    // Not an option: `elect` sets it.
    #[arg(skip)]
    pub(crate) is_election: bool,
}

#[derive(Args, Debug)]
#[command(group = ArgGroup::new("kind").args(["shared", "exclusive", "limit", "once"]))]
pub(crate) struct HoldArgs {
    #[command(flatten)]
    pub(crate) busy: BusyArgs,

    /// The lease's time to live (TTL), 1s to 24h: about how long the lock stays busy if the holder
    /// crashes [env: LEASELOCK_TTL]
    ///
    /// The TTL does not limit how long your work may take, because leaselock keeps renewing the
    /// lease.
    #[arg(long, value_name = "DUR", default_value = DEFAULT_TTL, value_parser = duration)]
    pub(crate) ttl: Duration,

    /// Hold LOCK as a reader: together with other --shared commands, but never with an --exclusive
    /// one
    #[arg(long)]
    pub(crate) shared: bool,

    /// Hold LOCK as the writer: alone, while --shared and other --exclusive commands wait
    #[arg(long)]
    pub(crate) exclusive: bool,

    /// Make LOCK a semaphore with M permits (1 to 65536), so that up to M commands can hold it at a
    /// time. All commands must give the same M, which `leaselock resize` changes
    #[arg(long, value_name = "M")]
    pub(crate) limit: Option<u32>,

    /// Join the lock's queue as soon as the lock is busy, so that waiters get it in order of
    /// arrival
    #[arg(long)]
    pub(crate) fair: bool,

    /// Treat LOCK as a key: a name for a piece of work that must succeed only once. The first event
    /// is `held` if your program should do the work, or `done` if the work has succeeded before
    // `--once-per` sets it too, because all that holds for a key holds for each of its periods.
    #[arg(long, default_value_if("once_per", ArgPredicate::IsPresent, "true"))]
    pub(crate) once: bool,

    #[command(flatten)]
    pub(crate) schedule: ScheduleArgs,

    /// With --once: how long leaselock remembers that the work has succeeded, from 1s to 100 years.
    /// After that time, a call with the same key runs the work again, and `leaselock prune` may
    /// delete the key [default: forever]
    #[arg(long, value_name = "DUR", value_parser = duration)]
    pub(crate) retention: Option<Duration>,

    /// With --once: give the key up after N attempts have failed, crashed or been stopped. Later
    /// calls exit with 123 without doing the work, until you raise N or run `leaselock forget`. With
    /// --once-per, each period has N attempts [default: no limit]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    pub(crate) max_attempts: Option<u32>,

    /// With --once or --once-per: the least time between the end of a failed attempt and the next
    /// one. Until then, the key counts as busy
    #[arg(long, value_name = "DUR", value_parser = duration)]
    pub(crate) retry_after: Option<Duration>,

    /// With --once: a text that describes the work, such as the amount of a payment. It lets
    /// leaselock notice if you use the same key for different work by mistake
    ///
    /// If the work of this key has already succeeded with a different text, leaselock exits with 65
    /// instead of reporting that the work is done. Only a hash of the text is stored. If TEXT is a
    /// JSON object or array, its spacing and the order of its members do not matter.
    #[arg(long, value_name = "TEXT", value_parser = not_empty, allow_hyphen_values = true)]
    pub(crate) fingerprint: Option<String>,

    /// With --once: accept a key with a word such as null, undefined or None
    ///
    /// leaselock otherwise refuses such a key, because it was probably made from a missing value.
    /// All calls that lack the value would share the key, and only the first would do its work.
    #[arg(long)]
    pub(crate) trust_key: bool,

    /// After each renewal, print the event `renewed` with the time at which the lease now ends.
    /// Your program can then watch the clock and stop its work in time, even if `hold` is frozen
    /// and cannot report that the lease is lost
    #[arg(long)]
    pub(crate) deadlines: bool,

    #[command(flatten)]
    pub(crate) owner: OwnerArgs,

    /// The name of the lock, such as etl/nightly. If you give several, you get all of them or none
    #[arg(value_name = "LOCK", required = true)]
    pub(crate) locks: Vec<String>,
}

#[derive(Args, Debug)]
pub(crate) struct AcquireArgs {
    #[command(flatten)]
    pub(crate) busy: BusyArgs,

    /// The lease's time to live (TTL), 1s to 24h: how long you keep the lock if you do not call
    /// `leaselock renew`. Choose a time that is longer than the longest step of your job
    #[arg(long, value_name = "DUR", value_parser = duration)]
    pub(crate) ttl: Duration,

    #[command(flatten)]
    pub(crate) owner: OwnerArgs,

    /// Create this file, called the handle. You later pass it to `renew` and `release`, so that
    /// they find the lock. The file must not exist yet. leaselock makes it readable only by your
    /// user
    #[arg(long, value_name = "FILE")]
    pub(crate) handle: Option<PathBuf>,

    /// Print one JSON object with the fields name, store, holder, token, ttl_ms and expires_at,
    /// instead of only the new holder's id
    #[arg(long)]
    pub(crate) json: bool,

    /// The name of the lock, such as deploy/production
    #[arg(value_name = "LOCK")]
    pub(crate) lock: String,
}

/// A lock from `acquire`.
#[derive(Args, Debug)]
pub(crate) struct HandleArgs {
    /// The name of the lock. Give it together with --holder, or use --handle instead of both
    #[arg(value_name = "LOCK", requires = "holder", required_unless_present = "handle")]
    pub(crate) lock: Option<String>,

    /// The holder's id, as printed by `acquire`
    #[arg(long, value_name = "ID", requires = "lock", value_parser = holder)]
    pub(crate) holder: Option<HolderId>,

    /// The file that `acquire --handle` wrote. It names the lock and its store, so you need not
    /// repeat them. `renew` updates the file, and `release` deletes it
    #[arg(long, value_name = "FILE", conflicts_with_all = ["lock", "holder"])]
    pub(crate) handle: Option<PathBuf>,

    /// Print one JSON object. `renew` prints the fields name, store, holder, token, ttl_ms and
    /// expires_at. `release` prints name, holder and outcome; the outcome is `released`, or `lost`
    /// if you had already lost the lock
    #[arg(long)]
    pub(crate) json: bool,
}

/// A lock from `acquire`, and how the work under it has ended.
#[derive(Args, Debug)]
pub(crate) struct ReleaseArgs {
    #[command(flatten)]
    pub(crate) lease: HandleArgs,

    /// Tell the lock's history and its next holder that the work has failed, and why, as in
    /// --failed "exit 3"
    #[arg(long, value_name = "REASON", conflicts_with = "interrupted")]
    pub(crate) failed: Option<String>,

    /// Like --failed, for work that was stopped before its end
    #[arg(long, value_name = "REASON")]
    pub(crate) interrupted: Option<String>,
}

/// A lock from `acquire`, and the job that has it now.
#[derive(Args, Debug)]
pub(crate) struct RenewArgs {
    #[command(flatten)]
    pub(crate) lease: HandleArgs,

    /// A name for the holder, which others see from now on [default: your user name]
    /// [env: LEASELOCK_OWNER]
    ///
    /// `renew` does not keep the name that you gave to `acquire`, so pass it again. The reason is
    /// that job A can give its handle file to job B, and then end. The lock must then name B.
    /// Otherwise a waiting process that checks for dead holders (with --dead-if) would see that A
    /// has ended, and would free the lock while B is using it.
    #[arg(long, value_name = "LABEL")]
    pub(crate) owner: Option<String>,

    /// What you hold the lock for, which others see from now on [default: none]
    #[arg(long, value_name = "TEXT")]
    pub(crate) note: Option<String>,
}

#[derive(Args, Debug)]
pub(crate) struct ElectArgs {
    /// The lease's time to live (TTL), 1s to 24h: about how long it takes to replace a leader that
    /// has crashed [env: LEASELOCK_TTL]
    #[arg(long, value_name = "DUR", default_value = DEFAULT_TTL, value_parser = duration)]
    pub(crate) ttl: Duration,

    #[command(flatten)]
    pub(crate) owner: OwnerArgs,

    /// Let a leader that restarts after a crash lead again without waiting. Each running `leaselock
    /// elect` needs an ID of its own that it keeps after a restart, like the name of a Kubernetes pod
    ///
    /// If `leaselock elect` finds that the current leader has the same ID, it concludes that the
    /// leader has crashed. It then takes over at once, without waiting for the lease to expire.
    #[arg(long, value_name = "ID")]
    pub(crate) identity: Option<String>,

    /// What to do with CMD if the lease is lost [env: LEASELOCK_ON_LOST]
    #[arg(long, value_name = "HOW", value_enum, default_value_t = OnLost::Term)]
    pub(crate) on_lost: OnLost,

    /// How much time CMD gets to shut down, between SIGTERM and SIGKILL [env: LEASELOCK_KILL_GRACE]
    ///
    /// The default is a sixth of --ttl, but at most 5s. The most that you can set is a third of
    /// --ttl, so a CMD that needs 20s to shut down needs --ttl 60s.
    #[arg(long, value_name = "DUR", value_parser = duration)]
    pub(crate) kill_grace: Option<Duration>,

    /// At the end, print one JSON object to stderr, with the fields outcome, token, exit_code,
    /// waited_ms and held_ms
    #[arg(long)]
    pub(crate) json: bool,

    /// The name of the election, such as etl/scheduler. The leader holds the lock of this name
    #[arg(value_name = "NAME")]
    pub(crate) name: String,

    /// The command to run, and its arguments. No shell interprets them, so use sh -c '…' for pipes
    /// or &&
    #[arg(last = true, required = true, value_name = "CMD")]
    pub(crate) command: Vec<OsString>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum)]
pub(crate) enum OnLost {
    /// Send SIGTERM and then SIGKILL, both before the lease ends
    #[default]
    Term,
    /// Send only SIGKILL, before the lease ends
    Kill,
    /// Only print a warning. CMD then keeps running beside the next holder
    Warn,
}
