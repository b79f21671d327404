//! Direct access to individual objects in a directory store, bypassing leaselock's lock API.

use std::path::Path;

use futures::executor::block_on;
use leaselock_directory::DirectoryStore;
use object_store::ObjectStoreExt;
use object_store::path::Path as Key;

/// A handle to the object at one key. The object doesn't have to exist.
#[derive(Debug)]
pub struct DirectoryObject {
    store: DirectoryStore,
    key: Key,
}

impl DirectoryObject {
    /// Returns a handle to the object at `key` in the store at `root`.
    ///
    /// # Panics
    /// Panics if `root` can't be opened.
    pub fn at(root: &Path, key: &str) -> Self {
        Self { store: DirectoryStore::open(root).expect("is a store"), key: Key::from(key) }
    }

    /// Returns the object's contents.
    ///
    /// # Panics
    /// Panics if the object doesn't exist or isn't UTF-8.
    pub fn text(&self) -> String {
        let body = async { self.store.get(&self.key).await?.bytes().await };
        let body = block_on(body).unwrap_or_else(|error| panic!("{error}"));
        String::from_utf8(body.to_vec()).expect("is text")
    }

    /// Whether the object exists.
    pub fn exists(&self) -> bool {
        block_on(self.store.head(&self.key)).is_ok()
    }

    /// Creates or replaces the object.
    ///
    /// # Panics
    /// Panics if the directory isn't writable.
    pub fn write(&self, text: impl Into<String>) {
        block_on(self.store.put(&self.key, text.into().into())).expect("is written");
    }

    /// Deletes the object.
    ///
    /// # Panics
    /// Panics if the object doesn't exist.
    pub fn remove(&self) {
        block_on(self.store.delete(&self.key)).expect("is deleted");
    }
}
