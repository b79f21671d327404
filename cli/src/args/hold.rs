//! Options of `hold`.
//!
//! Doc comments on fields become the `--help` text.

use std::time::Duration;

use clap::builder::ArgPredicate;
use clap::{ArgGroup, Args};

use super::help;
use super::shared::{BusyArgs, KeyArgs, OwnerArgs, ScheduleArgs};
use super::values::{DEFAULT_TTL, duration};

#[derive(Args, Debug)]
#[command(group = ArgGroup::new("kind").args(["shared", "exclusive", "limit", "once"]))]
// The details of `--note` are about a program, which `hold` doesn't run.
#[command(mut_arg("note", |note| note.long_help(None)))]
pub(crate) struct HoldArgs {
    #[command(flatten)]
    pub(crate) busy: BusyArgs,

    /// Wait in FIFO order
    ///
    /// Otherwise a plain lock's waiter queues only once it notices other waiters, or after half its
    /// --ttl. Pass it to every command, and allow listing and deleting in the store.
    #[arg(long, help_heading = help::BUSY)]
    pub(crate) fair: bool,

    /// About how long a crash blocks the lock
    ///
    /// This is the lease's time to live, from 1s to 24h. It does not limit how long the work may
    /// take, because leaselock keeps renewing the lease [env: LEASELOCK_TTL]
    #[arg(long, value_name = "DUR", default_value = DEFAULT_TTL, value_parser = duration)]
    pub(crate) ttl: Duration,

    /// Hold LOCK as a reader, alongside other readers
    #[arg(long, help_heading = help::KINDS)]
    pub(crate) shared: bool,

    /// Hold LOCK as the writer, excluding readers and other writers
    #[arg(long, help_heading = help::KINDS)]
    pub(crate) exclusive: bool,

    /// Let up to M commands hold LOCK at a time (a semaphore)
    ///
    /// Every command must pass the same M, from 1 to 65536. To change it, use `leaselock resize`.
    #[arg(long, value_name = "M", help_heading = help::KINDS)]
    pub(crate) limit: Option<u32>,

    /// Do the work only if it has not succeeded before
    ///
    /// LOCK is then a key: the name of one piece of work, such as payments/42.
    // `--once-per` implies this flag, because every rule for a key also applies to each period.
    #[arg(long, default_value_if("once_per", ArgPredicate::IsPresent, "true"))]
    #[arg(help_heading = help::ONCE)]
    pub(crate) once: bool,

    #[command(flatten)]
    pub(crate) schedule: ScheduleArgs,

    #[command(flatten)]
    pub(crate) key: KeyArgs,

    /// Print the lease's deadline after each renewal
    ///
    /// This lets your program stop by its own clock, even if `hold` is frozen and cannot report
    /// that the lease is lost.
    #[arg(long)]
    pub(crate) deadlines: bool,

    #[command(flatten)]
    pub(crate) owner: OwnerArgs,

    /// The name of the lock, such as etl/nightly
    ///
    /// If you name several plain locks in one store, you get all of them or none. They are acquired
    /// in sorted order, so two commands cannot deadlock.
    #[arg(value_name = "LOCK", required = true)]
    pub(crate) locks: Vec<String>,
}
