//! Locks and permits under a session: they have no task and no lease of their own, and need few bytes.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use object_store::path::Path;
use tokio::sync::{Mutex, mpsc, oneshot};

use crate::lease::cleanup::StaleEntry;
use crate::lease::context::{Context, Registration};
use crate::lease::renewal::{
    Command, CommandOutcome, LeaseEntry, ReleaseOutcome, TokenRange, lost, unless_it_panics,
};
use crate::lease::state::{LeasePhase, LeaseState, LossReason};
use crate::lease::writer::LeaseWriter;
use crate::protocol::expiry::until_first_renewal;
use crate::protocol::lock::OwnEntry;
use crate::record::key::key_of;
use crate::record::{Kind, Payload, Record};
use crate::runtime::clock::CLOCK_CHECK_INTERVAL;
use crate::storage::{Content, RecordStore, Version};
use crate::types::error::{Error, ErrorKind, Result, with_causes};
use crate::types::holder::HolderId;

/// The largest record in bytes that stays in memory, so that a release needs one request. Larger ones are
/// read again, because there may be thousands.
const MAX_CACHED: usize = 1024;

/// An open session. It ends when the last handle is dropped.
pub(crate) struct SessionHandle {
    pub(crate) id: HolderId,
    pub(crate) ttl: Duration,
    pub(crate) state: Arc<LeaseState>,
    requests: mpsc::UnboundedSender<SessionRequest>,
}

/// A request to a session's task.
pub(crate) enum SessionRequest {
    /// Executes a command for an entry under the session.
    Execute(Arc<SessionEntry>, Command),
    /// Renews the session, and sets its payload.
    SetPayload {
        payload: Payload,
        done: oneshot::Sender<Result<()>>,
    },
    Close {
        done: oneshot::Sender<Result<ReleaseOutcome>>,
    },
}

impl SessionHandle {
    /// The handle, and the receiver for the session's task.
    pub(crate) fn new(
        id: HolderId,
        ttl: Duration,
        state: Arc<LeaseState>,
    ) -> (Arc<Self>, mpsc::UnboundedReceiver<SessionRequest>) {
        let (requests, received) = mpsc::unbounded_channel();
        (Arc::new(Self { id, ttl, state, requests }), received)
    }

    /// A session that has ended drops the request.
    pub(crate) fn request(&self, request: SessionRequest) {
        let _ = self.requests.send(request);
    }

    /// Proves with one read that the session is open. A session that has ended never opens again, so it was also
    /// open at each earlier read of an entry under it.
    pub(crate) async fn confirm(&self, store: &RecordStore, limit: Duration) -> Result<()> {
        let key = key_of(Kind::Session, store.prefix(), &self.id.to_string())?;
        match store.read_given(true, &key, limit).await?.content {
            Content::Record { record, .. } if record.lease(self.state.id).is_some() => Ok(()),
            _ => Err(lost(&self.state.loss().unwrap_or(LossReason::Expired))),
        }
    }

    /// Ends the session. There is no answer if it has ended before.
    pub(crate) fn close(&self) -> oneshot::Receiver<Result<ReleaseOutcome>> {
        let (done, answer) = oneshot::channel();
        let _ = self.requests.send(SessionRequest::Close { done });
        answer
    }
}

impl fmt::Debug for SessionHandle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SessionHandle").field("id", &self.id).field("ttl", &self.ttl).finish()
    }
}

/// One acquisition under a session.
pub(crate) struct SessionEntry {
    pub(crate) context: Arc<Context>,
    pub(crate) session: Arc<SessionHandle>,
    pub(crate) key: Path,
    pub(crate) state: Arc<LeaseState>,
    pub(crate) min_hold: Option<Duration>,
    pub(crate) request_timeout: Duration,
    /// The tokens reserved by the acquisition.
    pub(crate) reserved: TokenRange,
    /// One write at a time (hazard H12).
    pub(crate) cached: Mutex<CachedRecord>,
    pub(crate) _registration: Registration,
}

/// What is known of the record.
pub(crate) struct CachedRecord {
    own: OwnEntry,
    kind: Kind,
    /// The record's version and content, if it is small.
    content: Option<(Version, Box<[u8]>)>,
}

impl CachedRecord {
    pub(crate) fn new(own: OwnEntry, record: &Record, version: Version) -> Self {
        Self::of_length(MAX_CACHED, own, record, version)
    }

    /// The same for a contended lock: it is released soon, and others wait for that.
    pub(crate) fn contended(own: OwnEntry, record: &Record, version: Version) -> Self {
        Self::of_length(usize::MAX, own, record, version)
    }

    fn of_length(longest: usize, own: OwnEntry, record: &Record, version: Version) -> Self {
        let body = record.encode().ok().filter(|body| body.len() <= longest);
        let content = body.map(|body| (version, body.into_boxed_slice()));
        Self { own, kind: record.kind, content }
    }
}

impl SessionEntry {
    /// Executes a command in the session's task. Returns the entry if it may still be on record after its
    /// end. A panic, for example in the user's store, must not end the session.
    pub(crate) async fn execute(self: Arc<Self>, command: Command) -> Option<StaleEntry> {
        let ends = matches!(command, Command::Release { .. } | Command::Finish { .. });
        let work = async {
            match command {
                Command::Confirm { done } => {
                    let _ = done.send(self.confirm().await);
                    false
                }
                command => self.run_and_record(command, ends).await,
            }
        };
        let stale = unless_it_panics("a write under a session", work).await;
        stale.unwrap_or(ends).then(|| self.stale_entry())
    }

    /// Proves that the entry is on record under an open session.
    async fn confirm(&self) -> Result<()> {
        let (done, confirmed) = oneshot::channel();
        self.run_and_record(Command::Confirm { done }, false).await;
        confirmed.await.unwrap_or_else(|_| Err(lost(&LossReason::KeeperStopped)))?;
        self.session.confirm(&self.context.store, self.request_timeout).await
    }

    /// Whether the entry may still be on record after its end.
    async fn run_and_record(&self, command: Command, ends: bool) -> bool {
        let mut cached = self.cached.lock().await;
        match self.entry(&mut cached).await {
            Ok(mut entry) => match entry.execute(command).await {
                CommandOutcome::Ended { off_record } => !off_record,
                CommandOutcome::Renewed | CommandOutcome::Unchanged => {
                    *cached = CachedRecord::new(entry.own, &entry.record, entry.version);
                    false
                }
            },
            Err(reason) => {
                if !matches!(reason, LossReason::Unreachable { .. }) {
                    self.state.end(reason.clone());
                }
                refuse(command, reason);
                ends
            }
        }
    }

    fn stale_entry(&self) -> StaleEntry {
        let rest = self.min_hold.map(|min| min.saturating_sub(self.state.held_for()));
        let now = self.context.store.clock().now().boot;
        StaleEntry {
            context: Arc::clone(&self.context),
            key: self.key.clone(),
            id: self.state.id,
            ttl: self.state.ttl,
            request_timeout: self.request_timeout,
            session: Some(Arc::clone(&self.session.state)),
            stays_until: now.plus(rest.unwrap_or_default()),
            late_write: None,
        }
    }

    /// Removes the entry from the record if the acquisition is lost to a limit of its own. The guard may not
    /// do it, because its work may hang.
    pub(crate) fn clear_when_limited(&self) -> impl Future<Output = ()> + Send + 'static {
        let stale = self.stale_entry();
        let ended = self.state.wait_for(|phase| match phase {
            LeasePhase::Lost(LossReason::MaxHold | LossReason::NoProgress) => Some(true),
            LeasePhase::Lost(_) | LeasePhase::Released => Some(false),
            LeasePhase::Held | LeasePhase::AtRisk => None,
        });
        async move {
            if ended.await {
                stale.clear().await;
            }
        }
    }

    /// Renews the entry before its first lease of `ttl` ends. From then on, the session keeps it valid. If that
    /// fails, removes the entry.
    pub(crate) fn renew_first_lease(
        self: &Arc<Self>,
        ttl: Duration,
    ) -> impl Future<Output = ()> + Send + 'static {
        let (entry, state, stale) =
            (Arc::downgrade(self), Arc::clone(&self.state), self.stale_entry());
        let store = &self.context.store;
        let clock = Arc::clone(store.clock());
        let mut backoff = store.backoff();
        async move {
            let mut resume = state.first_sent().boot.plus(until_first_renewal(ttl));
            while state.is_held() && state.is_on_first_lease() {
                // Watchers learn of a loss in time: nothing else checks the clocks for them.
                let check = state.next_event().min(clock.now().boot.plus(CLOCK_CHECK_INTERVAL));
                clock.sleep_until(resume.min(check)).await;
                if clock.now().boot < resume {
                    continue;
                }
                let Some(entry) = entry.upgrade().filter(|_| state.is_held()) else { break };
                let (done, mut renewed) = oneshot::channel();
                entry.submit(Command::Renew { payload: None, done, after: None }, false);
                while state.is_held() {
                    let check = state.next_event().min(clock.now().boot.plus(CLOCK_CHECK_INTERVAL));
                    tokio::select! {
                        biased;
                        _ = &mut renewed => break,
                        () = clock.sleep_until(check) => {}
                    }
                }
                resume = clock.now().boot.plus(backoff.next());
            }
            if state.loss().is_some() && !state.is_broken() && state.is_on_first_lease() {
                // If the renewal lands after all, the session keeps the entry valid (hazard H36).
                Arc::clone(&stale.context).spawn(stale.clear());
            }
        }
    }

    /// The entry with its record, which is read again if it is not cached.
    async fn entry(&self, cached: &mut CachedRecord) -> Result<LeaseEntry, LossReason> {
        let known = cached.content.take().and_then(|(version, body)| {
            let record = Record::decode_of(cached.kind, &body).ok()?;
            Some((record, version))
        });
        let (record, version) = match known {
            Some(known) => known,
            None => self.read().await?,
        };
        Ok(LeaseEntry {
            context: Arc::clone(&self.context),
            key: self.key.clone(),
            state: Arc::clone(&self.state),
            request_timeout: self.request_timeout,
            min_hold: self.min_hold,
            renew_every: None,
            renews_in: None,
            record,
            version,
            own: cached.own,
        })
    }

    async fn read(&self) -> Result<(Record, Version), LossReason> {
        let store = &self.context.store;
        let mut backoff = store.backoff();
        // Taken once, because renewals of the session move it.
        let until = self.state.last_write();
        let mut cause = None;
        while store.clock().now().boot < until {
            match store.read_given(true, &self.key, self.request_timeout).await {
                Ok(read) => {
                    return match read.content {
                        Content::Record { record, version, .. } => Ok((*record, version)),
                        Content::Absent => Err(LossReason::RecordDeleted),
                        Content::Unreadable { .. } => Err(LossReason::RecordUnreadable),
                    };
                }
                Err(error) => {
                    tracing::debug!(lock = %self.state.name, %error, "a read failed");
                    cause = Some(with_causes(&error));
                }
            }
            let resume = store.clock().now().boot.plus(backoff.next());
            store.clock().sleep_until(resume).await;
        }
        Err(LossReason::Unreachable { cause })
    }
}

/// Answers a command whose record is gone, or could not be read in time.
fn refuse(command: Command, reason: LossReason) {
    match command {
        Command::Renew { done, .. }
        | Command::Confirm { done }
        | Command::Downgrade { done }
        | Command::Finish { done, .. } => {
            let _ = done.send(Err(match reason {
                LossReason::Unreachable { cause } => {
                    let cause = cause.unwrap_or_else(|| "the lease was over".to_owned());
                    Error::new(ErrorKind::Unavailable, "the record could not be read in time")
                        .caused_by(cause)
                }
                reason => lost(&reason),
            }));
        }
        Command::Release { done: Some(done), .. } => {
            let _ = done.send(Ok(match reason {
                LossReason::Unreachable { .. } => ReleaseOutcome::Unconfirmed,
                reason => ReleaseOutcome::AlreadyLost(reason),
            }));
        }
        // A release without a receiver, or commands that answer when dropped.
        Command::Release { done: None, .. }
        | Command::Reserve { .. }
        | Command::Separate { .. } => {}
    }
}

impl LeaseWriter for SessionEntry {
    fn submit(self: Arc<Self>, command: Command, _here: bool) {
        let session = Arc::clone(&self.session);
        // A session that has ended drops the command.
        let _ = session.requests.send(SessionRequest::Execute(self, command));
    }

    fn reserved(&self) -> Option<TokenRange> {
        Some(self.reserved)
    }
}

impl fmt::Debug for SessionEntry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SessionEntry").field("key", &self.key).finish_non_exhaustive()
    }
}
