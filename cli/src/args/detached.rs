//! Options of `acquire`, `renew` and `release`, which manage a lease that outlives the process.
//!
//! Doc comments on fields become the `--help` text.

use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use leaselock::HolderId;

use super::shared::{BusyArgs, OwnerArgs};
use super::values::{duration, holder};

#[derive(Args, Debug)]
// The details of `--note` are about a program, which `acquire` doesn't run.
#[command(mut_arg("note", |note| note.long_help(None)))]
pub(crate) struct AcquireArgs {
    #[command(flatten)]
    pub(crate) busy: BusyArgs,

    /// How long you keep the lock unless you renew it
    ///
    /// This is the lease's time to live, from 1s to 24h. Make it longer than your longest step.
    #[arg(long, value_name = "DUR", value_parser = duration)]
    pub(crate) ttl: Duration,

    #[command(flatten)]
    pub(crate) owner: OwnerArgs,

    /// Write a handle for `renew` and `release`
    ///
    /// The handle identifies your lease to later steps. FILE must not exist yet, and will be
    /// readable only by your user.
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

/// Identifies a lock taken with `acquire`, either by name and holder id or by handle file.
#[derive(Args, Debug)]
pub(crate) struct HandleArgs {
    /// The lock's name, when using --holder
    #[arg(value_name = "LOCK", requires = "holder", required_unless_present = "handle")]
    pub(crate) lock: Option<String>,

    /// The holder's id, as printed by `acquire`
    #[arg(long, value_name = "ID", requires = "lock", value_parser = holder)]
    pub(crate) holder: Option<HolderId>,

    /// The file written by `acquire --handle`
    ///
    /// The file identifies the lock and its store. `renew` updates it, and `release` deletes it.
    #[arg(long, value_name = "FILE", conflicts_with_all = ["lock", "holder"])]
    pub(crate) handle: Option<PathBuf>,

    /// Print one JSON object
    ///
    /// `renew` prints the same fields as `acquire`. `release` prints name, holder and outcome,
    /// which is `released`, or `lost` if you had already lost the lock.
    #[arg(long)]
    pub(crate) json: bool,
}

/// The lock to release, and how the work under it ended.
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

/// The lock to renew, and a description of the job that now holds it.
#[derive(Args, Debug)]
pub(crate) struct RenewArgs {
    #[command(flatten)]
    pub(crate) lease: HandleArgs,

    /// Set your label [default: user name]
    ///
    /// `renew` does not keep the label or note from `acquire`, so pass both again. This is because
    /// another job may have the handle by now: if either still named a job that has ended,
    /// --dead-if would free the lock [env: LEASELOCK_OWNER]
    #[arg(long, value_name = "LABEL")]
    pub(crate) owner: Option<String>,

    /// Set why you hold the lock [default: none]
    #[arg(long, value_name = "TEXT", hide_short_help = true)]
    pub(crate) note: Option<String>,
}
