//! Options of the commands that hold locks: `run`, `elect`, `hold`, `acquire`, `renew` and
//! `release`.
//!
//! `elect` and `hold` convert their options into [`RunArgs`], so that the code behind them knows
//! only that type. The doc comments of fields are the text of `--help`.

use std::ffi::OsString;
use std::path::PathBuf;
use std::time::Duration;

use clap::{ArgGroup, Args, ValueEnum};
use leaselock::HolderId;

use super::values::{DEFAULT_TTL, duration, holder, not_empty};
use crate::output::exit;
use crate::output::format;

/// What to do if the lock is busy.
#[derive(Args, Debug, Default)]
pub(crate) struct BusyArgs {
    /// Give up at once if the lock is busy; a store's first check comes on top
    #[arg(short, long, conflicts_with = "wait")]
    pub(crate) no_wait: bool,

    /// Wait at most this long for the lock, for example 30s or 5m; a store's first check comes on top [default:
    /// forever] [env: LEASELOCK_WAIT]
    #[arg(short, long, alias = "timeout", value_name = "DUR", value_parser = duration)]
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
    /// The name that other users see as the holder [default: the user's name] [env: LEASELOCK_OWNER]
    #[arg(long, value_name = "LABEL")]
    pub(crate) owner: Option<String>,

    /// The purpose that other users see [default for `run` and `elect`: the name of CMD, without arguments]
    #[arg(long, value_name = "TEXT")]
    pub(crate) note: Option<String>,

    /// Free a busy lock at once if this shell command prints `gone` about its holder, and exits with 0
    ///
    /// CHECK reads the holder as JSON: owner.label, owner.host, owner.note, identity, token. It runs after 0.25s,
    /// and then at pauses that double up to 30s; with --no-wait once. Its process group is killed after 30s, or
    /// at the end of the wait. A wrong `gone` makes two holders. With LEASELOCK_HOST_HANDOFF=true, pass the
    /// option to the holders too: a lease that they may have handed off only expires. Example:
    ///
    /// --owner "$JOB" --dead-if './job-has-ended && echo gone'
    #[arg(long, value_name = "CHECK")]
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

#[derive(Args, Debug, Default)]
#[command(group = ArgGroup::new("kind").args(["shared", "exclusive", "limit", "shards", "once"]))]
pub(crate) struct RunArgs {
    #[command(flatten)]
    pub(crate) busy: BusyArgs,

    /// How long the lock stays busy after a crash; 1s to 24h [env: LEASELOCK_TTL]
    #[arg(long, value_name = "DUR", default_value = DEFAULT_TTL, value_parser = duration)]
    pub(crate) ttl: Duration,

    /// Stop CMD after this time
    #[arg(long, value_name = "DUR", value_parser = duration)]
    pub(crate) max_hold: Option<Duration>,

    /// Send CMD a TERM once it has run this long and another process waits for LOCK
    #[arg(long, value_name = "DUR", value_parser = duration)]
    pub(crate) yield_after: Option<Duration>,

    /// Share LOCK with other --shared commands, but not with --exclusive ones
    #[arg(long)]
    pub(crate) shared: bool,

    /// Hold LOCK alone, without --shared commands
    #[arg(long)]
    pub(crate) exclusive: bool,

    /// LOCK is a semaphore with M permits, 1 to 65536; the same number in every command
    #[arg(long, value_name = "M")]
    pub(crate) limit: Option<u32>,

    /// LOCK is a group whose live workers share N shards, 1 to 4096. CMD gets its shards in LEASELOCK_SHARDS, and
    /// starts again when they change
    #[arg(long, value_name = "N", conflicts_with_all = ["fair", "yield_after", "min_hold", "max_hold", "dead_if"])]
    pub(crate) shards: Option<u32>,

    /// With --limit: how many permits CMD needs, all or none [default: 1]
    // clap waives `requires` if the required option conflicts with one that is given. Without the
    // conflicts below, it would accept `--permits 2 --shared`.
    #[arg(long, value_name = "N", requires = "limit")]
    #[arg(conflicts_with_all = ["shared", "exclusive", "once"])]
    pub(crate) permits: Option<u32>,

    /// Wait in a queue: first come, first served. --shared, --exclusive and --limit always do this
    #[arg(long, conflicts_with = "once")]
    pub(crate) fair: bool,

    /// Run CMD only if it has not succeeded before under the key LOCK, on any host. Otherwise exit with
    /// 0
    #[arg(long)]
    pub(crate) once: bool,

    /// With --once: run CMD again this long after its success; 1s to 100 years [default: never]
    #[arg(long, value_name = "DUR", value_parser = duration, requires = "once")]
    #[arg(conflicts_with_all = ["shared", "exclusive", "limit"])]
    pub(crate) retention: Option<Duration>,

    /// With --once: text that describes the request, such as the amount. If the key has succeeded with another
    /// text, exit with 65. Only a digest is stored
    #[arg(long, value_name = "TEXT", requires = "once", value_parser = not_empty)]
    #[arg(allow_hyphen_values = true, conflicts_with_all = ["shared", "exclusive", "limit", "shards", "fair", "identity"])]
    pub(crate) fingerprint: Option<String>,

    /// Keep the lock busy for this long from its acquisition, even if CMD ends sooner (for cron jobs on hosts
    /// whose clocks differ). leaselock exits with CMD. The next run may need 2 % and about 4s longer
    #[arg(long, value_name = "DUR", value_parser = duration)]
    #[arg(conflicts_with_all = ["shared", "exclusive", "limit"])]
    pub(crate) min_hold: Option<Duration>,

    #[command(flatten)]
    pub(crate) owner: OwnerArgs,

    /// A name that one process at a time has, such as a pod's: after a crash, its next run gets the lock at once
    #[arg(long, value_name = "NAME")]
    #[arg(conflicts_with_all = ["shared", "exclusive", "limit", "shards", "once", "fair"])]
    pub(crate) identity: Option<String>,

    /// If the lock is busy, exit with 0 at once and do not run CMD
    #[arg(long, conflicts_with_all = ["wait", "conflict_exit_code"])]
    pub(crate) skip_if_busy: bool,

    /// What happens to CMD after a loss of the lease [env: LEASELOCK_ON_LOST]
    #[arg(long, value_name = "HOW", value_enum, default_value_t = OnLost::Term)]
    pub(crate) on_lost: OnLost,

    /// The time between TERM and KILL; at most a third of the shorter of --ttl and --max-hold [default: a
    /// sixth of it, at most 5s] [env: LEASELOCK_KILL_GRACE]
    #[arg(long, value_name = "DUR", value_parser = duration)]
    pub(crate) kill_grace: Option<Duration>,

    /// After a sleep or an outage: pause CMD for up to this long, until the store renews the lease. With 0s,
    /// CMD ends instead
    #[arg(long, value_name = "DUR", default_value = "1m", value_parser = duration)]
    pub(crate) max_pause: Duration,

    /// Print one JSON object to stderr at the end: outcome, token (tokens of several LOCKs), exit_code,
    /// waited_ms, held_ms
    #[arg(long)]
    pub(crate) json: bool,

    /// A path such as etl/nightly; several are taken together, all or none
    #[arg(value_name = "LOCK", required = true)]
    pub(crate) locks: Vec<String>,

    /// The command and its arguments; no shell interprets them
    #[arg(last = true, required = true, value_name = "CMD")]
    pub(crate) command: Vec<OsString>,
}

#[derive(Args, Debug)]
#[command(group = ArgGroup::new("kind").args(["shared", "exclusive", "limit", "once"]))]
pub(crate) struct HoldArgs {
    #[command(flatten)]
    pub(crate) busy: BusyArgs,

    /// How long the lock stays busy after a crash; 1s to 24h [env: LEASELOCK_TTL]
    #[arg(long, value_name = "DUR", default_value = DEFAULT_TTL, value_parser = duration)]
    pub(crate) ttl: Duration,

    /// Share LOCK with other --shared commands, but not with --exclusive ones
    #[arg(long)]
    pub(crate) shared: bool,

    /// Hold LOCK alone, without --shared commands
    #[arg(long)]
    pub(crate) exclusive: bool,

    /// LOCK is a semaphore with M permits, 1 to 65536; the same number in every command
    #[arg(long, value_name = "M")]
    pub(crate) limit: Option<u32>,

    /// Wait in a queue: first come, first served
    #[arg(long, conflicts_with = "once")]
    pub(crate) fair: bool,

    /// LOCK is the key of work that runs once: the event `held` says to run it, and `done` has its result
    #[arg(long)]
    pub(crate) once: bool,

    /// With --once: let the work run again this long after its success; 1s to 100 years [default: never]
    #[arg(long, value_name = "DUR", value_parser = duration, requires = "once")]
    #[arg(conflicts_with_all = ["shared", "exclusive", "limit", "fair"])]
    pub(crate) retention: Option<Duration>,

    /// With --once: text that describes the request, such as the amount. If the key has succeeded with another
    /// text, exit with 65. Only a digest is stored
    #[arg(long, value_name = "TEXT", requires = "once", value_parser = not_empty)]
    #[arg(allow_hyphen_values = true, conflicts_with_all = ["shared", "exclusive", "limit", "fair"])]
    pub(crate) fingerprint: Option<String>,

    /// Print the event `renewed` with each new deadline, for a program that checks it by its own clock
    #[arg(long)]
    pub(crate) deadlines: bool,

    #[command(flatten)]
    pub(crate) owner: OwnerArgs,

    /// A path such as etl/nightly; several are taken together, all or none
    #[arg(value_name = "LOCK", required = true)]
    pub(crate) locks: Vec<String>,
}

#[derive(Args, Debug)]
pub(crate) struct AcquireArgs {
    #[command(flatten)]
    pub(crate) busy: BusyArgs,

    /// How long the lease lasts without `leaselock renew`; 1s to 24h, longer than the longest step. There
    /// is no default
    #[arg(long, value_name = "DUR", value_parser = duration)]
    pub(crate) ttl: Duration,

    #[command(flatten)]
    pub(crate) owner: OwnerArgs,

    /// Write the handle for `renew` and `release` to this new file, as JSON. Only its owner can read it
    #[arg(long, value_name = "FILE")]
    pub(crate) handle: Option<PathBuf>,

    /// Print one JSON object instead of the holder's id: name, store, holder, token, ttl_ms, expires_at
    #[arg(long)]
    pub(crate) json: bool,

    /// A path such as etl/nightly
    #[arg(value_name = "LOCK")]
    pub(crate) lock: String,
}

/// A lock from `acquire`.
#[derive(Args, Debug)]
pub(crate) struct HandleArgs {
    /// The lock, together with --holder
    #[arg(value_name = "LOCK", requires = "holder", required_unless_present = "handle")]
    pub(crate) lock: Option<String>,

    /// The holder's id, as printed by `acquire`
    #[arg(long, value_name = "ID", requires = "lock", value_parser = holder)]
    pub(crate) holder: Option<HolderId>,

    /// The file from `acquire --handle`. `renew` updates it, `release` deletes it. It also names the
    /// store, unless --store is set
    #[arg(long, value_name = "FILE", conflicts_with_all = ["lock", "holder"])]
    pub(crate) handle: Option<PathBuf>,

    /// Print one JSON object: `renew` like `acquire`, `release` with name, holder and outcome (released,
    /// lost)
    #[arg(long)]
    pub(crate) json: bool,
}

/// A lock from `acquire`, and the job that has it now.
#[derive(Args, Debug)]
pub(crate) struct RenewArgs {
    #[command(flatten)]
    pub(crate) lease: HandleArgs,

    /// The name that other users see as the holder from now on [default: the user's name] [env: LEASELOCK_OWNER]
    ///
    /// Another job may have taken the handle over, so the name from `acquire` is not kept: a --dead-if that found the
    /// former job ended would free the lock. Pass the same name again if it is the same job.
    #[arg(long, value_name = "LABEL")]
    pub(crate) owner: Option<String>,

    /// The purpose that other users see from now on [default: none]
    #[arg(long, value_name = "TEXT")]
    pub(crate) note: Option<String>,
}

#[derive(Args, Debug)]
pub(crate) struct ElectArgs {
    /// How long a crashed leader blocks the next election; 1s to 24h [env: LEASELOCK_TTL]
    #[arg(long, value_name = "DUR", default_value = DEFAULT_TTL, value_parser = duration)]
    pub(crate) ttl: Duration,

    #[command(flatten)]
    pub(crate) owner: OwnerArgs,

    /// A name that one candidate at a time has, such as a pod's: after a crash, its next run leads at once
    #[arg(long, value_name = "NAME")]
    pub(crate) identity: Option<String>,

    /// What happens to CMD after a loss of the lease [env: LEASELOCK_ON_LOST]
    #[arg(long, value_name = "HOW", value_enum, default_value_t = OnLost::Term)]
    pub(crate) on_lost: OnLost,

    /// The time between TERM and KILL; at most a third of --ttl [default: a sixth of it, at most 5s]
    /// [env: LEASELOCK_KILL_GRACE]
    #[arg(long, value_name = "DUR", value_parser = duration)]
    pub(crate) kill_grace: Option<Duration>,

    /// Print one JSON object to stderr at the end: outcome, token, exit_code, waited_ms, held_ms
    #[arg(long)]
    pub(crate) json: bool,

    /// A path such as etl/nightly; the leader holds the lock of this name
    #[arg(value_name = "NAME")]
    pub(crate) name: String,

    /// The command and its arguments; no shell interprets them
    #[arg(last = true, required = true, value_name = "CMD")]
    pub(crate) command: Vec<OsString>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum)]
pub(crate) enum OnLost {
    /// TERM, then KILL, both before the lease ends
    #[default]
    Term,
    /// KILL before the lease ends
    Kill,
    /// Only a warning: CMD then runs on beside the next holder
    Warn,
}
