//! What to acquire, and under which lease.

use std::sync::Arc;

use tokio::sync::watch;

use crate::acquire::client::Client;
use crate::lease::host::HostQueues;
use crate::lease::options::{LeaseConfig, LockOptions};
use crate::lease::under_session::SessionHandle;
use crate::protocol::queue::Share;
use crate::record::Kind;
use crate::runtime::clock::BootTime;
use crate::types::error::{Error, ErrorKind, Result};
use crate::types::holder::HolderId;

/// What to acquire.
#[derive(Clone, Debug)]
pub(crate) struct AcquireRequest {
    pub(crate) client: Arc<Client>,
    pub(crate) kind: Kind,
    pub(crate) name: String,
    pub(crate) want: Share,
    pub(crate) under: LeaseSource,
    /// Whether the acquisition may join the queue after a lost race.
    pub(crate) may_queue: bool,
    /// Set if other tasks of this process will hold by the same lease.
    pub(crate) sharing: Option<HandoffPlan>,
    /// Set if the caller also waits in the queue of this machine.
    pub(crate) host: Option<HostLink>,
}

/// Connects a contender at the store with its caller in the queue of this machine.
#[derive(Clone, Debug)]
pub(crate) struct HostLink {
    /// Whether this process had its turn from the start.
    pub(crate) has_turn: bool,
    /// The queues in which other processes may be ahead. `None` once it is the turn of this one.
    pub(crate) ahead: watch::Receiver<Option<HostQueues>>,
    /// Learns whom the acquisition waits for: the holder, and those before it, the last one first.
    pub(crate) holders: watch::Sender<Vec<HolderId>>,
}

/// How to acquire a lease for several tasks of this process.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct HandoffPlan {
    /// The number of tokens to reserve for the other tasks.
    pub(crate) reserve: u64,
    /// When to begin. Until then, other processes may acquire the lock.
    pub(crate) not_before: Option<BootTime>,
}

/// The lease under which the lock will be held.
#[derive(Clone, Debug)]
pub(crate) enum LeaseSource {
    /// A lease of its own.
    Itself,
    /// The session that this process shares, for each TTL.
    SharedSession,
    /// The caller's session.
    Session(Arc<SessionHandle>),
}

impl AcquireRequest {
    /// Beside no other holder, under a lease of its own, and without a ticket.
    pub(crate) fn alone(client: Arc<Client>, kind: Kind, name: String) -> Self {
        let (want, under) = (Share::ALONE, LeaseSource::Itself);
        Self { client, kind, name, want, under, may_queue: false, sharing: None, host: None }
    }

    /// The same, which may join the queue if the options allow it. The queue has no room for a payload or a
    /// note, and a lease under a session has no renewal of its own.
    pub(crate) fn queueing(&self, options: &LockOptions) -> Self {
        let special = options.manual
            || options.renew_every.is_some()
            || options.payload.is_some()
            || options.identity.is_some()
            || options.note.is_some();
        Self { may_queue: self.is_plain_lock() && !special && !options.no_queue, ..self.clone() }
    }

    /// Whether this is a lock under a lease of its own, and without a ticket.
    pub(crate) fn is_plain_lock(&self) -> bool {
        self.kind == Kind::Lock && matches!(self.under, LeaseSource::Itself)
    }

    /// Checks the options, also against the session.
    ///
    /// # Errors
    /// [`InvalidOptions`](ErrorKind::InvalidOptions).
    pub(super) fn config(&self, options: &LockOptions) -> Result<LeaseConfig> {
        if matches!(self.under, LeaseSource::Itself) {
            return options.check();
        }
        let invalid = |message: String| Err(Error::new(ErrorKind::InvalidOptions, message));
        if options.manual || options.renew_every.is_some() {
            return invalid("a lock under a session is renewed with the session only".to_owned());
        }
        if options.identity.is_some() {
            return invalid("a lock with an identity cannot be in a queue or a session".to_owned());
        }
        let LeaseSource::Session(session) = &self.under else { return options.check() };
        if let Some(ttl) = options.ttl.filter(|ttl| *ttl != session.ttl) {
            return invalid(format!("the TTL is {ttl:?}, but the session has {:?}", session.ttl));
        }
        LockOptions { ttl: Some(session.ttl), ..options.clone() }.check()
    }

    pub(crate) fn other_kind(&self, found: Kind) -> Error {
        wrong_kind(&self.name, self.kind, found)
    }

    pub(crate) fn other_limit(&self, stored: u32) -> Error {
        let (name, limit) = (&self.name, self.want.limit);
        let message = format!("the semaphore {name:?} has {stored} permits, not {limit}");
        Error::new(ErrorKind::LimitMismatch { stored }, message)
    }
}

pub(crate) fn wrong_kind(name: &str, wanted: Kind, found: Kind) -> Error {
    let message = format!("{name:?} is {}, not {}", found.described(), wanted.described());
    Error::new(ErrorKind::WrongKind, message)
}
