//! Works out which records an argument of `forget` refers to.

use std::future::ready;

use futures::TryStreamExt;
use leaselock::Store;
use leaselock::each::Part;
use leaselock::inspect::{Kind, LockInfo, LockState};
use leaselock::text::operand;

use crate::commands::batches::{self, Named};
use crate::output::exit::{self, CliError};

pub(super) enum Name {
    /// One key. Its record may not exist.
    Key(Box<LockInfo>),
    /// The keys directly under a batch's prefix.
    Batch(String),
    /// The keys at any depth under this prefix, which ends in a slash.
    Folder(String),
}

impl Name {
    pub(super) async fn resolve(store: &Store, name: &str, force: bool) -> Result<Self, CliError> {
        // The library would reject this too, but only after we had prompted the user.
        if let Some((prefix, Part::Batch)) = Part::of(name) {
            let folder = operand(&format!("{prefix}/"));
            let message = format!("{prefix} is a batch, and its own record cannot be forgotten");
            return Err(CliError::new(exit::REFUSED, message)
                .hint(format!("to run its items again, run `leaselock forget {folder}`")));
        }

        match batches::resolve(store, name).await {
            Ok(Named::Record(info)) => {
                // A plain lock has only its kept output to forget, and that takes `--force`.
                // Otherwise the user means the batch with the same name.
                let is_lock = info.kind.is_some_and(|kind| kind != Kind::Once);
                let has_output = force && info.last_failure().is_some();
                if is_lock && !has_output && batches::is_batch(store, &info.name).await {
                    return Ok(Self::Batch(info.name));
                }
                Ok(Self::Key(info))
            }
            Ok(Named::Batch(_)) if name.ends_with('/') => Ok(Self::Folder(name.to_owned())),
            Ok(Named::Batch(prefix)) => Ok(Self::Batch(prefix)),
            Err(error) if batches::is_folder(store, name, &error).await => {
                Ok(Self::Folder(name.to_owned()))
            }
            Err(error) => Err(error),
        }
    }

    /// Whether `key` belongs to this batch or folder.
    pub(super) fn contains(&self, key: &str) -> bool {
        match self {
            Self::Key(_) => false,
            Self::Batch(prefix) => key.rsplit_once('/').is_some_and(|(parent, _)| parent == prefix),
            Self::Folder(folder) => key.starts_with(folder),
        }
    }

    /// Returns the names of the matching records, including internal ones.
    pub(super) async fn list(&self, store: &Store) -> leaselock::Result<Vec<String>> {
        let listing = match self {
            Self::Key(info) if info.state == LockState::Absent => return Ok(Vec::new()),
            Self::Key(info) => return Ok(vec![info.name.clone()]),
            Self::Batch(prefix) => store.listing(format!("{prefix}/")),
            Self::Folder(folder) => store.listing(folder),
        };
        let names = listing.names().map_ok(|listed| listed.name);
        names.try_filter(|name| ready(self.contains(name))).try_collect().await
    }
}
