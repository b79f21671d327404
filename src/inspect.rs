//! Read-only views of the state of a lock, or of work that runs once.
//!
//! [`Lock::inspect`](crate::Lock::inspect) and [`Store::listing`](crate::Store::listing) return a
//! [`LockInfo`], and the error for a busy lock carries one. It is informational: it may be out of
//! date as soon as it is returned, and no acquisition is decided by it.

use std::sync::OnceLock;
use std::time::SystemTime;

pub use proto::inspect::{Completed, HolderInfo, LockInfo, LockState, PeriodInfo, WaiterInfo};
use proto::record::rfc3339_or_null;
pub use proto::record::{EndReason, Kind, Mode, PastHolder};
pub use proto::types::holder::Owner;
use serde::Serialize;

use crate::platform;
use crate::storage::ListedRecord;

/// What a [listing of names](crate::Listing::names) shows of a record without reading it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct ListedName {
    /// The lock's name, or the work's key.
    pub name: String,
    /// The time of the last write, by the store's clock, if the store's listings report it.
    #[serde(serialize_with = "rfc3339_or_null")]
    pub last_modified: Option<SystemTime>,
    /// The ETag of the last write, if the store's listings report it. It differs after each write, so
    /// two listings show which records have changed, even within the second of a `last_modified`.
    #[serde(skip)]
    pub etag: Option<String>,
}

impl ListedName {
    pub(crate) fn from_listed(record: ListedRecord) -> Self {
        let last_modified = record.last_modified().map(SystemTime::from);
        Self { name: record.name, last_modified, etag: record.object.e_tag }
    }
}

/// The [`host`](Owner::host) that this process writes into records: the name that `hostname` printed
/// when it was first needed. It is empty if the system does not tell.
#[doc(hidden)]
pub fn this_host() -> &'static str {
    static HOST: OnceLock<String> = OnceLock::new();
    HOST.get_or_init(platform::host_name)
}

/// Describes this process on this host.
pub(crate) fn this_process(label: String, note: Option<String>) -> Owner {
    let mut owner = Owner::default();
    owner.label = label;
    owner.note = note;
    owner.host = this_host().to_owned();
    // We look up the host once, but the pid every time, because a forked child has another.
    owner.pid = Some(std::process::id());
    owner
}
