//! A part of one store, for the locks of one test.

use std::sync::Arc;

#[cfg(unix)]
use leaselock::directory::DirectoryStore;
use leaselock::{Store, StoreBuilder};
use object_store::memory::InMemory;
use object_store::path::Path;
use object_store::{ObjectStore, ObjectStoreExt, PutMode, PutPayload, UpdateVersion};

use crate::emulators::{Backend, TestUrl};

/// A new prefix on a backend. Every [`open`](Self::open) acts like another process.
#[derive(Debug)]
pub struct TestStore {
    backend: Backend,
    url: Option<TestUrl>,
    memory: Arc<InMemory>,
}

impl TestStore {
    /// A new prefix on this backend. `None` when its emulator does not run.
    ///
    /// # Panics
    /// When `CI=true` and the emulator does not run.
    pub fn on(backend: Backend) -> Option<Self> {
        let memory = Arc::new(InMemory::new());
        if backend == Backend::Memory {
            return Some(Self { backend, url: None, memory });
        }
        let url = backend.fresh_url()?;
        Some(Self { backend, url: Some(url), memory })
    }

    /// The backend of the prefix.
    pub fn backend(&self) -> Backend {
        self.backend
    }

    /// The URL. A store in memory has none.
    pub fn url(&self) -> Option<&TestUrl> {
        self.url.as_ref()
    }

    /// Writes an object below the prefix, without the library's client.
    ///
    /// # Panics
    /// When it cannot be written.
    pub async fn put(&self, key: &str, body: &[u8]) {
        let (objects, path) = self.objects(key);
        objects.put(&path, body.to_vec().into()).await.expect("the test's object is written");
    }

    /// Reads an object below the prefix, without the library's client.
    ///
    /// # Panics
    /// When it cannot be read.
    pub async fn get(&self, key: &str) -> Vec<u8> {
        let (objects, path) = self.objects(key);
        let object = objects.get(&path).await.expect("the test's object is there");
        object.bytes().await.expect("the test's object is read").to_vec()
    }

    /// Copies an object below the prefix to the same path in the bucket of `other`, as a copy of the bucket would.
    ///
    /// # Panics
    /// When it cannot be read or written.
    pub async fn copy_to(&self, other: &Self, key: &str) {
        let (objects, path) = (other.object_store(), self.path(key));
        objects.put(&path, self.get(key).await.into()).await.expect("the copy is written");
    }

    /// Deletes an object below the prefix, without the library's client.
    ///
    /// # Panics
    /// When it cannot be deleted.
    pub async fn delete(&self, key: &str) {
        let (objects, path) = self.objects(key);
        objects.delete(&path).await.expect("the test's object is deleted");
    }

    /// Whether an update of a missing object creates it, as in MinIO before the release of 2025-09-07.
    ///
    /// # Panics
    /// When the new object cannot be deleted.
    pub async fn recreates(&self) -> bool {
        let (objects, path) = self.objects("missing");
        let version = UpdateVersion { e_tag: Some("\"0\"".to_owned()), version: None };
        let update = PutMode::Update(version).into();
        let is_new = self.backend == Backend::Minio
            && objects.put_opts(&path, PutPayload::new(), update).await.is_ok();
        if is_new {
            objects.delete(&path).await.expect("the test's object is deleted");
        }
        is_new
    }

    /// The path of `key` from the root of the store.
    pub fn path(&self, key: &str) -> Path {
        self.objects(key).1
    }

    /// A client of the store that is not the library's.
    pub fn object_store(&self) -> Arc<dyn ObjectStore> {
        self.objects("").0
    }

    /// A client of the store, and the path of `key` from the root of the store.
    fn objects(&self, key: &str) -> (Arc<dyn ObjectStore>, Path) {
        let Some(url) = &self.url else {
            return (Arc::clone(&self.memory) as _, Path::from(key));
        };
        let url = url::Url::parse(url.as_str()).expect("the test's URL is one");
        #[cfg(unix)]
        if url.scheme() == "file" {
            let root = url.to_file_path().expect("a directory");
            return (Arc::new(DirectoryStore::open(root).expect("opens")), Path::from(key));
        }
        install_crypto_provider();
        let options: Vec<_> = url.query_pairs().into_owned().collect();
        let mut bare = url.clone();
        bare.set_query(None);
        let (objects, prefix) =
            object_store::parse_url_opts(&bare, options).expect("object_store opens it");
        (objects.into(), prefix.parts().chain(Path::from(key).parts()).collect())
    }

    /// A builder for a new handle that shares no records or sessions with earlier handles.
    pub fn builder(&self) -> StoreBuilder {
        match &self.url {
            // Each test has a new prefix, whose check would cost hundreds of requests.
            Some(url) => Store::builder(url.as_str()).check_preconditions(false),
            None => Store::from_object_store(Arc::clone(&self.memory) as _),
        }
    }

    /// A new handle that shares no records or sessions with earlier handles.
    ///
    /// # Panics
    /// When it cannot be opened.
    pub async fn open(&self) -> Store {
        self.builder().open().await.expect("the test's store opens")
    }
}

/// Installs a provider of cryptography for this process. A client of `object_store` needs it unless the
/// library builds that client.
pub fn install_crypto_provider() {
    // It fails when the process has a provider already, which is fine.
    let _ = rustls::crypto::ring::default_provider().install_default();
}

/// Makes a test of each async function on every store, in a module named after the store. Windows has no
/// directory store.
#[macro_export]
macro_rules! on_every_store {
    ($($body:ident),* $(,)?) => {
        $crate::on_every_store!(@ memory Memory test_store test_store; $($body)*);
        #[cfg(unix)]
        $crate::on_every_store!(@ file File test_store test_store; $($body)*);
        $crate::on_every_http_store!(test_store => test_store; $($body),*);
    };
    (@ $module:ident $backend:ident $test_store:ident $argument:expr; $($body:ident)*) => {
        mod $module {
            use super::*;
            $(
                #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
                async fn $body() {
                    let backend = $crate::emulators::Backend::$backend;
                    if let Some($test_store) = $crate::test_store::TestStore::on(backend) {
                        super::$body($argument).await;
                    }
                }
            )*
        }
    };
}

/// Like `on_every_store`, for the stores behind HTTP. The expression converts the `TestStore` to the argument
/// of the functions.
#[macro_export]
macro_rules! on_every_http_store {
    ($test_store:ident => $argument:expr; $($body:ident),* $(,)?) => {
        $crate::on_every_store!(@ ministack Ministack $test_store $argument; $($body)*);
        $crate::on_every_store!(@ minio Minio $test_store $argument; $($body)*);
        $crate::on_every_store!(@ azurite Azurite $test_store $argument; $($body)*);
        $crate::on_every_store!(@ gcs Gcs $test_store $argument; $($body)*);
    };
}
