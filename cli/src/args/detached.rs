//! Options of `acquire`, `renew` and `release`, whose lease outlives the process.
//!
//! The doc comments of fields are the text of `--help`.

use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use leaselock::HolderId;

use super::shared::{BusyArgs, OwnerArgs};
use super::values::{duration, holder};

#[derive(Args, Debug)]
pub(crate) struct AcquireArgs {
    #[command(flatten)]
    pub(crate) busy: BusyArgs,

    /// How long you keep the lock unless you renew it
    ///
    /// This is the lease's time to live, 1s to 24h. Make it longer than your longest step.
    #[arg(long, value_name = "DUR", value_parser = duration)]
    pub(crate) ttl: Duration,

    #[command(flatten)]
    pub(crate) owner: OwnerArgs,

    /// Create this file, for `renew` and `release`
    ///
    /// It must not exist yet, and only your user can read it.
    #[arg(long, value_name = "FILE")]
    pub(crate) handle: Option<PathBuf>,

    /// Print one JSON object instead of the holder's id
    ///
    /// Its fields include name, store, holder, token, ttl_ms and expires_at.
    #[arg(long)]
    pub(crate) json: bool,

    /// The name of the lock, such as deploy/production
    #[arg(value_name = "LOCK")]
    pub(crate) lock: String,
}

/// A lock from `acquire`.
#[derive(Args, Debug)]
pub(crate) struct HandleArgs {
    /// The name of the lock, if you use --holder
    #[arg(value_name = "LOCK", requires = "holder", required_unless_present = "handle")]
    pub(crate) lock: Option<String>,

    /// The holder's id, as printed by `acquire`
    #[arg(long, value_name = "ID", requires = "lock", value_parser = holder)]
    pub(crate) holder: Option<HolderId>,

    /// The file that `acquire --handle` wrote
    ///
    /// It names the lock and its store. `renew` updates the file, and `release` deletes it.
    #[arg(long, value_name = "FILE", conflicts_with_all = ["lock", "holder"])]
    pub(crate) handle: Option<PathBuf>,

    /// Print one JSON object
    ///
    /// `renew` prints the same fields as `acquire`. `release` prints name, holder and outcome,
    /// which is `released`, or `lost` if you had already lost the lock.
    #[arg(long)]
    pub(crate) json: bool,
}

/// A lock from `acquire`, and how the work under it has ended.
#[derive(Args, Debug)]
pub(crate) struct ReleaseArgs {
    #[command(flatten)]
    pub(crate) lease: HandleArgs,

    /// Tell the next holder that the work failed
    #[arg(long, value_name = "REASON", conflicts_with = "interrupted")]
    pub(crate) failed: Option<String>,

    /// Tell the next holder that the work was stopped
    #[arg(long, value_name = "REASON")]
    pub(crate) interrupted: Option<String>,
}

/// A lock from `acquire`, and the job that has it now.
#[derive(Args, Debug)]
pub(crate) struct RenewArgs {
    #[command(flatten)]
    pub(crate) lease: HandleArgs,

    /// Your label from now on [default: user name]
    ///
    /// `renew` keeps neither the label nor the note of `acquire`, so pass them again. Another job
    /// may have the handle by now, and --dead-if would free the lock if it still named a job that
    /// has ended [env: LEASELOCK_OWNER]
    #[arg(long, value_name = "LABEL")]
    pub(crate) owner: Option<String>,

    /// Why you hold the lock, from now on [default: none]
    #[arg(long, value_name = "TEXT", hide_short_help = true)]
    pub(crate) note: Option<String>,
}
