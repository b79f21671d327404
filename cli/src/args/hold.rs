//! Options of `hold`.
//!
//! The doc comments of fields are the text of `--help`.

use std::time::Duration;

use clap::builder::ArgPredicate;
use clap::{ArgGroup, Args};

use super::help;
use super::shared::{BusyArgs, KeyArgs, OwnerArgs, ScheduleArgs};
use super::values::{DEFAULT_TTL, duration};

#[derive(Args, Debug)]
#[command(group = ArgGroup::new("kind").args(["shared", "exclusive", "limit", "once"]))]
pub(crate) struct HoldArgs {
    #[command(flatten)]
    pub(crate) busy: BusyArgs,

    /// Wait in FIFO order
    ///
    /// Otherwise a waiter joins the queue only when it notices others, or after half of its --ttl,
    /// so give --fair to all commands if the order matters. --shared, --exclusive and --limit
    /// always queue. The queue needs list and delete permissions.
    #[arg(long, help_heading = help::BUSY)]
    pub(crate) fair: bool,

    /// About how long a crash blocks the lock
    ///
    /// This is the lease's time to live, 1s to 24h. It does not limit how long the work may take,
    /// because leaselock keeps renewing the lease [env: LEASELOCK_TTL]
    #[arg(long, value_name = "DUR", default_value = DEFAULT_TTL, value_parser = duration)]
    pub(crate) ttl: Duration,

    /// Hold LOCK as a reader, together with other readers
    #[arg(long, help_heading = help::KINDS)]
    pub(crate) shared: bool,

    /// Hold LOCK as the writer, while readers and other writers wait
    #[arg(long, help_heading = help::KINDS)]
    pub(crate) exclusive: bool,

    /// Let up to M commands hold LOCK at a time (a semaphore)
    ///
    /// All must give the same M, 1 to 65536, which `leaselock resize` changes.
    #[arg(long, value_name = "M", help_heading = help::KINDS)]
    pub(crate) limit: Option<u32>,

    /// Do the work only if it has not succeeded before
    ///
    /// LOCK is then a key, which names one piece of work, such as payments/42.
    // `--once-per` sets it too, because all that holds for a key holds for each of its periods.
    #[arg(long, default_value_if("once_per", ArgPredicate::IsPresent, "true"))]
    #[arg(help_heading = help::ONCE)]
    pub(crate) once: bool,

    #[command(flatten)]
    pub(crate) schedule: ScheduleArgs,

    #[command(flatten)]
    pub(crate) key: KeyArgs,

    /// After each renewal, print when the lease now ends
    ///
    /// Your program can then stop by its own clock, even if `hold` is frozen and cannot report that
    /// the lease is lost.
    #[arg(long)]
    pub(crate) deadlines: bool,

    #[command(flatten)]
    pub(crate) owner: OwnerArgs,

    /// The name of the lock, such as etl/nightly
    ///
    /// If you name several, you get all or none. They must be plain locks in one store, and are
    /// acquired in sorted order, so two commands cannot deadlock.
    #[arg(value_name = "LOCK", required = true)]
    pub(crate) locks: Vec<String>,
}
