//! The groups of options that several of `run`, `elect`, `each`, `hold` and `acquire` have.
//!
//! The doc comments of fields are the text of `--help`.

use std::time::Duration;

use clap::{Args, ValueEnum};
use leaselock::schedule::Schedule;

use super::help;
use super::values::{duration, not_empty};
use crate::output::{exit, format};

/// What to do if the lock is busy.
#[derive(Args, Debug, Default)]
pub(crate) struct BusyArgs {
    /// Exit with 75 immediately
    #[arg(short, long, conflicts_with = "wait", help_heading = help::BUSY)]
    pub(crate) no_wait: bool,

    /// Wait at most this long, such as 5m [default: forever]
    ///
    /// The exit code is then 75. The check of a new store, which takes a few seconds, does not
    /// count as waiting, not even with --no-wait [env: LEASELOCK_WAIT]
    #[arg(short, long, value_name = "DUR", value_parser = duration)]
    #[arg(help_heading = help::BUSY)]
    pub(crate) wait: Option<Duration>,

    /// Exit with N instead of 75
    #[arg(short = 'E', long, value_name = "N")]
    #[arg(help_heading = help::BUSY, hide_short_help = true)]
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
    /// Your label in `ls` and `show` [default: user name]
    ///
    /// [env: LEASELOCK_OWNER]
    #[arg(long, value_name = "LABEL")]
    pub(crate) owner: Option<String>,

    /// Why you hold the lock, for `show` [default: the name of CMD, if any]
    #[arg(long, value_name = "TEXT", hide_short_help = true)]
    pub(crate) note: Option<String>,

    /// Free a busy lock immediately if this shell command says that its holder is dead
    ///
    /// CHECK gets the holder as JSON on stdin, with the fields owner.label, owner.host, owner.note
    /// and token, which is 0 for a waiter ahead of you. It frees the lock by printing `gone` and
    /// exiting with 0, so it must be sure: a live holder would overlap with the next one. It
    /// runs after 0.25s of waiting, then with exponential backoff up to 30s, and is killed after
    /// 30s. With --no-wait it runs once. For example:
    ///
    /// --owner "$JOB" --dead-if './job-has-ended && echo gone'
    #[arg(long, value_name = "CHECK")]
    #[arg(help_heading = help::DEAD, hide_short_help = true)]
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
    #[arg(help_heading = help::STOP, hide_short_help = true)]
    pub(crate) on_lost: OnLost,

    /// CMD's grace period between SIGTERM and SIGKILL
    ///
    /// After an external SIGTERM, a script's child processes get theirs after three quarters of
    /// this. The default is a sixth of --ttl, up to 5s. The maximum is a third, so 20s needs --ttl
    /// 60s. A shorter --max-hold takes the place of --ttl here [env: LEASELOCK_KILL_GRACE]
    #[arg(long, value_name = "DUR", value_parser = duration)]
    #[arg(help_heading = help::STOP, hide_short_help = true)]
    pub(crate) kill_grace: Option<Duration>,

    /// How long CMD may stay paused while the lease cannot be renewed; 0s ends it instead
    #[arg(long, value_name = "DUR", default_value = "1m", value_parser = duration)]
    #[arg(help_heading = help::STOP, hide_short_help = true)]
    pub(crate) max_pause: Duration,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum)]
pub(crate) enum OnLost {
    /// Send SIGTERM and then SIGKILL, both before the lease ends
    #[default]
    Term,
    /// Send only SIGKILL, before the lease ends
    Kill,
    /// Only print a warning. CMD keeps running and overlaps with the next holder
    Warn,
}

/// The options for a key of `--once` or `--once-per`.
#[derive(Args, Debug, Default)]
pub(crate) struct KeyArgs {
    /// How long a --once success is kept, 1s to 100 years [default: forever]
    ///
    /// After that, the same key runs the work again, and `leaselock prune` may delete it.
    #[arg(long, value_name = "DUR", value_parser = duration)]
    #[arg(help_heading = help::ONCE, hide_short_help = true)]
    pub(crate) retention: Option<Duration>,

    /// Give up after N attempts [default: no limit]
    ///
    /// Attempts count if they fail, crash or are stopped. Later calls exit with 123 until you raise
    /// N or run `leaselock forget`. With --once-per, each period has N attempts.
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    #[arg(help_heading = help::ONCE)]
    pub(crate) max_attempts: Option<u32>,

    /// After a failed attempt, treat the key as busy for this long
    #[arg(long, value_name = "DUR", value_parser = duration)]
    #[arg(help_heading = help::ONCE, hide_short_help = true)]
    pub(crate) retry_after: Option<Duration>,

    /// Exit with 65 if the key succeeded with a different TEXT, such as another amount
    ///
    /// Only a hash is stored. In a JSON object or array, whitespace and member order do not
    /// matter.
    #[arg(long, value_name = "TEXT", value_parser = not_empty, allow_hyphen_values = true)]
    #[arg(help_heading = help::ONCE, hide_short_help = true)]
    pub(crate) fingerprint: Option<String>,

    /// Accept a key with a word such as null or None, which usually means a missing value
    #[arg(long, help_heading = help::ONCE, hide_short_help = true)]
    pub(crate) trust_key: bool,
}

/// The schedule of work that runs once in each period.
#[derive(Args, Debug, Default)]
pub(crate) struct ScheduleArgs {
    /// Like --once, in each period, such as @daily
    ///
    /// SCHEDULE can also be a cron expression such as '30 1 * * *', or a duration such as 10m. A
    /// success counts until the next scheduled time. A call up to 30s early, and within a tenth of
    /// the period, waits for that time, even with --no-wait. Runs never overlap. A call that is
    /// still waiting when its period ends exits with 75. Missed periods cause a warning, but are
    /// not backfilled.
    #[arg(long, value_name = "SCHEDULE", group = "kind", conflicts_with = "retention")]
    #[arg(help_heading = help::ONCE)]
    once_per: Option<String>,

    /// Your scheduler's time zone, such as Europe/Berlin or UTC
    ///
    /// Every SCHEDULE needs one, unless it has even intervals of at most an hour, as 10m has.
    #[arg(long, value_name = "TIMEZONE")]
    #[arg(help_heading = help::ONCE, hide_short_help = true)]
    timezone: Option<String>,
}

impl ScheduleArgs {
    /// The schedule of `--once-per`, if that is given.
    pub(crate) fn parse(&self) -> leaselock::Result<Option<Schedule>> {
        let parse = |text| Schedule::parse(text, self.timezone.as_deref());
        self.once_per.as_deref().map(parse).transpose()
    }
}
