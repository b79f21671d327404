//! One call of a user that reads and writes a record: its retries, and its end when the caller stops waiting.
//! Locks, latches and barriers share it.

use std::sync::Arc;
use std::time::Duration;

use object_store::path::Path;
use tokio::sync::watch;

use crate::acquire::Wait;
use crate::acquire::client::Client;
use crate::acquire::retry_budget::RetryBudget;
use crate::lease::first_token::token_start;
use crate::runtime::clock::{BootTime, Clock};
use crate::storage::{Polled, Read, RecordStore, StoreNow, USUAL_REQUEST, Version, is_full};
use crate::types::error::{Error, ErrorKind, Result, shut_down};
use crate::types::token::FencingToken;

/// One call for one record.
#[derive(Debug)]
pub(crate) struct RecordCall {
    pub(crate) client: Arc<Client>,
    pub(crate) key: Path,
    pub(crate) wait: Wait,
    /// The longest time that one request may take.
    request_timeout: Duration,
    retries: RetryBudget,
    /// Closed when the caller stops waiting.
    caller: watch::Receiver<()>,
}

impl RecordCall {
    pub(crate) fn new(
        client: Arc<Client>,
        key: Path,
        wait: Wait,
        request_timeout: Duration,
        caller: watch::Receiver<()>,
    ) -> Self {
        let retries = RetryBudget::new(client.store.backoff(), request_timeout);
        Self { client, key, wait, request_timeout, retries, caller }
    }

    /// Another call of the same caller, with a new budget of retries.
    pub(crate) fn again(&self) -> Self {
        let (client, key) = (Arc::clone(&self.client), self.key.clone());
        Self::new(client, key, self.wait, self.request_timeout, self.caller.clone())
    }

    pub(crate) fn store(&self) -> &RecordStore {
        &self.client.store
    }

    pub(crate) fn clock(&self) -> &Arc<dyn Clock> {
        self.client.store.clock()
    }

    /// Records a success of the store, which renews the budget of retries.
    pub(crate) fn succeeded(&mut self) {
        self.retries.reset();
    }

    /// Waits or reads, unless the caller stops waiting or the store is shut down. Never used around a
    /// write: a write is always completed (hazard H16).
    pub(crate) async fn unless_cancelled<T>(&self, work: impl Future<Output = T>) -> Result<T> {
        let mut caller = self.caller.clone();
        let mut closing = self.client.closing();
        tokio::select! {
            biased;
            _ = closing.wait_for(|closing| *closing) => Err(shut_down()),
            // The sender never sends: the only change is its end.
            _ = caller.changed() => {
                Err(Error::new(ErrorKind::Internal, "the caller has stopped waiting"))
            }
            output = work => Ok(output),
        }
    }

    pub(crate) async fn sleep_until(&self, time: BootTime) -> Result<()> {
        self.unless_cancelled(self.clock().sleep_until(time)).await
    }

    /// Waits before the next attempt after a failure.
    ///
    /// # Errors
    /// The failure, if a retry does not help or the budget is spent.
    pub(crate) async fn retry_after(&mut self, error: Error) -> Result<()> {
        if error.kind() != ErrorKind::Unavailable || is_full(&error) {
            return Err(error);
        }
        let now = self.clock().now().boot;
        let Some(resume) = self.retries.next(now, self.wait) else { return Err(error) };
        if self.retries.has_many_failures() {
            tracing::warn!(%error, "the store does not respond: trying again");
        }
        self.sleep_until(resume).await
    }

    /// Checks the store, if this process has not done so. Returns whether it did now.
    pub(crate) async fn check_store_once(&mut self) -> Result<bool> {
        if self.store().is_known_fit() {
            return Ok(false);
        }
        // The check outlasts its caller. Otherwise callers with little patience would never get a lock.
        let turn = self.unless_cancelled(self.store().turn_to_check()).await?;
        let (store, mut closing) = (Arc::clone(&self.client.store), self.client.closing());
        let check = self.client.call(async move {
            tokio::select! {
                biased;
                _ = closing.wait_for(|closing| *closing) => Err(shut_down()),
                checked = store.ensure_supported_in(turn) => checked,
            }
        });
        match self.unless_cancelled(check).await? {
            Err(error) if error.kind() == ErrorKind::Unavailable => self.retry_after(error).await?,
            checked => checked?,
        }
        Ok(true)
    }

    /// How long to wait for one response. [`retry_after`](Self::retry_after) decides about another request. A
    /// limited wait leaves the last request its usual time.
    pub(crate) fn one_read(&self) -> Duration {
        let longest = self.store().one_read(self.request_timeout);
        match self.wait {
            Wait::Until(end) => {
                let usual = USUAL_REQUEST.min(self.request_timeout);
                longest.min(end.since(self.clock().now().boot).max(usual))
            }
            Wait::No | Wait::Forever => longest,
        }
    }

    /// Reads the record, and retries within the budget.
    pub(crate) async fn read(&mut self) -> Result<Read> {
        self.read_other(None).await
    }

    /// As [`read`](Self::read), of another record that is known to exist.
    pub(crate) async fn read_other(&mut self, other: Option<&Path>) -> Result<Read> {
        loop {
            let key = other.unwrap_or(&self.key);
            let read = self.store().read_given(other.is_some(), key, self.one_read());
            let read = self.store().beside_note(self.one_read(), read);
            match self.unless_cancelled(read).await? {
                Ok(read) => return Ok(read),
                Err(error) => self.retry_after(error).await?,
            }
        }
    }

    /// Reads the record unless it still has this version.
    pub(crate) async fn poll(&mut self, version: &Version) -> Result<Polled> {
        let poll = self.store().poll(&self.key, version, self.one_read());
        match self.unless_cancelled(poll).await? {
            Ok(polled) => Ok(polled),
            Err(error) => {
                self.retry_after(error).await?;
                self.read().await.map(|read| Polled::Changed(Box::new(read)))
            }
        }
    }

    /// A token that the next one must exceed: the highest that this process has seen, and for a new record also
    /// [`token_start`]. `now` is from the response that showed no record.
    ///
    /// # Errors
    /// As [`token_start`].
    pub(crate) async fn token_floor(
        &self,
        is_new: bool,
        now: Option<StoreNow>,
    ) -> Result<FencingToken> {
        let highest = self.client.cache.highest(&self.key).unwrap_or(FencingToken::ZERO);
        if !is_new {
            return Ok(highest);
        }
        let start = token_start(self.store(), now, self.request_timeout).await?;
        Ok(highest.max(start))
    }
}
