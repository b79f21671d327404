//! Saves the result of the store check's write races for a user-supplied client.
//!
//! Such a client can't use the [check cache](super::cache), because we can't see its endpoint or
//! how its wrappers modify requests. Every process therefore runs the sequential steps, which test
//! the client. The races test the server and account for nearly all of the 700 requests, so their
//! result is saved in `.leaselock/checked-1-DIGEST`. It is either a pass ([`CachedCheck`]) or a
//! [`Proof`] that the store is unfit.
//!
//! A pass must not carry over to a different server or client (hazard H52). `DIGEST` is a hash of
//! the client's `Display` output, which names the bucket and most wrappers. A pass copied from
//! another bucket is detected because its `Last-Modified` is later than the timestamp in its body.
//!
//! A saved proof doesn't make other processes refuse the store, because a faulty wrapper may have
//! the same name as a good client. It only replaces the pass, so every process runs the races until
//! the proof is deleted.
//!
//! This module never sleeps: users wrap `InMemory` in their tests, where a delay on a manual clock
//! would never end. A failed request only means that later processes run the races. A proof is read
//! back immediately, so a pass whose condition the store had already evaluated can overwrite it.

use std::time::Duration;

use leaselock_check::Dialect;
use leaselock_io::backend::version::{last_modified, to_condition, version_of};
use leaselock_io::runtime::log_queue::{displayed, log_later};
use leaselock_io::transport::error::RequestError;
use leaselock_io::transport::{FetchedObject, Transport, uncached};
use object_store::path::Path;
use proto::record::fingerprint::sha256_hex;
use proto::storage::Version;

use crate::storage::check::cache::{ALERT_TARGET, CachedCheck, OBJECT_NAME, text_of};
use crate::storage::check::proof::Proof;

/// Maximum difference between the timestamp in a pass (by the writer's clock) and its
/// `Last-Modified` (by the store's). A copy made within this window goes undetected.
const MAX_SKEW: Duration = Duration::from_mins(5);
/// A larger object can't be ours, so its body isn't downloaded.
const MAX_BYTES: usize = 1024;
/// Maximum number of reads while withdrawing a pass. Every write is confirmed by another read.
const WITHDRAWAL_ATTEMPTS: usize = 4;

/// The object that stores the race result for all clients with the same name.
#[derive(Debug)]
pub(super) struct SavedRaces {
    object_name: String,
}

impl SavedRaces {
    /// `client_name` is the client's `Display` output. It may contain a secret, so only its hash is
    /// kept.
    pub(super) fn new(client_name: &str) -> Self {
        let digest = sha256_hex(client_name.as_bytes());
        Self { object_name: format!("{OBJECT_NAME}-{}", &digest[..16]) }
    }

    /// Returns the dialect of the saved pass, if there is one and it's still fresh.
    pub(super) async fn fresh_pass(&self, transport: &Transport) -> Option<Dialect> {
        let Content::Pass(pass) = self.read(transport).await.ok()?.content else { return None };
        pass.is_fresh(transport.clock().now().wall).then_some(pass.dialect)
    }

    /// Records that the store just passed the races, unless a proof of an earlier failure is saved.
    pub(super) async fn save_pass(&self, transport: &Transport, dialect: Dialect) {
        if let Err(error) = self.try_save_pass(transport, dialect).await
            // A conflict means that another process has just saved its own result.
            && !error.is_precondition_failure()
        {
            let key = self.key(transport);
            log_later!(
                WARN,
                key = displayed(&key),
                error = displayed(format_args!("{error:?}")),
                "the store passed its check, but the result was not saved, so the next process \
                 repeats the whole check"
            );
        }
    }

    async fn try_save_pass(
        &self,
        transport: &Transport,
        dialect: Dialect,
    ) -> Result<(), RequestError> {
        let old = self.read(transport).await?;
        if old.content == Content::Proof {
            log_later!(
                WARN,
                target: ALERT_TARGET,
                "a client with the same name let two writers win, so every process repeats the whole \
                 check; once the client or the server is repaired, delete {}",
                self.key(transport)
            );
            return Ok(());
        }
        let pass = CachedCheck { passed_at: transport.clock().now().wall, dialect };
        self.replace(transport, &old, pass.to_string(), dialect).await
    }

    /// Removes the pass after a failed check, replacing it with `proof` if given.
    ///
    /// Success is confirmed by a read, since this store or client has just shown that its writes
    /// are unreliable.
    pub(super) async fn withdraw_pass(
        &self,
        transport: &Transport,
        proof: Option<&Proof>,
        dialect: Dialect,
    ) {
        let text = proof.map_or_default(Proof::to_string);
        for attempts_left in (0..WITHDRAWAL_ATTEMPTS).rev() {
            let Ok(old) = self.read(transport).await else { continue };
            let is_withdrawn = match old.content {
                Content::Proof => true,
                Content::Nothing => proof.is_none(),
                Content::Pass(_) => false,
            };
            if is_withdrawn {
                return;
            }
            if attempts_left > 0 {
                let _ = self.replace(transport, &old, text.clone(), dialect).await;
            }
        }
        log_later!(
            WARN,
            target: ALERT_TARGET,
            "the store failed its check, but that could not be saved in {}, so other processes may \
             keep using it",
            self.key(transport)
        );
    }

    async fn read(&self, transport: &Transport) -> Result<Snapshot, RequestError> {
        let timeout = transport.optional_request_timeout();
        match transport.get(&self.key(transport), None, MAX_BYTES, timeout).await {
            Ok(object) => Ok(Snapshot {
                content: Content::of(&object),
                version: Some(version_of(&object.meta)),
            }),
            Err(RequestError::NotFound { .. }) => {
                Ok(Snapshot { content: Content::Nothing, version: None })
            }
            Err(error) => Err(error),
        }
    }

    async fn replace(
        &self,
        transport: &Transport,
        old: &Snapshot,
        text: String,
        dialect: Dialect,
    ) -> Result<(), RequestError> {
        // Write conditionally, or a pass could overwrite a proof that was saved since our read.
        let mode = dialect.condition(old.version.as_ref().map(to_condition));
        let (key, timeout) = (self.key(transport), transport.optional_request_timeout());
        transport.put(&key, text.into(), mode, uncached("text/plain"), timeout).await?;
        Ok(())
    }

    fn key(&self, transport: &Transport) -> Path {
        transport.scratch_folder().join(self.object_name.as_str())
    }
}

/// The result of one read of the saved object.
struct Snapshot {
    content: Content,
    /// `None` if the object doesn't exist.
    version: Option<Version>,
}

#[derive(PartialEq)]
enum Content {
    /// A pass of any age that wasn't copied from elsewhere.
    Pass(CachedCheck),
    Proof,
    /// The object is missing or corrupt, or its pass was withdrawn or copied from elsewhere.
    Nothing,
}

impl Content {
    fn of(object: &FetchedObject) -> Self {
        let text = text_of(object);
        if Proof::parse(text).is_some() {
            return Self::Proof;
        }
        let (Ok(pass), Some(written)) = (text.parse::<CachedCheck>(), last_modified(&object.meta))
        else {
            return Self::Nothing;
        };
        let skew = written.since(pass.passed_at).max(pass.passed_at.since(written));
        if skew < MAX_SKEW { Self::Pass(pass) } else { Self::Nothing }
    }
}
