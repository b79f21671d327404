//! Runs a Rust closure for each item that a slot claims. The CLI and the bindings have their own
//! loops.

use std::collections::HashMap;
use std::panic::resume_unwind;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::{fmt, mem};

use proto::types::error::{Error, ErrorKind, Result};

use crate::each::batch::{Batch, Claim};
use crate::each::report::Report;
use crate::each::settings::Settings;
use crate::lease::guard::LockGuard;
use crate::lease::unwind::{self, Panic};
use crate::output::Output;

/// Runs `work` for each item that `batch` claims.
pub(super) async fn work_through<E: fmt::Display>(
    mut batch: Batch,
    work: impl AsyncFn(&str, &LockGuard) -> Result<(), E> + Clone,
    own: &OwnFailures,
) -> Result<Option<Report>> {
    while let Some(Claim { item, key, run }) = batch.next().await? {
        let (attempt, token) = (run.attempt(), run.guard().token());
        let limit = run.guard().time_limit.clone();
        let work = work.clone();
        let attempted = async |guard: &LockGuard| {
            call_once(work, &item, guard).await.map_err(|error| {
                guard.mark_failed_with::<E>();
                AttemptError::Work(format!("{error:#}"))
            })
        };
        // Halt before the release, during which other slots could start items.
        let on_panic = |panic| {
            batch.call().halt();
            own.on_panic(panic)
        };
        let error = match run.with_caught(attempted, on_panic).await {
            Ok(Ok(_)) => continue,
            Ok(Err(error)) => error,
            Err(text) => AttemptError::Work(text),
        };
        let Some(text) = on_attempt_failed(error, &key, attempt)? else { continue };

        let Settings { store, keeps_output, .. } = &batch.call().settings;
        if *keeps_output {
            Output::new(store.clone(), key).keep_or_warn(token, &text, limit).await;
        }
        own.lock().texts.insert((item, attempt), text);
    }

    Ok(batch.into_report())
}

/// What the work of one call has failed with, which the store doesn't have.
#[derive(Default)]
pub(super) struct OwnFailures(Mutex<Failures>);

#[derive(Default)]
struct Failures {
    /// The messages, keyed by item and attempt number.
    texts: HashMap<(String, u32), String>,
    /// Only the first panic is kept, because it may have caused the others.
    panic: Option<Panic>,
}

impl OwnFailures {
    /// Turns the `ends` of the slots into the call's report, or resumes the work's panic.
    pub(super) fn conclude(&self, ends: Vec<Result<Option<Report>>>) -> Result<Report> {
        let Failures { mut texts, panic } = mem::take(&mut *self.lock());
        if let Some(panic) = panic {
            resume_unwind(panic);
        }
        let reports = ends.into_iter().collect::<Result<Vec<_>>>()?;
        let mut report = reports.into_iter().flatten().next().unwrap_or_default();

        // The store has only each error's type, so use the message if this call made the attempt.
        for failure in &mut report.failures {
            if let Some(text) = texts.remove(&(failure.item.clone(), failure.attempts)) {
                failure.reason = text;
            }
        }
        Ok(report)
    }

    /// Keeps `panic` for the end of the call, and returns its message.
    fn on_panic(&self, panic: Panic) -> String {
        let text = unwind::describe(&panic);
        self.lock().panic.get_or_insert(panic);
        text
    }

    fn lock(&self) -> MutexGuard<'_, Failures> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Distinguishes the work's errors from ours, even if the work uses this library too.
enum AttemptError {
    Work(String),
    Library(Error),
}

impl From<Error> for AttemptError {
    fn from(error: Error) -> Self {
        Self::Library(error)
    }
}

/// Calls `work` by value, because the compiler can't prove that the future from a call by reference
/// is `Send`.
async fn call_once<T>(
    work: impl AsyncFnOnce(&str, &LockGuard) -> T,
    item: &str,
    guard: &LockGuard,
) -> T {
    work(item, guard).await
}

/// Logs a failed attempt, and returns the work's error message if there is one. Returns the `error`
/// if it's fatal to the call.
fn on_attempt_failed(error: AttemptError, key: &str, attempt: u32) -> Result<Option<String>> {
    match error {
        AttemptError::Work(error) => {
            tracing::warn!(key, attempt, %error, "the work of an item failed");
            Ok(Some(error))
        }
        // Not fatal: `Batch::next` finds out what happened to the item.
        AttemptError::Library(error) if error.kind() == ErrorKind::Lost => {
            tracing::warn!(key, attempt, %error, "the lease of an item was lost");
            Ok(None)
        }
        AttemptError::Library(error) => Err(error),
    }
}
