//! Erasing the result of work that ran once, so that it runs again.
//!
//! This is apart from a break on purpose. An operator who wants to stop a hung run must never erase
//! the success of a run that finished a moment earlier, and one who wants to erase a result must
//! never stop a run.

use crate::admin::break_lease::operator_name;
use crate::driver::LockTarget;
use crate::driver::update::RecordAccess;
use crate::inspect::Completed;
use crate::machine::{MAX_CONFLICTS, too_many_conflicts};
use crate::protocol::once;
use crate::record::{OnceResult, PendingBreak, Record};
use crate::types::error::{Error, ErrorKind, Result};
use crate::types::holder::HolderId;
use crate::types::token::FencingToken;

/// A request to erase a result: see [`Once::forget`](crate::once::Once::forget).
#[derive(Clone, Debug)]
#[must_use = "`Once::forget` carries out the request"]
pub struct Forget {
    expected: Option<FencingToken>,
    reason: Option<String>,
    by: Option<String>,
}

impl Forget {
    /// Erases only the result of the run with this token. If a colleague was faster and the work
    /// has run again since, the new result is safe.
    pub fn expecting(token: FencingToken) -> Self {
        Self { expected: Some(token), ..Self::force() }
    }

    /// Erases the result that is in the record now, whichever run it came from.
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

/// Erases the result in the record of `target`, and returns it.
pub(crate) async fn run(target: &LockTarget, request: Forget) -> Result<Completed> {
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
        let mut aimed_at: Option<OnceResult> = None;
        for _ in 0..MAX_CONFLICTS {
            let snapshot = handle.load().await?;
            let Some(current) = snapshot.readable(&key)? else {
                return Err(no_result(&key, "it has never run"));
            };

            // An earlier attempt was applied, although it looked like a conflict. Without this
            // check, we would report that there is nothing to forget.
            if let Some(result) = &aimed_at
                && current.history_entry(forgetting.id).is_some()
            {
                return Ok(result.clone().into());
            }

            let expected = aimed_at.as_ref().map(|result| result.token).or(expected);
            let result = expected_result(&key, current, expected)?.clone();
            let erased = once::forget(current, forgetting.clone(), store.clock.now().wall);
            if handle.save(&snapshot, &erased).await? {
                tracing::warn!(
                    key,
                    by = forgetting.by,
                    reason = forgetting.reason,
                    "forgot a result"
                );
                return Ok(result.into());
            }
            aimed_at = Some(result);
        }
        Err(too_many_conflicts(&key))
    };
    target.client.call(work).await
}

/// The result in `record`. It is an error if there is none, or if it is from another run than the
/// `expected` one.
fn expected_result<'a>(
    key: &str,
    record: &'a Record,
    expected: Option<FencingToken>,
) -> Result<&'a OnceResult> {
    let Some(done) = record.done.as_deref() else {
        return Err(match record.holders.first() {
            Some(run) => no_result(key, &format!("{} is running it", *run.owner))
                .with_hint("nothing was changed; a break stops a run that hangs"),
            None => no_result(key, "the next caller runs the work anyway"),
        });
    };
    match expected {
        Some(expected) if expected != done.token => {
            let found = done.token;
            let message = format!(
                "the result of {key:?} has token {found}, not {expected}: check it before you forget it"
            );
            Err(Error::new(ErrorKind::TokenMismatch { found }, message))
        }
        _ => Ok(done),
    }
}

fn no_result(key: &str, why: &str) -> Error {
    Error::new(ErrorKind::NotHeld, format!("{key:?} has no result to forget: {why}"))
}
