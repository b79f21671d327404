//! Gives each test its own part of a store to keep its locks in.

use std::sync::Arc;
use std::time::Duration;

use leaselock::{Store, StoreBuilder};
#[cfg(unix)]
use leaselock_directory::DirectoryStore;
use object_store::memory::InMemory;
use object_store::path::Path;
use object_store::{ObjectStore, ObjectStoreExt, PutMode, PutPayload, UpdateVersion};
use rustls::crypto::CryptoProvider;
use rustls::server::WantsServerCert;
use rustls::{ConfigBuilder, ServerConfig};

use crate::clock::ManualClock;
use crate::emulators::{Backend, TestUrl};
use crate::timing::{EXPIRING_TTL, FAST_RENEWAL, SHORT_TTL, STALL};

/// A fresh prefix on a backend. Each handle from [`open`](Self::open) acts like a separate process.
#[derive(Debug)]
pub struct TestStore {
    backend: Backend,
    url: Option<TestUrl>,
    memory: Arc<InMemory>,
}

impl TestStore {
    /// Creates a fresh prefix on `backend`.
    ///
    /// # Panics
    /// Panics if the environment variable with the backend's URL isn't set.
    #[track_caller]
    pub fn on(backend: Backend) -> Self {
        let url = if backend == Backend::Memory { None } else { Some(backend.fresh_url()) };
        Self { backend, url, memory: Arc::new(InMemory::new()) }
    }

    /// Makes an emulator imitate its cloud. See [`TestUrl::like_its_cloud`].
    #[must_use]
    pub fn like_its_cloud(self) -> Self {
        Self { url: self.url.map(TestUrl::like_its_cloud), ..self }
    }

    /// Returns the backend that the prefix is on.
    pub fn backend(&self) -> Backend {
        self.backend
    }

    /// Returns the URL, or `None` for an in-memory store.
    pub fn url(&self) -> Option<&TestUrl> {
        self.url.as_ref()
    }

    /// Returns [`EXPIRING_TTL`], or a longer TTL if the store is a server.
    ///
    /// `EXPIRING_TTL` gives each request only a third of a second, which isn't enough for a real
    /// bucket, or for an emulator on a busy host.
    pub fn expiring_ttl(&self) -> Duration {
        if self.is_server() { SHORT_TTL } else { EXPIRING_TTL }
    }

    /// Returns [`FAST_RENEWAL`], or a longer interval if the store is a server.
    ///
    /// Breaking a lease takes a read and a write between two renewals. Both must fit even if
    /// requests are slow, or the store rate-limits writes.
    pub fn fast_renewal(&self) -> Duration {
        if self.is_server() { STALL.max(3 * self.write_interval()) } else { FAST_RENEWAL }
    }

    fn is_server(&self) -> bool {
        !matches!(self.backend, Backend::Memory | Backend::File)
    }

    /// Returns the interval between writes to one object that the store can sustain. For a real
    /// bucket, we assume the worst.
    pub fn write_interval(&self) -> Duration {
        let is_imitation = self.url.as_ref().is_some_and(|url| url.cloud_proxy().is_some());
        match self.backend.cloud() {
            Some(cloud) if is_imitation => cloud.profile().limits.write_interval,
            _ if self.backend == Backend::Bucket => Duration::from_secs(1),
            _ => Duration::ZERO,
        }
    }

    /// Writes an object under the prefix, bypassing the library's client.
    ///
    /// # Panics
    /// Panics if the write fails.
    pub async fn put(&self, key: &str, body: &[u8]) {
        let (objects, path) = self.objects(key);
        let put = || objects.put(&path, body.to_vec().into());
        self.with_retries(put).await.expect("the test's object is written");
    }

    /// Reads an object under the prefix, bypassing the library's client.
    ///
    /// # Panics
    /// Panics if the read fails.
    pub async fn get(&self, key: &str) -> Vec<u8> {
        let (objects, path) = self.objects(key);
        let object = objects.get(&path).await.expect("the test's object is there");
        object.bytes().await.expect("the test's object is read").to_vec()
    }

    /// Deletes an object under the prefix, bypassing the library's client.
    ///
    /// # Panics
    /// Panics if the delete fails.
    pub async fn delete(&self, key: &str) {
        let (objects, path) = self.objects(key);
        self.with_retries(|| objects.delete(&path)).await.expect("the test's object is deleted");
    }

    /// Retries a refused write. A cloud may throttle a write that closely follows another.
    #[allow(clippy::disallowed_methods, reason = "a bucket throttles in real time")]
    async fn with_retries<T, F>(&self, write: impl Fn() -> F) -> object_store::Result<T>
    where
        F: Future<Output = object_store::Result<T>>,
    {
        let retries = if self.write_interval().is_zero() { 0 } else { 10 };
        for _ in 0..retries {
            if let Ok(written) = write().await {
                return Ok(written);
            }
            tokio::time::sleep(Duration::from_millis(1_100)).await;
        }
        write().await
    }

    /// Returns whether updating a missing object creates it, as in MinIO before its 2025-09-07
    /// release.
    ///
    /// # Panics
    /// Panics if the object that this creates can't be deleted.
    pub async fn recreates(&self) -> bool {
        let (objects, path) = self.objects("missing");
        let version = UpdateVersion { e_tag: Some("\"0\"".to_owned()), version: None };
        let update = PutMode::Update(version).into();
        let is_new = matches!(self.backend, Backend::Minio | Backend::Bucket)
            && objects.put_opts(&path, PutPayload::new(), update).await.is_ok();
        if is_new {
            self.delete("missing").await;
        }
        is_new
    }

    /// Returns the path of `key` relative to the store's root.
    pub fn path(&self, key: &str) -> Path {
        self.objects(key).1
    }

    /// Returns a client for the store that is separate from the library's.
    pub fn object_store(&self) -> Arc<dyn ObjectStore> {
        self.objects("").0
    }

    /// Returns a client for the store, and the path of `key` relative to the store's root.
    fn objects(&self, key: &str) -> (Arc<dyn ObjectStore>, Path) {
        let Some(url) = &self.url else {
            return (Arc::clone(&self.memory) as _, Path::from(key));
        };
        if self.backend == Backend::Bucket {
            // Only the library supports every kind of credentials that a user might have.
            let (objects, prefix) = leaselock::internals::raw_client(url.as_str()).expect("opens");
            return (objects, prefix.parts().chain(Path::from(key).parts()).collect());
        }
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

    /// Returns a builder for a new handle, which shares no in-process state for records or tickets
    /// with earlier handles.
    pub fn builder(&self) -> StoreBuilder {
        match &self.url {
            // Skip the store check. Each test has a new prefix, and checking it would cost hundreds
            // of requests.
            Some(url) => Store::builder(url.as_str()).check_preconditions(false),
            None => Store::from_object_store(Arc::clone(&self.memory) as _),
        }
    }

    /// Opens a new handle, which shares no in-process state for records or tickets with earlier
    /// handles.
    ///
    /// # Panics
    /// Panics if the store can't be opened.
    pub async fn open(&self) -> Store {
        self.builder().open().await.expect("the test's store opens")
    }

    /// Like [`open`](Self::open), but the handle's clock is stopped. The handle waits indefinitely
    /// for every response, and never polls, renews or backs off.
    ///
    /// # Panics
    /// Panics if the store can't be opened.
    pub async fn open_without_timers(&self) -> Store {
        let builder = self.builder().clock(Arc::new(ManualClock::new()));
        builder.check_preconditions(false).open().await.expect("the test's store opens")
    }
}

/// Installs a process-wide crypto provider. `object_store` clients need one, unless the library
/// builds them.
pub fn install_crypto_provider() {
    // This fails if the process already has a provider, which is fine.
    let _ = crypto_provider().install_default();
}

/// Returns a TLS server config builder that still needs a certificate.
pub(crate) fn tls_server() -> ConfigBuilder<ServerConfig, WantsServerCert> {
    ServerConfig::builder_with_provider(Arc::new(crypto_provider()))
        .with_safe_default_protocol_versions()
        .expect("ring supports them")
        .with_no_client_auth()
}

#[allow(deprecated, reason = "tests need no post-quantum algorithms, and ring builds faster")]
fn crypto_provider() -> CryptoProvider {
    rustls::crypto::ring::default_provider()
}

/// Generates a test for each async function on every store, in a module named after the store.
///
/// Tests on emulators are ignored by default. There is no directory store on Windows.
///
/// With `as_in_clouds:` before the functions, each emulator imitates its cloud, and there is also a
/// `bucket` module for a real bucket. That module's tests may cost money, so only `./test bucket`
/// runs them.
#[macro_export]
macro_rules! on_every_store {
    (as_in_clouds: $($body:ident),* $(,)?) => {
        $crate::on_store!(memory Memory, test_store => test_store; $($body)*);
        #[cfg(unix)]
        $crate::on_store!(file File, test_store => test_store; $($body)*);
        $crate::on_every_http_store!(test_store => test_store.like_its_cloud(); $($body),*);
        $crate::on_store!(bucket Bucket, test_store => test_store;
            $(#[ignore = "needs the bucket of ./test bucket"] $body)*);
    };
    ($($body:ident),* $(,)?) => {
        $crate::on_store!(memory Memory, test_store => test_store; $($body)*);
        #[cfg(unix)]
        $crate::on_store!(file File, test_store => test_store; $($body)*);
        $crate::on_every_http_store!(test_store => test_store; $($body),*);
    };
}

/// Like `on_every_store`, but only for the HTTP stores. The expression converts the `TestStore`
/// into the functions' argument.
#[macro_export]
macro_rules! on_every_http_store {
    ($test_store:ident => $argument:expr; $($body:ident),* $(,)?) => {
        $crate::on_store!(ministack Ministack, $test_store => $argument;
            $(#[ignore = "needs an emulator"] $body)*);
        $crate::on_store!(minio Minio, $test_store => $argument;
            $(#[ignore = "needs an emulator"] $body)*);
        $crate::on_store!(azurite Azurite, $test_store => $argument;
            $(#[ignore = "needs an emulator"] $body)*);
        $crate::on_store!(gcs Gcs, $test_store => $argument;
            $(#[ignore = "needs an emulator"] $body)*);
    };
}

/// Generates the module for one store. Used by the macros above.
#[doc(hidden)]
#[macro_export]
macro_rules! on_store {
    (
        $module:ident $backend:ident, $test_store:ident => $argument:expr;
        $($(#[$attribute:meta])* $body:ident)*
    ) => {
        mod $module {
            use super::*;
            $(
                #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
                $(#[$attribute])*
                async fn $body() {
                    let backend = $crate::emulators::Backend::$backend;
                    let $test_store = $crate::test_store::TestStore::on(backend);
                    super::$body($argument).await;
                }
            )*
        }
    };
}
