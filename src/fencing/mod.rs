//! Objects that a paused writer cannot overwrite, because the store refuses its write.
//!
//! A lease cannot stop a process that pauses between a check of its guard and its write. A *fence* can. Each
//! holder first puts its fencing token on the object, by compare-and-swap, and writes over the version that
//! this created. Late writes of earlier holders expect a version that is gone. `docs/PROTOCOL.md` has the
//! argument. `docs/GUIDE.md` shows how to fence databases, services and table formats.
//!
//! ```
//! # #[tokio::main(flavor = "current_thread")]
//! # async fn main() -> leaselock::Result<()> {
//! # let store = leaselock::open("memory:///").await?;
//! let objects = store.objects(); // or store.objects_on(another_object_store)
//! let guard = store.lock("tables/events").acquire().await?;
//!
//! let fence = guard.fence(&objects);
//! fence.put_new("tables/events/part-1.csv", "1,2\n").await?; // never overwrites
//! let mut manifest = fence.claim("tables/events/manifest").await?; // locks out all earlier holders
//! let mut list = manifest.bytes().map(|old| old.to_vec()).unwrap_or_default();
//! list.extend(b"part-1.csv\n");
//! manifest.put(list).await?; // fails if a later holder has claimed the manifest
//! guard.release().await?;
//!
//! let read = objects.read("tables/events/manifest").await?.expect("was written");
//! assert_eq!(read.bytes(), &b"part-1.csv\n"[..]);
//! # Ok(())
//! # }
//! ```

mod fence;
mod objects;

pub use crate::fencing::fence::{Claimed, Fence};
pub use crate::fencing::objects::{Object, Objects};

use object_store::path::Path;

use crate::protocol::fencing::fenced_by;
use crate::storage::objects::FencedObject;
use crate::types::error::{Error, ErrorKind};
use crate::types::token::FencingToken;

/// The object has a larger token than `ours`.
fn fenced(path: &Path, ours: FencingToken, by_token: FencingToken) -> Error {
    metrics::counter!("leaselock_fenced_total").increment(1);
    let message = format!("{path} was claimed by token {by_token}; {ours} is too old");
    Error::new(ErrorKind::Fenced { by_token }, message)
}

/// The store refused a write of the holder of `ours`, and has `found` instead.
fn refused(path: &Path, ours: FencingToken, found: Option<&FencedObject>) -> Error {
    let Some(object) = found else {
        return conflict(format!("{path} was deleted after it was claimed"));
    };
    match fenced_by(object.stamp.as_ref(), ours) {
        Some(by) => fenced(path, ours, by),
        None => conflict(format!("a writer without a fence changed {path}")),
    }
}

fn conflict(message: String) -> Error {
    Error::new(ErrorKind::Conflict, message)
}
