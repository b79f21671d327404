//! Opens a [`Store`], from a URL or from the user's own client.

use std::ffi::OsString;
use std::sync::Arc;
use std::time::Duration;
use std::{fmt, thread};

use futures::future::{BoxFuture, FutureExt};
#[cfg(feature = "__http")]
use leaselock_io::config::credentials::{Callback, CallbackError, Credentials, RefreshReason};
use leaselock_io::config::options::Endpoint;
use leaselock_io::runtime::clock::{Clock, timeout};
use leaselock_io::runtime::tasks::{TaskRuntime, Tasks};
use leaselock_io::runtime::variables::Variables;
use leaselock_io::secrets;
use object_store::ObjectStore;
use proto::types::error::{Error, ErrorKind, Result};
#[cfg(feature = "__internals")]
use proto::types::rng::SeededRandomness;
use tokio::sync::oneshot;

use crate::driver::client::Client;
use crate::storage::RecordStore;
use crate::storage::open::{self, OpenOptions};
use crate::store::Store;

/// The timeout for the file system calls that opening a store makes.
const OPEN_TIMEOUT: Duration = Duration::from_secs(10);

/// Opens the store at `url`.
///
/// The URL is `s3://bucket/prefix`, `gs://bucket/prefix`, `az://container/prefix`,
/// `file:///directory`, or `memory:///` for tests. Other forms that `object_store` accepts also
/// work, and you can append `object_store` options as `?key=value`. Directories aren't supported on
/// Windows.
///
/// Credentials come from the usual environment variables, from `AWS_PROFILE` and `~/.aws`, or from
/// the host's IAM role. For a cloud store, no request is sent until a lock is first used.
///
/// # Errors
/// Fails if the URL or an option is invalid, or if the directory can't be used.
///
/// # Cancel safety
/// Cancel safe.
pub async fn open(url: impl AsRef<str>) -> Result<Store> {
    Store::builder(url).open().await
}

/// Options for opening a [`Store`].
#[must_use = "`open` opens the store"]
pub struct StoreBuilder {
    location: StoreLocation,
    options: OpenOptions,
    /// `None` means the process's environment at the time the store is opened.
    variables: Option<Variables>,
    /// Whether the user has replaced the system's clocks.
    has_custom_clock: bool,
    allows_late_renewals: bool,
    runtime: TaskRuntime,
}

impl fmt::Debug for StoreBuilder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("StoreBuilder")
            .field("store", &self.location.without_secrets())
            .finish_non_exhaustive()
    }
}

/// Where the records are kept.
enum StoreLocation {
    Url(String),
    /// An `ObjectStore` supplied by the user.
    Objects(Arc<dyn ObjectStore>),
}

impl StoreLocation {
    /// Returns the location in a form that is safe to log. A URL's options may contain credentials.
    fn without_secrets(&self) -> String {
        match self {
            Self::Url(url) => secrets::shown_location(url),
            Self::Objects(objects) => objects.to_string(),
        }
    }
}

impl Store {
    /// Returns a builder for the store at `url`. See [`open`](fn@open) for the URL formats.
    pub fn builder(url: impl AsRef<str>) -> StoreBuilder {
        StoreBuilder::new(StoreLocation::Url(url.as_ref().to_owned()))
    }

    /// Returns a builder for a store that uses your own [`ObjectStore`] client.
    ///
    /// [Opening a store by URL](fn@open) is cheaper. With your own client, each process runs a
    /// [store check](StoreBuilder::check_preconditions) of about 15 requests. On a new prefix, and
    /// again once a month, the check takes 700 requests. Every process pays that cost if it starts
    /// before one of them has passed the check.
    ///
    /// The client must come from `object_store` 0.14. If another crate, such as a table format,
    /// uses an older version, its clients and paths are incompatible, so open the store by URL. In
    /// tests, open `file://` or `memory:///` instead of `LocalFileSystem`.
    ///
    /// Configure the client with only a few short retries, because the library does its own
    /// retrying. If the client's connections need a runtime, don't block that runtime for longer
    /// than a lease lasts.
    ///
    /// The store check refuses `object_store_opendal`, so programs that use OpenDAL should open a
    /// URL instead.
    ///
    /// The cloud clients of `object_store` use a batch request even to delete a single object. On
    /// S3 and GCS, you can turn this off with `with_disable_bulk_delete`. On Azure, prefer a URL: a
    /// batch request needs write permission on the container, and OneLake refuses it.
    ///
    /// With the `ring` feature, building your own cloud client panics if the process doesn't have a
    /// rustls crypto provider yet. Opening a cloud store by URL installs one. Otherwise, first call
    /// `let _ = rustls::crypto::ring::default_provider().install_default();`, which needs a
    /// dependency on rustls 0.23 with its `ring` feature. Put `#[allow(deprecated)]` on that
    /// statement, because rustls has warned since 0.23.48 that this provider has no post-quantum
    /// algorithms.
    pub fn from_object_store(objects: Arc<dyn ObjectStore>) -> StoreBuilder {
        StoreBuilder::new(StoreLocation::Objects(objects))
    }
}

impl StoreBuilder {
    fn new(location: StoreLocation) -> Self {
        Self {
            location,
            options: OpenOptions::default(),
            variables: None,
            has_custom_clock: false,
            allows_late_renewals: false,
            runtime: TaskRuntime::default(),
        }
    }

    /// Sets a store option by its `object_store` name, such as `aws_endpoint`.
    ///
    /// This takes precedence over the environment, but options in the URL take precedence over
    /// this.
    pub fn option(mut self, key: impl Into<String>, value: impl Into<String>) -> Self {
        self.options.store_options.insert(key.into(), value.into());
        self
    }

    /// Sets the maximum number of requests in flight to the store.
    ///
    /// Must be between 16 and 4,096, or [`open`](Self::open) fails. This is the same as setting the
    /// `max_requests` [option](Self::option).
    ///
    /// Each request needs a file descriptor, so the default is an eighth of the process's
    /// descriptor limit, capped at 256. That leaves enough descriptors for the three stores of a
    /// quorum. Raise it if one process takes hundreds of locks a second.
    ///
    /// [Your own client](Store::from_object_store) has no limit by default, and `memory:///`
    /// refuses this option.
    pub fn max_requests(self, limit: usize) -> Self {
        self.option("max_requests", limit.to_string())
    }

    /// Sets several [options](Self::option).
    pub fn options<K: Into<String>, V: Into<String>>(
        mut self,
        options: impl IntoIterator<Item = (K, V)>,
    ) -> Self {
        for (key, value) in options {
            self = self.option(key, value);
        }
        self
    }

    /// Makes the store use these environment variables instead of the process's.
    ///
    /// They replace the environment for every purpose: the endpoint, credentials, profiles, the
    /// home directory, proxies and the system's certificates. A credential helper such as a
    /// `credential_process` runs with exactly these variables, so include `PATH` if you use one.
    ///
    /// By default, the store copies the process's environment when it is opened.
    ///
    /// # Examples
    /// ```
    /// let builder = leaselock::Store::builder("s3://bucket/locks")
    ///     .environment([("AWS_PROFILE", "staging"), ("HOME", "/srv/tenant-7")]);
    /// ```
    pub fn environment<K: Into<OsString>, V: Into<OsString>>(
        mut self,
        variables: impl IntoIterator<Item = (K, V)>,
    ) -> Self {
        let variables = variables.into_iter().map(|(name, value)| (name.into(), value.into()));
        self.variables = Some(Variables::new(variables));
        self
    }

    /// Adds trusted root certificates, given as the contents of a PEM file.
    ///
    /// They are trusted in addition to the system's certificates and those from earlier calls. They
    /// apply to a cloud store, its proxy and its token services.
    ///
    /// Opening a cloud store fails with [`InvalidOptions`](ErrorKind::InvalidOptions) if `pem` has
    /// no valid certificate. Other stores ignore this setting.
    pub fn root_certificates(mut self, pem: impl Into<Vec<u8>>) -> Self {
        self.options.root_certificates.push(pem.into());
        self
    }

    fn variables(&self) -> Variables {
        self.variables.clone().unwrap_or_else(Variables::of_process)
    }

    /// Sets a prefix for all keys, which is appended to the prefix in the URL.
    pub fn prefix(mut self, prefix: impl Into<String>) -> Self {
        self.options.prefix = Some(prefix.into());
        self
    }

    /// Sets whether to check that the store honours conditional writes.
    ///
    /// On by default. The first lock on a new prefix waits for this *store check*, even beyond its
    /// own timeout. The check takes about 30 round trips and about 700 requests, or about 20
    /// requests on the official AWS, Google Cloud and Azure endpoints. If several processes start
    /// together, one runs the check and the others wait for its result. Local directories and
    /// in-memory stores need no check.
    ///
    /// A pass is saved in the *check cache*, an object under `.leaselock/`, so that all processes
    /// can skip the check. After 30 days, one process repeats it in the background, without
    /// delaying any lock. If the store fails then, further acquisitions return
    /// [`UnfitStore`](crate::ErrorKind::UnfitStore).
    ///
    /// Once any check has seen two writers win the same race, the store is refused until
    /// [`Store::diagnose_after_repair`] passes. With the check turned off, that refusal is ignored.
    ///
    /// # Your own client
    ///
    /// With [your own client](Store::from_object_store), the library can't see the endpoint or any
    /// wrappers. So each handle tests the client with about 15 requests, whereas a store opened by
    /// URL needs one read. Only the result of the races between writers is saved, in one object
    /// under `.leaselock/` per client name (its `Display` output). This has some drawbacks:
    ///
    /// - After 30 days, the next processes to start have to wait for the races again. If their
    ///   clocks are more than five minutes off, every process has to. To avoid the monthly wait,
    ///   call [`Store::diagnose`] on the client once a week, which renews the pass.
    /// - A saved pass also covers a different server or a new wrapper if the client's name is
    ///   unchanged, as happens inside a `PrefixStore`. After such a change, open a `Store` on that
    ///   client with the same prefix (or no prefix, for [`Store::objects_on`]) and call
    ///   [`Store::diagnose`]. If the diagnosis fails, it revokes the pass. `leaselock doctor`
    ///   doesn't.
    /// - The same goes for a gateway to the same bucket, a replica that preserves timestamps, a
    ///   copy made within five minutes of the pass, and a server replaced in place.
    /// - Once two writers have won the same race, all clients with that name run the races and log
    ///   a warning, until you delete the object named in the warning.
    pub fn check_preconditions(mut self, on: bool) -> Self {
        self.options.check = on;
        self
    }

    /// Disables hedging (duplicating slow requests), for tests that stall one request and observe
    /// what happens to it.
    #[cfg(feature = "__internals")]
    #[doc(hidden)]
    pub fn without_hedging(mut self) -> Self {
        self.options.hedges = false;
        self
    }

    /// Makes a custom `ObjectStore` use the check cache as a bucket does, for simulations with many
    /// processes.
    #[cfg(feature = "__internals")]
    #[doc(hidden)]
    pub fn simulate_bucket(mut self) -> Self {
        self.options.simulates_bucket = true;
        self
    }

    /// Treats a custom `ObjectStore` as a cloud store, whose responses carry dates. It must report
    /// each read and write, as the simulation's `SimulatedConnector` does.
    #[cfg(feature = "__internals")]
    #[doc(hidden)]
    pub fn simulate_cloud(mut self, has_digest_etags: bool) -> Self {
        self.options.simulate_cloud(has_digest_etags);
        self
    }

    /// Supplies a conditional delete for a custom `ObjectStore`, so that simulations can prune it.
    /// `delete` must pass the check at the start of each pruning run, which uses objects whose
    /// names start with `.leaselock/check-`.
    #[cfg(feature = "__internals")]
    #[doc(hidden)]
    pub fn conditional_delete(
        mut self,
        delete: Arc<dyn leaselock_io::backend::delete::ConditionalDelete>,
    ) -> Self {
        self.options.conditional_delete = Some(delete);
        self
    }

    /// Makes `callback` the only source of a cloud store's credentials.
    ///
    /// The region and endpoint still come from the environment. Requires a cloud feature, such as
    /// `aws`.
    ///
    /// The library caches the credentials, and refreshes them in the background before they
    /// [expire](Credentials::expires_at). It also calls `callback` when the store rejects them, at
    /// most once every 2 seconds.
    ///
    /// The callback runs on the thread that renews leases, so it must not block. It times out after
    /// 60 seconds. If it fails, the previous credentials stay in use. If there are none, requests
    /// fail with [`MissingCredentials`](ErrorKind::MissingCredentials).
    ///
    /// Stores can [share](Self::open) credentials only if you pass them clones of the same `Arc`.
    ///
    /// ```
    /// use std::sync::Arc;
    /// use std::time::SystemTime;
    ///
    /// use leaselock::Store;
    /// use leaselock::credentials::Credentials;
    ///
    /// # async fn ask_vault() -> std::io::Result<(String, SystemTime)> { Err(std::io::Error::other("sealed")) }
    /// let builder = Store::builder("gs://bucket/locks").credentials(Arc::new(|_reason| async {
    ///     let (token, end) = ask_vault().await?;
    ///     Ok(Credentials::bearer_token(token).expires_at(end))
    /// }));
    /// ```
    ///
    /// This example reuses the credentials, region and endpoint from the AWS SDK for Rust. It also
    /// needs the `aws-credential-types` crate. We don't compile it, to avoid building the SDK.
    ///
    /// ```ignore
    /// use aws_credential_types::provider::ProvideCredentials;
    /// use leaselock::{Store, credentials::Credentials};
    ///
    /// async fn open(url: &str, config: &aws_config::SdkConfig) -> leaselock::Result<Store> {
    ///     let provider = config.credentials_provider().expect("the SDK has credentials");
    ///     let mut builder = Store::builder(url).credentials(std::sync::Arc::new(move |_| {
    ///         let provider = provider.clone();
    ///         async move {
    ///             let got = provider.provide_credentials().await?;
    ///             let token = got.session_token().map(str::to_owned);
    ///             let keys =
    ///                 Credentials::aws_keys(got.access_key_id(), got.secret_access_key(), token);
    ///             Ok(match got.expiry() {
    ///                 Some(end) => keys.expires_at(end),
    ///                 None => keys,
    ///             })
    ///         }
    ///     }));
    ///     if let Some(region) = config.region() {
    ///         builder = builder.option("aws_region", region.to_string());
    ///     }
    ///     if let Some(endpoint) = config.endpoint_url() {
    ///         builder = builder.option("aws_endpoint_url", endpoint);
    ///     }
    ///     builder.open().await
    /// }
    /// ```
    #[cfg(feature = "__http")]
    pub fn credentials<F, A>(mut self, callback: Arc<F>) -> Self
    where
        F: Fn(RefreshReason) -> A + Send + Sync + ?Sized + 'static,
        A: Future<Output = Result<Credentials, CallbackError>> + Send + 'static,
    {
        self.options.credentials = Some(Callback::new(callback));
        self
    }

    /// Replaces the clocks, for tests and simulations.
    pub fn clock(mut self, clock: Arc<dyn Clock>) -> Self {
        self.options.clock = clock;
        self.has_custom_clock = true;
        self
    }

    /// Makes all randomness deterministic. Use this only in simulations: in production, nonces and
    /// ids must never repeat.
    #[cfg(feature = "__internals")]
    #[doc(hidden)]
    pub fn seed(mut self, seed: u64) -> Self {
        self.options.rng = Arc::new(SeededRandomness::new(seed));
        self
    }

    /// Sets whether to keep trying to renew a lease after its deadline, until the store responds or
    /// the guard ends.
    ///
    /// Off by default. Applies to every guard of this store, and to a quorum if all of its stores
    /// have it on.
    ///
    /// This is meant for a supervisor that can suspend its work externally, for example with
    /// `SIGSTOP`. The work can then keep its lock and its fencing token through a store outage or a
    /// host suspend. A late renewal succeeds only if there was no other holder in between.
    /// Otherwise the lease is lost as usual.
    ///
    /// **You must suspend the work by the [deadline](crate::LeaseStatus::boot_deadline) yourself**,
    /// because another process may take the lock from then on. The lease is then
    /// [overdue](crate::LeasePhase::Overdue): [`is_held`](crate::LockGuard::is_held) is false, and
    /// `run` and `release` fail, but **[`lost`](crate::LockGuard::lost) does not complete**. Resume
    /// the work only when the [watch](crate::LockGuard::watch) reports that the lease is held
    /// again. There is no timeout, so drop the guard when you have waited long enough.
    ///
    /// With more than four holders, a reader or a permit is renewed through its ticket in the
    /// lock's queue. Such a lease is still lost if the outage or suspend begins before the ticket's
    /// first renewal, which is usually a third of the TTL after the holder began to wait.
    pub fn late_renewals(mut self, on: bool) -> Self {
        self.allows_late_renewals = on;
        self
    }

    /// Sets where the library's tasks run.
    pub fn runtime(mut self, runtime: TaskRuntime) -> Self {
        self.runtime = runtime;
        self
    }

    /// Opens the store.
    ///
    /// For a cloud store, no request is sent until a lock is first used.
    ///
    /// Identical cloud stores in one process share their credentials and connections, even if one
    /// is dropped before the next is opened. Stores are identical if they have the same URL,
    /// options, environment variables, root certificates and credential provider, and no
    /// credentials file has changed in between. The process caches the last 16 stores, and keeps
    /// their credential providers alive.
    ///
    /// Locks and [shutdowns](Store::shutdown) are never shared. A store with
    /// [`TaskRuntime::Current`] or a custom [clock](Self::clock) shares nothing.
    ///
    /// # Errors
    /// - [`Unavailable`](crate::ErrorKind::Unavailable): the file system did not respond within
    ///   10 s.
    /// - Other kinds: the URL or an option is invalid, or the directory can't be used.
    ///
    /// # Cancel safety
    /// Cancel safe.
    pub async fn open(self) -> Result<Store> {
        self.boxed_build().await
    }

    fn boxed_build(self) -> BoxFuture<'static, Result<Store>> {
        self.build().boxed()
    }

    async fn build(mut self) -> Result<Store> {
        let tasks = Tasks::start(self.runtime)?;
        let variables = self.variables();
        self.options.variables = variables.clone();

        // Share only on the dedicated runtime. A connection is driven by the runtime that created
        // it, and the program's runtime may end or block while another store needs the connection.
        // A custom clock also rules out sharing, because a client keeps the clock that it was
        // created with.
        self.options.may_share_client =
            self.runtime == TaskRuntime::Dedicated && !self.has_custom_clock;

        let (store, url) = match self.location {
            StoreLocation::Url(url) => open_with_timeout(url, self.options).await?,
            StoreLocation::Objects(objects) => open::object_store(objects, self.options)?,
        };

        let client = Client::new(store, url, tasks, self.allows_late_renewals, &variables);
        Ok(Store::with_client(client))
    }
}

/// Used by the CLI and the language bindings.
#[doc(hidden)]
impl StoreBuilder {
    /// Whether this is a cloud store on a host without root certificates, such as a slim container.
    ///
    /// A program that bundles [its own certificates](Self::root_certificates) can call this first,
    /// to avoid loading them on hosts that don't need them. The result depends on the
    /// [environment](Self::environment). This blocks while it checks whether a few files exist, but
    /// doesn't read them.
    pub fn lacks_root_certificates(&self) -> bool {
        match &self.location {
            StoreLocation::Url(url) => open::lacks_root_certificates(url, &self.variables()),
            StoreLocation::Objects(_) => false,
        }
    }

    /// Returns the endpoint that a setting chooses for this store, without opening the store.
    /// Returns `None` if the URL or the provider decides. This blocks while it reads the provider's
    /// files.
    ///
    /// # Errors
    /// Fails if the settings are invalid or contradict each other.
    pub fn endpoint(mut self) -> Result<Option<Endpoint>> {
        self.options.variables = self.variables();
        match &self.location {
            StoreLocation::Url(url) => open::endpoint(url, self.options),
            StoreLocation::Objects(_) => Ok(None),
        }
    }
}

/// Opens the store at `url`. Also returns a form of the URL that is safe to print.
///
/// Opening reads directories and credential files, and their file system may hang (hazard H32). A
/// blocked system call can't be cancelled, and on the caller's thread it would block the executor
/// forever. So we make these calls on a separate thread, and abandon that thread on timeout.
async fn open_with_timeout(url: String, options: OpenOptions) -> Result<(RecordStore, String)> {
    let clock = Arc::clone(&options.clock);

    let (reply_to, reply) = oneshot::channel();
    let open_and_reply = move || {
        // The caller may have stopped waiting.
        let _ = reply_to.send(open::url(&url, options));
    };
    let thread = thread::Builder::new().name("leaselock-open".to_owned());
    thread.spawn(open_and_reply).map_err(|error| {
        Error::new(ErrorKind::Internal, "a thread could not be started").caused_by(error)
    })?;

    match timeout(&*clock, OPEN_TIMEOUT, reply).await {
        Ok(Ok(opened)) => opened,
        Ok(Err(_closed)) => Err(Error::new(ErrorKind::Internal, "opening the store panicked")),
        Err(timed_out) => {
            let message =
                "the file system with the store's directory or credentials does not respond";
            Err(Error::new(ErrorKind::Unavailable, message).caused_by(timed_out))
        }
    }
}
