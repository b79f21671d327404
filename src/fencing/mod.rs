//! Fencing, which makes the store refuse late writes from a lock's former holders.
//!
//! A lease can't stop a process that freezes between checking its guard and writing. A *fence* can.
//! Each holder first marks the object with its fencing token by compare-and-swap, and then writes
//! conditionally on the resulting version. A late write from an earlier holder fails, because it
//! expects a version that no longer exists.
//!
//! On S3, an object that is modified through a fence
//! [must be JSON](Objects#additions-to-your-objects).
//!
//! ```
//! # #[tokio::main(flavor = "current_thread")]
//! # async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! # let store = leaselock::open("memory:///").await?;
//! let objects = store.objects(); // or store.objects_on(another_object_store)
//! let guard = store.lock("tables/events").acquire().await?;
//!
//! let fence = guard.fence(&objects);
//! fence.put_new("tables/events/part-1.csv", "1,2\n").await?; // never overwrites
//! let mut manifest = fence.claim("tables/events/manifest.json").await?; // locks out earlier holders
//! let mut files: Vec<String> = match manifest.bytes() {
//!     Some(json) => serde_json::from_slice(json)?,
//!     None => Vec::new(),
//! };
//! files.push("part-1.csv".to_owned());
//! manifest.put(serde_json::to_vec(&files)?).await?; // fails if a later holder has claimed it
//! guard.release().await?;
//!
//! let read = objects.read("tables/events/manifest.json").await?.expect("was written");
//! assert_eq!(read.bytes(), r#"["part-1.csv"]"#);
//! # Ok(())
//! # }
//! ```
//!
//! # A table with a manifest
//!
//! If you use your own table format, a fence also stops a frozen job. This writer loads each day
//! once:
//!
//! ```
//! # use std::collections::BTreeMap;
//! # use std::io;
//! # use leaselock::{LockGuard, Store};
//! async fn load_day(store: &Store, day: &str, rows: Vec<u8>) -> io::Result<()> {
//!     let commit = async |guard: &LockGuard| {
//!         let fence = guard.fence(&store.objects());
//!         // From here on, an earlier holder can no longer write the manifest.
//!         let mut manifest = fence.claim("orders/manifest.json").await?;
//!         let mut files: BTreeMap<String, String> = match manifest.bytes() {
//!             Some(json) => serde_json::from_slice(json)?,
//!             None => BTreeMap::new(),
//!         };
//!
//!         let file = format!("orders/{day}-{}.csv", guard.token());
//!         fence.put_new(file.as_str(), rows).await?;
//!         // A repetition replaces the day's file, so it doubles no row.
//!         files.insert(day.to_owned(), file);
//!         manifest.put(serde_json::to_vec(&files)?).await?;
//!         io::Result::Ok(())
//!     };
//!
//!     let table = store.rwlock("orders").writer();
//!     store.once(format!("loads/{day}")).run(async |_| table.with(commit).await).await?;
//!     Ok(())
//! }
//! ```

mod attributes;
mod errors;
mod fence;
mod inheritance;
mod objects;
mod requests;

pub use crate::fencing::attributes::attributes;
pub use crate::fencing::fence::{Claimed, Fence};
pub use crate::fencing::objects::{Object, Objects};
