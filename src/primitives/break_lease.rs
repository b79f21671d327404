//! Force-release: an operator or a witness ends the lease of another process.

use std::collections::BTreeMap;
use std::time::Duration;

use futures::future::try_join_all;

use crate::driver::sessions::unreadable_session;
use crate::driver::update::RecordAccess;
use crate::driver::{LockTarget, fetch_store_time, initial_token};
use crate::inspect::HolderInfo;
use crate::lease::options::DEFAULT_REQUEST_TIMEOUT;
use crate::machine::{MAX_CONFLICTS, Snapshot, Update, too_many_conflicts, unreadable};
use crate::primitives::lock::Lock;
use crate::primitives::once::Once;
use crate::protocol::expiry::{Expiry, Sessions, check_expiry, session};
use crate::protocol::lock::{EntryLost, break_lease, remove, why_entry_is_lost};
use crate::record::{EndReason, HolderEntry, Kind, MAX_TEXT, PendingBreak, Record, key};
use crate::storage::{RecordStore, check_counter};
use crate::types::error::{Error, ErrorKind, Result};
use crate::types::holder::{HolderId, Owner};
use crate::types::token::FencingToken;

/// With the pauses between them, about ten seconds.
const EXPIRE_ATTEMPTS: usize = 12;

/// An order that a holder stops: see [`Lock::break_lease`].
///
/// The holder learns of it at its next renewal. The lock stays busy until the holder releases or drops its
/// guard, or its time is over: about one TTL after the break at most.
///
/// The lock is free at once, and **its holder may work on**, in these cases:
/// - The order is for [`now`](Self::now).
/// - The lease has no automatic renewal, and was never renewed.
/// - The break replaces a damaged record.
#[derive(Clone, Debug)]
#[must_use = "`break_lease` carries out the order"]
pub struct Break {
    expected: Option<FencingToken>,
    reason: Option<String>,
    by: Option<String>,
    now: bool,
    only_unreadable: bool,
}

/// The result of a [`Break`].
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct BreakOutcome {
    /// The record's token counter. A break does not change it.
    pub token: FencingToken,
    /// The former holder.
    pub holder: Option<HolderInfo>,
    /// The longest TTL of the holders that have yet to stop. `None` if all have left the record.
    pub pending: Option<Duration>,
    /// Whether a damaged record was replaced: the lock's own, or that of a session of a holder or waiter.
    pub repaired: bool,
}

impl Break {
    /// Breaks only the lease of the holder with this token. A holder that acquired the lock at the store later is safe.
    ///
    /// Holders that pass one lease on by a [hand-off](Lock::local_handoff) share one entry, and the record does not
    /// show which of them has it. The token of any of them breaks that lease, and so stops its present holder. For
    /// the same reason, the order is refused for such a lease if it is for [`now`](Self::now).
    pub fn expecting(token: FencingToken) -> Self {
        Self { expected: Some(token), ..Self::force() }
    }

    /// Breaks every holder. Also replaces a damaged record: the lock's own, or that of a session of a
    /// holder or waiter.
    pub fn force() -> Self {
        Self { expected: None, reason: None, by: None, now: false, only_unreadable: false }
    }

    /// Replaces a damaged record, or another program's lock file. Make sure that its writer has stopped.
    /// A valid record stays, and is not [`repaired`](BreakOutcome::repaired). One that may be a newer version's is an error.
    pub fn unreadable() -> Self {
        Self { only_unreadable: true, ..Self::force() }
    }

    /// Frees the lock at once, for a holder that is dead. A living one works beside the next holder until its
    /// next renewal: only fencing tokens stop it.
    pub fn now(self) -> Self {
        Self { now: true, ..self }
    }

    /// The reason, for the history. At most 1,024 bytes.
    pub fn reason(mut self, reason: impl Into<String>) -> Self {
        self.reason = Some(reason.into());
        self
    }

    /// The operator, for the history. At most 1,024 bytes. Default: this process and its host.
    pub fn by(mut self, by: impl Into<String>) -> Self {
        self.by = Some(by.into());
        self
    }
}

impl Lock {
    /// Ends the holder's lease. The next holder enters once this one has stopped: see [`Break`].
    ///
    /// It works on every lock, read-write lock and semaphore with this name. The token counter stays, and the
    /// history shows the operator, the time and the reason. Other locks of its [session](crate::Session) stay held.
    ///
    /// A new record in place of a damaged one continues from the largest known token: the one that is legible
    /// there, the one that this process knows, or the store's time.
    ///
    /// # Errors
    /// - [`NotHeld`](ErrorKind::NotHeld): there is no holder.
    /// - [`TokenMismatch`](ErrorKind::TokenMismatch): another holder has the lock. Or it may have it by a
    ///   hand-off, and the order is for [`now`](Break::now).
    /// - [`UnreadableRecord`](ErrorKind::UnreadableRecord): the record is damaged, and the order does not
    ///   replace it. Or its token is above [`FencingToken::LAST`], and has no successor.
    ///
    /// # Cancel safety
    /// Dropping the future does not stop a break that has begun.
    pub async fn break_lease(&self, order: Break) -> Result<BreakOutcome> {
        run(&self.target, order, !self.options.no_store_clock).await
    }

    /// Ends the entries of `LeaseWatch::holders` as `expired`, in any lock or semaphore of this name, and deletes
    /// their sessions. **The caller vouches that their process has stopped all its work, and has not begun a release.**
    ///
    /// # Errors
    /// The store refuses, or does not answer. The lease then expires by itself.
    ///
    /// # Cancel safety
    /// Dropping the future does not stop the writes.
    #[doc(hidden)]
    pub async fn expire(&self, holders: &[HolderId]) -> Result<()> {
        expire(&self.target, holders).await
    }
}

impl Once {
    /// Stops a run that hangs, as [`Lock::break_lease`] stops a holder. Once the run has stopped, the next caller
    /// runs the work.
    ///
    /// A break never erases a success, so it is safe if the run finishes just as you decide to stop it. If the run
    /// was first, this call fails. If the break was first and the work returns before the run has stopped, its
    /// result is still recorded. The exception is [`Break::now`], which lets another run begin at once. To run
    /// finished work again, use [`forget`](Self::forget).
    ///
    /// # Errors
    /// - [`NotHeld`](ErrorKind::NotHeld): nothing is running, for example because the run has finished.
    /// - [`TokenMismatch`](ErrorKind::TokenMismatch): another run is under way.
    /// - [`UnreadableRecord`](ErrorKind::UnreadableRecord): as for [`Lock::break_lease`].
    ///
    /// # Cancel safety
    /// Dropping the future does not stop a break that has begun.
    pub async fn break_lease(&self, order: Break) -> Result<BreakOutcome> {
        run(&self.target, order, true).await
    }

    /// As `Lock::expire`.
    #[doc(hidden)]
    pub async fn expire(&self, holders: &[HolderId]) -> Result<()> {
        expire(&self.target, holders).await
    }
}

async fn run(target: &LockTarget, order: Break, store_clock: bool) -> Result<BreakOutcome> {
    let (handle, LockTarget { client, kind, name, .. }) = (target.record()?, target.clone());
    let work = async move {
        let (store, name) = (&client.store, &name);
        Breaker { store, handle, name, order, store_clock }.execute(kind).await
    };
    target.client.call(work).await
}

async fn expire(target: &LockTarget, holders: &[HolderId]) -> Result<()> {
    let (record, holders, store) =
        (target.record()?, holders.to_vec(), target.client.store.clone());
    let (found, sessions) = std::sync::mpsc::channel();
    let decide = move |known: &Snapshot, now| {
        let Some(record) = &known.record else { return Ok(None) };
        let dead = record.holders.iter().find(|it| holders.contains(&it.session.unwrap_or(it.id)));
        let _ = found.send(dead.and_then(|lease| lease.session));
        Ok(dead.map(|lease| remove(record, lease.id, EndReason::Expired, now)))
    };
    let work = async move {
        let (clock, mut backoff) = (&store.clock, store.backoff());
        for attempt in 1.. {
            match record.update(Update::DEFAULT, decide.clone()).await {
                Ok(_) => break,
                Err(error)
                    if error.kind() == ErrorKind::Unavailable && attempt < EXPIRE_ATTEMPTS =>
                {
                    clock.sleep_until(clock.now().boot.plus(backoff.next())).await;
                }
                Err(error) => return Err(error),
            }
        }
        let Some(session) = sessions.try_iter().flatten().next() else { return Ok(()) };
        // A session without a record has ended.
        let key = key::key_of(Kind::Session, &store.prefix, &session.to_string())?;
        store.delete(&key, DEFAULT_REQUEST_TIMEOUT).await;
        Ok(())
    };
    target.client.call(work).await
}

/// One break under way.
pub(crate) struct Breaker<'a, R> {
    pub(crate) store: &'a RecordStore,
    pub(crate) handle: R,
    pub(crate) name: &'a str,
    pub(crate) order: Break,
    pub(crate) store_clock: bool,
}

/// A session after a break.
#[derive(Clone, Copy, PartialEq, Eq)]
enum SessionFate {
    Open,
    Ended,
    Repaired,
}

impl<R: RecordAccess> Breaker<'_, R> {
    pub(crate) async fn execute(&self, kind: Kind) -> Result<BreakOutcome> {
        let Self { store, handle, name, order, .. } = self;
        let by = Some(author(order.by.as_deref(), order.reason.as_deref())?);
        store.ensure_basic_check().await?;
        let mark = |holder: &HolderInfo| PendingBreak {
            id: holder.id,
            by: by.clone(),
            reason: order.reason.clone(),
        };
        let (mut meant, mut repaired) = (Vec::<HolderInfo>::new(), false);
        for _ in 0..MAX_CONFLICTS {
            let known = handle.load().await?;
            let (token, record) = match (known.record.as_deref(), known.corruption.as_deref()) {
                (None, None) => return Err(not_held(name, "it has no record")),
                (Some(&Record { token, .. }), _) if order.only_unreadable => {
                    return Ok(BreakOutcome {
                        token,
                        holder: None,
                        pending: None,
                        repaired: false,
                    });
                }
                (Some(record), _) => {
                    // A holder may have obeyed an earlier attempt. Its successor is not meant.
                    let is_broken =
                        |id| matches!(why_entry_is_lost(record, id), EntryLost::Broken { .. });
                    if !meant.iter().any(|holder| is_broken(holder.id)) {
                        check_expected(name, record, order.expected)?;
                        meant = known.info(name).holders;
                        meant.retain(|holder| {
                            order
                                .expected
                                .is_none_or(|token| is_held_with(record, holder.id, token))
                        });
                    }
                    if order.now && order.expected.is_some() {
                        check_not_handed_off(name, record, &meant)?;
                    }
                    let marks: Vec<_> = meant.iter().map(mark).collect();
                    let sessions = self.tell_sessions(record, &marks).await?;
                    repaired |= sessions.values().any(|fate| *fate == SessionFate::Repaired);
                    let all = order.now || self.has_expired(known.clone()).await;
                    let at_once = |lease: &HolderEntry| {
                        let session = lease.session.and_then(|id| sessions.get(&id));
                        all || !lease.is_renewed()
                            || session.is_some_and(|fate| *fate != SessionFate::Open)
                    };
                    let now = store.clock.now().wall;
                    (record.token, break_lease(record, &marks, at_once, now))
                }
                (_, Some((error, remains))) => {
                    if order.expected.is_some() || (order.only_unreadable && error.may_be_newer) {
                        return Err(unreadable(name, error.clone()));
                    }
                    let issued =
                        known.token_floor().max(remains.token.unwrap_or(FencingToken::ZERO));
                    let start = initial_token(store, known.store_time, DEFAULT_REQUEST_TIMEOUT)
                        .await?
                        .max(issued);
                    check_counter(&key::key_of(kind, &store.prefix, name)?, start)?;
                    try_join_all(remains.sessions.iter().map(|id| self.tell(*id, None))).await?;
                    repaired = true;
                    (start, Record::free(kind, 1, start))
                }
            };
            if handle.save(&known, &record).await? {
                tracing::warn!(lock = %name, by, reason = ?order.reason, "broke a lease");
                let pending =
                    meant.iter().filter_map(|holder| Some(record.entry(holder.id)?.ttl)).max();
                let holder = meant.into_iter().next();
                return Ok(BreakOutcome { token, holder, pending, repaired });
            }
        }
        Err(too_many_conflicts(name))
    }

    /// Whether a newcomer could take over. Then there is no holder to wait for.
    async fn has_expired(&self, mut known: Snapshot) -> bool {
        if !self.store_clock {
            return false;
        }
        let (store, sessions) = (self.store, Sessions::new());
        fetch_store_time(store, &mut known, DEFAULT_REQUEST_TIMEOUT).await;
        let evidence = known.evidence(store.clock.now(), Some(store.time_margin()), &sessions);
        known.record.iter().flat_map(|record| &record.holders).all(|lease| {
            lease.own_ttl().is_some()
                && matches!(check_expiry(lease, &evidence), Expiry::Expired(_))
        })
    }

    /// Writes the marks into the sessions of their holders. By force, also checks the sessions of waiters.
    async fn tell_sessions(
        &self,
        record: &Record,
        marks: &[PendingBreak],
    ) -> Result<BTreeMap<HolderId, SessionFate>> {
        let waiters = record.waiters.iter().filter(|_| self.order.expected.is_none());
        let mut sessions: BTreeMap<_, _> =
            waiters.map(|ticket| (ticket.session, Vec::new())).collect();
        for mark in marks {
            if let Some(session) = record.entry(mark.id).and_then(|lease| lease.session) {
                sessions.entry(session).or_default().push(mark.clone());
            }
        }
        let fates =
            try_join_all(sessions.iter().map(|(id, marks)| self.tell(*id, Some(marks)))).await?;
        Ok(sessions.into_keys().zip(fates).collect())
    }

    /// Writes `marks` into a session. Ends it if they are unknown, or if it has expired. By force, replaces a
    /// damaged record.
    async fn tell(&self, session: HolderId, marks: Option<&[PendingBreak]>) -> Result<SessionFate> {
        let (store, name) = (self.store, session.to_string());
        let key = key::key_of(Kind::Session, &store.prefix, &name)?;
        let handle = self.handle.session_record(session)?;
        for _ in 0..MAX_CONFLICTS {
            let known = handle.load().await?;
            let now = store.clock.now();
            let (fate, record) = match (known.record.as_deref(), known.corruption.as_deref()) {
                (Some(record), _) if !record.holders.is_empty() => match marks {
                    Some(marks) if !self.has_expired(known.clone()).await => {
                        (SessionFate::Open, session::add_breaks(record, marks))
                    }
                    _ => (SessionFate::Ended, Some(session::end(record, now.wall))),
                },
                (_, None) => (SessionFate::Ended, None),
                (_, Some((error, _))) if self.order.expected.is_some() => {
                    return Err(unreadable_session(self.name, &key, error.clone()));
                }
                // The owner finds a foreign record, and has lost the session (hazard H10).
                (_, Some(_)) => (
                    SessionFate::Repaired,
                    Some(Record::free(Kind::Session, 1, FencingToken::ZERO.next())),
                ),
            };
            let Some(record) = record else { return Ok(fate) };
            if handle.save(&known, &record).await? {
                return Ok(fate);
            }
        }
        Err(too_many_conflicts(&name))
    }
}

/// The name of an operator for the history: `by`, or else this process and its host.
///
/// # Errors
/// The name or the operator's reason is too long for a record.
pub(super) fn author(by: Option<&str>, reason: Option<&str>) -> Result<String> {
    if by.into_iter().chain(reason).any(|text| text.len() > MAX_TEXT) {
        let message = format!("the reason or name has more than {MAX_TEXT} bytes");
        return Err(Error::new(ErrorKind::InvalidOptions, message));
    }
    let this_process = || Owner::of_this_process(String::new(), None).to_string();
    Ok(by.map_or_else(this_process, str::to_owned))
}

/// Refuses a record without a holder, or without the expected one.
fn check_expected(name: &str, record: &Record, expected: Option<FencingToken>) -> Result<()> {
    if let Some(done) = &record.done {
        let why = format!("its run with token {} has finished", done.token);
        return Err(not_held(name, &why).with_hint(
            "nothing was changed; `forget` erases the result, so that the work runs again",
        ));
    }
    let present: Vec<_> = record.holders.iter().map(|lease| lease.token).collect();
    let Some(&found) = present.first() else {
        let why = match record.kind == Kind::Latch {
            true => format!("it is {}, which nobody holds", record.kind.described()),
            false => "nobody holds it".to_owned(),
        };
        return Err(not_held(name, &why));
    };
    let is_reserved =
        |token| record.holders.iter().any(|lease| record.may_have_issued(lease, token));
    let Some(expected) = expected.filter(|it| !present.contains(it) && !is_reserved(*it)) else {
        return Ok(());
    };
    let present: Vec<_> = present.iter().map(ToString::to_string).collect();
    let message = format!(
        "{name:?} is held with token {}, not {expected}: check the holder before you break the lease",
        present.join(", ")
    );
    Err(Error::new(ErrorKind::TokenMismatch { found }, message))
}

fn is_held_with(record: &Record, id: HolderId, token: FencingToken) -> bool {
    record.entry(id).is_some_and(|lease| record.may_have_issued(lease, token))
}

/// Refuses to free a lease at once on the strength of a token, if a later holder may have it. The operator only knows
/// that the holder of that token has ended, and the later one would work beside the next.
fn check_not_handed_off(name: &str, record: &Record, meant: &[HolderInfo]) -> Result<()> {
    let mut leases = meant.iter().filter_map(|holder| record.entry(holder.id));
    let Some(lease) = leases.find(|lease| record.may_have_handed_off(lease)) else { return Ok(()) };

    let message = format!(
        "{name:?} cannot be freed at once by a token: its lease may have been handed off, so its holder may have \
         any token from {} to {}",
        lease.token, record.token
    );
    let hint = format!(
        "break it without `now`, which waits until the holder has stopped; or by force, if you know that all \
         work of {} has ended",
        lease.owner.known
    );
    Err(Error::new(ErrorKind::TokenMismatch { found: lease.token }, message).with_hint(hint))
}

fn not_held(name: &str, why: &str) -> Error {
    Error::new(ErrorKind::NotHeld, format!("{name:?} cannot be broken: {why}"))
}
