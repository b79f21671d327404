//! A part of one store, for the locks of one test.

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

/// A new prefix on a backend. Every [`open`](Self::open) acts like another process.
#[derive(Debug)]
pub struct TestStore {
    backend: Backend,
    url: Option<TestUrl>,
    memory: Arc<InMemory>,
}

impl TestStore {
    /// A new prefix on this backend.
    ///
    /// # Panics
    /// When its emulator does not run.
    #[track_caller]
    pub fn on(backend: Backend) -> Self {
        let url = if backend == Backend::Memory { None } else { Some(backend.fresh_url()) };
        Self { backend, url, memory: Arc::new(InMemory::new()) }
    }

    /// Gives an emulator the profile of its cloud: see [`TestUrl::like_its_cloud`].
    #[must_use]
    pub fn like_its_cloud(self) -> Self {
        Self { url: self.url.map(TestUrl::like_its_cloud), ..self }
    }

    /// The backend of the prefix.
    pub fn backend(&self) -> Backend {
        self.backend
    }

    /// The URL. A store in memory has none.
    pub fn url(&self) -> Option<&TestUrl> {
        self.url.as_ref()
    }

    /// [`EXPIRING_TTL`], or more for a server. That TTL leaves a request a third of a second, which
    /// is too little for a real bucket, and for an emulator on a busy host.
    pub fn expiring_ttl(&self) -> Duration {
        if self.is_server() { SHORT_TTL } else { EXPIRING_TTL }
    }

    /// [`FAST_RENEWAL`], or more for a server. Whoever breaks a lease has to read and write between
    /// two renewals, although requests may be slow, and the store may limit the rate of writes.
    pub fn fast_renewal(&self) -> Duration {
        if self.is_server() { STALL.max(3 * self.write_interval()) } else { FAST_RENEWAL }
    }

    fn is_server(&self) -> bool {
        !matches!(self.backend, Backend::Memory | Backend::File)
    }

    /// The time between two writes of one object that the store sustains. For a real bucket, we
    /// expect the worst.
    pub fn write_interval(&self) -> Duration {
        let is_imitation = self.url.as_ref().is_some_and(|url| url.cloud_proxy().is_some());
        match self.backend.cloud() {
            Some(cloud) if is_imitation => cloud.profile().limits.write_interval,
            _ if self.backend == Backend::Bucket => Duration::from_secs(1),
            _ => Duration::ZERO,
        }
    }

    /// Writes an object below the prefix, without the library's client.
    ///
    /// # Panics
    /// When it cannot be written.
    pub async fn put(&self, key: &str, body: &[u8]) {
        let (objects, path) = self.objects(key);
        let put = || objects.put(&path, body.to_vec().into());
        self.with_retries(put).await.expect("the test's object is written");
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

    /// Deletes an object below the prefix, without the library's client.
    ///
    /// # Panics
    /// When it cannot be deleted.
    pub async fn delete(&self, key: &str) {
        let (objects, path) = self.objects(key);
        self.with_retries(|| objects.delete(&path)).await.expect("the test's object is deleted");
    }

    /// Repeats a write that a cloud has refused, which it may do right after another write.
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

    /// Whether an update of a missing object creates it, as in MinIO before the release of 2025-09-07.
    ///
    /// # Panics
    /// When the new object cannot be deleted.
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
        if self.backend == Backend::Bucket {
            // Only the library knows all the logins that a user may have.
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

    /// A builder for a new handle that shares no records or tickets with earlier handles.
    pub fn builder(&self) -> StoreBuilder {
        match &self.url {
            // Each test has a new prefix, whose check would cost hundreds of requests.
            Some(url) => Store::builder(url.as_str()).check_preconditions(false),
            None => Store::from_object_store(Arc::clone(&self.memory) as _),
        }
    }

    /// A new handle that shares no records or tickets with earlier handles.
    ///
    /// # Panics
    /// When it cannot be opened.
    pub async fn open(&self) -> Store {
        self.builder().open().await.expect("the test's store opens")
    }

    /// Like [`open`](Self::open), but the handle's clock stands still. So it waits for every answer,
    /// however late, but it never polls, renews or backs off.
    ///
    /// # Panics
    /// When it cannot be opened.
    pub async fn open_without_timers(&self) -> Store {
        let builder = self.builder().clock(Arc::new(ManualClock::new()));
        builder.check_preconditions(false).open().await.expect("the test's store opens")
    }
}

/// Installs a provider of cryptography for this process. A client of `object_store` needs it unless the
/// library builds that client.
pub fn install_crypto_provider() {
    // It fails when the process has a provider already, which is fine.
    let _ = crypto_provider().install_default();
}

/// The configuration of a TLS server, which still lacks its certificate.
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

/// Makes a test of each async function on every store, in a module named after the store. Those on emulators are
/// ignored unless they are asked for. Windows has no directory store.
///
/// With `as_in_clouds:` before the functions, each emulator has the profile of its cloud, and there is also a
/// module `bucket` for a real one. Its tests may cost money, so only `./test bucket` runs them.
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

/// Like `on_every_store`, for the stores behind HTTP. The expression converts the `TestStore` to the argument
/// of the functions.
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

/// Makes the module of one store, for the macros above.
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
