//! Erasing the result or the failed attempts of work that runs once, so that it runs again.
//!
//! This is apart from a break on purpose. An operator who wants to stop a hung run must never erase
//! the success of a run that finished a moment earlier, and one who wants to erase a result must
//! never stop a run.

use proto::lease::DEFAULT_REQUEST_TIMEOUT;
use proto::machine::{MAX_CONFLICTS, Snapshot, too_many_conflicts};
use proto::protocol::once;
use proto::record::{Kind, PendingBreak, Record};
use proto::types::error::{Error, ErrorKind, Result};
use proto::types::holder::HolderId;
use proto::types::token::FencingToken;
use serde::Serialize;

use crate::admin::break_lease::operator_name;
use crate::driver::LockTarget;
use crate::inspect::{Completed, LockInfo};
use crate::storage::RecordStore;

/// A request to erase a result or failed attempts: see [`Once::forget`](crate::once::Once::forget).
#[derive(Clone, Debug)]
#[must_use = "`Once::forget` carries out the request"]
pub struct Forget {
    expected: Option<FencingToken>,
    reason: Option<String>,
    by: Option<String>,
}

impl Forget {
    /// Erases only the result of the run with this token. If a colleague was faster and the work
    /// has run again since, the new result is safe. For a key that has failed, this is the token of
    /// its [last failure](crate::inspect::LockInfo::last_failure).
    pub fn expecting(token: FencingToken) -> Self {
        Self { expected: Some(token), ..Self::force() }
    }

    /// Erases the result or the failed attempts that are in the record now.
    pub fn force() -> Self {
        Self { expected: None, reason: None, by: None }
    }

    /// The reason, for the history. At most 1,024 bytes.
    pub fn reason(self, reason: impl Into<String>) -> Self {
        Self { reason: Some(reason.into()), ..self }
    }

    /// The operator, for the history. At most 1,024 bytes. Default: this process and its host.
    pub fn by(self, by: impl Into<String>) -> Self {
        Self { by: Some(by.into()), ..self }
    }
}

/// The data that [`Once::forget`](crate::once::Once::forget) erased: a result, or failed attempts.
#[derive(Clone, Debug, Serialize)]
#[non_exhaustive]
pub struct Forgotten {
    /// The result, if the key was done.
    #[serde(flatten)]
    pub done: Option<Completed>,
    /// The number of failed attempts. It is 0 if the key was done.
    pub attempts: u32,
}

/// Erases the result or the failed attempts in the record of `target`, and returns them.
pub(crate) async fn run(target: &LockTarget, request: Forget) -> Result<Forgotten> {
    let Forget { expected, reason, by } = request;
    let by = Some(operator_name(by.as_deref(), reason.as_deref())?);
    let handle = target.record()?;
    let key = target.name.clone();
    let store = target.client.store.clone();

    // What the history will say. Its new id lets us recognise our own write.
    let forgetting = PendingBreak { id: HolderId::from_random(store.rng.bits()), by, reason };

    let work = async move {
        // A store that ignores conditions would let our write replace a run that began after our
        // read.
        store.ensure_basic_check().await?;

        // Every attempt aims at the result that the first one saw, even under `force`. The work may
        // run again between two attempts, and its new result must stay.
        let mut aimed_at: Option<(FencingToken, Forgotten)> = None;
        for _ in 0..MAX_CONFLICTS {
            let snapshot = handle.load().await?;
            let Some(current) = snapshot.readable(&key)? else {
                return Err(no_result(&key, "it has never run"));
            };

            // An earlier attempt was applied, although it looked like a conflict. Without this
            // check, we would report that there is nothing to forget.
            if let Some((_, forgotten)) = &aimed_at
                && current.history_entry(forgetting.id).is_some()
            {
                return Ok(forgotten.clone());
            }

            refuse_run(&store, &key, &snapshot).await?;
            let expected = aimed_at.as_ref().map(|(token, _)| *token).or(expected);
            let token = run_to_forget(&key, current, expected)?;
            let done = current.done.as_deref().cloned().map(Completed::from);
            let forgotten = Forgotten { done, attempts: current.attempts };
            let erased = once::forget(current, forgetting.clone(), store.clock.now().wall);
            if handle.save(&snapshot, &erased).await? {
                tracing::warn!(key, by = forgetting.by, reason = forgetting.reason, "forgot a key");
                return Ok(forgotten);
            }
            aimed_at = Some((token, forgotten));
        }
        Err(too_many_conflicts(&key))
    };
    target.client.call(work).await
}

/// Fails if the record has a run, and says whether that seems to be alive.
async fn refuse_run(store: &RecordStore, key: &str, snapshot: &Snapshot) -> Result<()> {
    let Some(record) = snapshot.record() else { return Ok(()) };
    let Some(run) = record.run() else { return Ok(()) };

    let store_time =
        store.time_without_request(snapshot.store_time(), DEFAULT_REQUEST_TIMEOUT).await;
    let now = store.clock.now();
    let written = snapshot.last_modified();
    let info =
        LockInfo::with_expiry_checked(key, record, written, store_time, now, store.time_margin());
    if info.seems_expired(now.wall.into()) {
        return Err(no_result(key, &format!("the run of {} died or was cut off", *run.owner))
            .with_hint(
                "nothing was changed; the next call takes over, or a break removes that run",
            ));
    }
    Err(no_result(key, &format!("{} is running it", *run.owner))
        .with_hint("nothing was changed; a break stops a run that hangs"))
}

/// The token of the run that has left the result in `record`, or else its last failed attempt. It is
/// an error if there is neither, or if that is another run than the `expected` one.
fn run_to_forget(
    key: &str,
    record: &Record,
    expected: Option<FencingToken>,
) -> Result<FencingToken> {
    if record.kind != Kind::Once {
        return Err(no_result(key, "it has never run as a key"));
    }
    let (what, found) = match &record.done {
        Some(done) => ("result", done.token),
        None if record.attempts > 0 => {
            ("last failure", record.last_failure().map_or(record.token, |hold| hold.token))
        }
        None if record.period.is_some() => ("period", record.token),
        None => return Err(no_result(key, "the next caller runs the work anyway")),
    };
    match expected {
        Some(expected) if expected != found => {
            let message = format!(
                "the {what} of {key:?} has token {found}, not {expected}: check it before you forget it"
            );
            Err(Error::new(ErrorKind::TokenMismatch, message))
        }
        _ => Ok(found),
    }
}

fn no_result(key: &str, why: &str) -> Error {
    Error::new(ErrorKind::NotHeld, format!("{key:?} has no result to forget: {why}"))
}
