//! Erasing the result of work that ran once, so that it runs again.
//!
//! This is apart from a break on purpose. An operator who wants to stop a hung run must never erase the success of
//! a run that finished a moment earlier, and one who wants to erase a result must never stop a run.

use crate::driver::update::RecordAccess;
use crate::inspect::Completed;
use crate::machine::{MAX_CONFLICTS, too_many_conflicts};
use crate::primitives::break_lease::author;
use crate::primitives::once::Once;
use crate::protocol::once::forget;
use crate::record::{OnceResult, PendingBreak, Record};
use crate::types::error::{Error, ErrorKind, Result};
use crate::types::holder::HolderId;
use crate::types::token::FencingToken;

/// An order to erase a result: see [`Once::forget`].
#[derive(Clone, Debug)]
#[must_use = "`Once::forget` carries out the order"]
pub struct Forget {
    expected: Option<FencingToken>,
    reason: Option<String>,
    by: Option<String>,
}

impl Forget {
    /// Erases only the result of the run with this token. If a colleague was faster and the work has run again
    /// since, the new result is safe.
    pub fn expecting(token: FencingToken) -> Self {
        Self { expected: Some(token), ..Self::force() }
    }

    /// Erases the result that is on record now, whichever run it came from.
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

impl Once {
    /// Erases the result, so that **the next caller runs the work again**, and returns what was erased.
    ///
    /// The history gets a line `forgotten` with the operator and the reason. The token counter stays. A run that is
    /// under way is never touched: [`break_lease`](Self::break_lease) stops one.
    ///
    /// # Errors
    /// - [`NotHeld`](ErrorKind::NotHeld): there is no result, for example because the work is still running.
    /// - [`TokenMismatch`](ErrorKind::TokenMismatch): the result is another run's.
    /// - [`UnreadableRecord`](ErrorKind::UnreadableRecord): the record is damaged. A forced break replaces it.
    ///
    /// # Cancel safety
    /// Dropping the future does not stop a write that has begun.
    pub async fn forget(&self, order: Forget) -> Result<Completed> {
        let Forget { expected, reason, by } = order;
        let by = Some(author(by.as_deref(), reason.as_deref())?);
        let (record, key) = (self.target.record()?, self.key().to_owned());
        let store = self.target.client.store.clone();
        let line = PendingBreak { id: HolderId::from_random(store.rng.bits()), by, reason };

        let work = async move {
            store.ensure_basic_check().await?;

            // Every attempt means the result that the first one saw. The work may run again between two attempts,
            // and its new result must stay.
            let mut meant: Option<OnceResult> = None;
            for _ in 0..MAX_CONFLICTS {
                let known = record.load().await?;
                let found =
                    known.readable(&key)?.ok_or_else(|| no_result(&key, "it has never run"))?;
                if let (Some(done), Some(_)) = (&meant, found.history_entry(line.id)) {
                    // An earlier attempt has landed, although its answer was lost.
                    return Ok(done.clone().into());
                }

                let expected = meant.as_ref().map(|done| done.token).or(expected);
                let done = expected_result(&key, found, expected)?.clone();
                if record.save(&known, &forget(found, line.clone(), store.clock.now().wall)).await?
                {
                    tracing::warn!(key, by = line.by, reason = line.reason, "forgot a result");
                    return Ok(done.into());
                }
                meant = Some(done);
            }
            Err(too_many_conflicts(&key))
        };
        self.target.client.call(work).await
    }
}

/// The result on record, unless there is none or it has another token.
fn expected_result<'a>(
    key: &str,
    record: &'a Record,
    expected: Option<FencingToken>,
) -> Result<&'a OnceResult> {
    let Some(done) = &record.done else {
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
