//! Tells operators about the long waits that no ticket describes, by writing a [`Notice`].
//!
//! Two kinds of caller write one: those that hold other locks while they wait, because they may be
//! part of a deadlock, and those that wait for work that runs once. All other waits cost nothing here.
//!
//! A task of the library runs beside such an acquisition, and knows nothing of its machine. It keeps
//! quiet at first, because most waits are short. Then it rewrites the notice regularly, so that a
//! reader can tell when the waiter has died, and deletes it when the wait ends. The acquisition never
//! waits for any of this, and does not learn of a failure.

use std::collections::BTreeSet;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use object_store::path::Path;
use tokio::sync::oneshot;

use crate::driver::services::Services;
use crate::lease::holding::Holding;
use crate::machine::Wait;
use crate::protocol::admission::Access;
use crate::record::{HeldLock, Kind, Notice, key};
use crate::runtime::clock::timeout;
use crate::runtime::mutex::Mutex;
use crate::runtime::variables::Variables;
use crate::storage::{RecordStore, USUAL_REQUEST, Version};
use crate::types::error::{ErrorKind, Result};
use crate::types::holder::{HolderId, Owner};

/// The variable in which `leaselock run` tells its child which locks it runs under.
const HELD_BY_OUTER_COMMANDS: &str = "LEASELOCK_HELD";

/// When a notice is first written, and how long it stays valid. It is rewritten after a third of that.
#[derive(Clone, Copy)]
struct Pace {
    delay: Duration,
    ttl_ms: u32,
}

/// For a caller that holds other locks. Such waits are rare, and a deadlock should be seen soon, and
/// not for long after its waiter was killed.
const NESTED: Pace = Pace { delay: Duration::from_secs(3), ttl_ms: 30_000 };
/// For a caller of `once` that holds nothing. It appears as late as the waiter of a plain lock does,
/// and writes less often, because a thousand processes may wait for one key.
const ALONE: Pace = Pace { delay: Duration::from_secs(15), ttl_ms: 90_000 };

/// What the waiters of one store share.
#[derive(Debug)]
pub(super) struct Notices {
    /// The locks of the commands that this process runs under, if there are any.
    inherited: Option<Arc<Holding>>,
    claimed: Arc<Mutex<BTreeSet<Subject>>>,
}

/// Keeps a notice alive until it is dropped.
pub(super) struct NoticeHandle {
    _wait_goes_on: oneshot::Sender<()>,
}

/// What a caller waits for.
pub(super) struct Wanted<'a> {
    pub(super) name: &'a str,
    pub(super) kind: Kind,
    pub(super) access: Access,
    pub(super) owner: &'a Owner,
    pub(super) wait: Wait,
}

impl Notices {
    pub(super) fn new(variables: &Variables) -> Self {
        let lines = variables.exact(HELD_BY_OUTER_COMMANDS).unwrap_or_default();
        let locks = HeldLock::from_lines(lines);
        let inherited =
            if locks.is_empty() { None } else { Some(Arc::new(Holding::new().inherited(locks))) };
        Self { inherited, claimed: Arc::default() }
    }

    /// What the calling task holds, and the commands above this process.
    pub(super) fn scopes_of_caller(&self) -> Vec<Arc<Holding>> {
        let mut scopes = Holding::enclosing();
        scopes.extend(self.inherited.clone());
        scopes
    }

    /// Notes that the calling task begins to wait. Returns `None` if that needs no notice.
    pub(super) fn begin(&self, services: &Services, wanted: Wanted<'_>) -> Option<NoticeHandle> {
        if wanted.wait == Wait::Try {
            return None;
        }
        let scopes = self.scopes_of_caller();
        let pace = match (scopes.is_empty(), wanted.kind) {
            (false, _) => NESTED,
            (true, Kind::Once) => ALONE,
            (true, _) => return None,
        };

        let now = services.store.clock.now();
        let time_left = match wanted.wait {
            Wait::Until(deadline) => Some(deadline.since(now.boot)),
            Wait::Try | Wait::Forever => None,
        };
        if time_left.is_some_and(|left| left <= pace.delay) {
            return None;
        }

        let notice = Notice {
            name: wanted.name.to_owned(),
            kind: wanted.kind,
            mode: wanted.access.mode,
            permits: wanted.access.permits,
            owner: wanted.owner.clone(),
            holds: Vec::new(),
            since: now.wall,
            until: time_left.map(|left| now.wall.plus(left)),
            written_at: now.wall,
            ttl_ms: pace.ttl_ms,
        };
        let writer = Writer {
            store: Arc::clone(&services.store),
            claimed: Arc::clone(&self.claimed),
            scopes,
            notice,
            claim: None,
            written: None,
        };

        let (wait_goes_on, wait_ended) = oneshot::channel::<()>();
        let mut closing = services.closing();
        let ended = async move {
            // The caller's future may outlive a shutdown, which waits for this task.
            tokio::select! {
                biased;
                _ = wait_ended => {}
                _ = closing.wait_for(|closing| *closing) => {}
            }
        };
        services.spawn(writer.run(pace.delay, ended));
        Some(NoticeHandle { _wait_goes_on: wait_goes_on })
    }
}

/// What a notice is about. Of the tasks of a process with the same subject, only one writes a notice,
/// or a thousand requests that wait for one key would write a thousand.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Subject {
    name: String,
    holds: Vec<HeldLock>,
}

/// The right to write the notice about a subject, until it is dropped.
struct Claim {
    claimed: Arc<Mutex<BTreeSet<Subject>>>,
    subject: Subject,
}

impl Drop for Claim {
    fn drop(&mut self) {
        self.claimed.lock().remove(&self.subject);
    }
}

/// The task that writes the notice of one wait.
struct Writer {
    store: Arc<RecordStore>,
    claimed: Arc<Mutex<BTreeSet<Subject>>>,
    scopes: Vec<Arc<Holding>>,
    notice: Notice,
    claim: Option<Claim>,
    /// Our object, once the store has acknowledged it.
    written: Option<(Path, Version)>,
}

impl Writer {
    async fn run(mut self, delay: Duration, ended: impl Future<Output = ()>) {
        let clock = Arc::clone(&self.store.clock);
        let mut ended = pin!(ended);
        let mut pause = delay;

        // A write is never cancelled, or it could arrive after our deletion.
        while timeout(&*clock, pause, &mut ended).await.is_err() {
            pause = self.notice.ttl() / 3;
            self.notice.holds = self.still_held();
            if !self.claim_subject() {
                continue;
            }
            // The request's state is large, and most of these tasks never get here.
            if let Err(error) = Box::pin(self.write()).await {
                tracing::debug!(lock = %self.notice.name, %error, "a wait was not made known");
                if error.kind() == ErrorKind::PermissionDenied {
                    return;
                }
            }
        }

        if let Some((key, _)) = self.written.take() {
            Box::pin(self.store.delete(&key, USUAL_REQUEST)).await;
        }
    }

    fn still_held(&self) -> Vec<HeldLock> {
        let holds = self.scopes.iter().flat_map(|scope| scope.still_held());
        let holds: BTreeSet<_> = holds.take(Notice::MAX_HOLDS).collect();
        holds.into_iter().collect()
    }

    /// Returns whether it is for us to write the notice. If another task does, we ask again later,
    /// because its wait may end before ours.
    fn claim_subject(&mut self) -> bool {
        if self.claim.is_none() {
            let subject =
                Subject { name: self.notice.name.clone(), holds: self.notice.holds.clone() };
            if self.claimed.lock().insert(subject.clone()) {
                self.claim = Some(Claim { claimed: Arc::clone(&self.claimed), subject });
            }
        }
        self.claim.is_some()
    }

    /// Creates or rewrites our object. After a failure we do not know its version, so we give it up,
    /// and the next call creates another.
    async fn write(&mut self) -> Result<()> {
        let store = &self.store;
        let (key, previous) = match self.written.take() {
            Some((key, version)) => (key, Some(version)),
            None => (key::notice_key(&store.prefix, HolderId::from_random(store.rng.bits())), None),
        };

        self.notice.written_at = store.clock.now().wall;
        match store.write_notice(&key, previous, &self.notice, USUAL_REQUEST).await {
            Ok(version) => {
                self.written = Some((key, version));
                Ok(())
            }
            Err(error) => {
                store.delete(&key, USUAL_REQUEST).await;
                Err(error)
            }
        }
    }
}
