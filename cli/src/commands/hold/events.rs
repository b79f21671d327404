//! Events, which tell the program what is happening to its lock.
//!
//! An *event* is one line of JSON on stdout, with its name in the `event` field. `hold --help`
//! lists them all. Programs in other languages depend on the event names and fields.
//!
//! This module builds the three events that can end a wait. Later events, such as `lost`, `renewed`
//! and `finished`, are built where they're sent, in `mod.rs`.

use leaselock::inspect::{Completed, LockInfo, Owner};
use leaselock::{FencingToken, LeaseStatus, Payload};
use serde::Serialize;
use serde_json::{Value, json};

use crate::acquire::guard::AnyGuard;
use crate::acquire::request::AcquireRequest;

/// Builds the `held` event for lock `name`, which tells the program that it may start work.
///
/// The `previous` field says how the last hold ended, so that the program can recover from
/// interrupted work.
pub(super) fn held(guard: &AnyGuard, name: &str) -> Value {
    let tokens = guard.tokens(name);
    let mut event = json!({
        "event": "held",
        "token": tokens.one().map(FencingToken::get),
        "previous": guard.previous().map(|past| past.ended),
    });
    if let Some(reason) = guard.previous().and_then(|past| past.reason) {
        event["previous_reason"] = reason.into();
    }
    if let Some(number) = guard.attempt() {
        event["attempt"] = number.into();
    }
    if let Some(key) = guard.key() {
        event["key"] = key.into();
    }
    if let Some((period, missed)) = guard.period() {
        event["period"] = period.start_text().into();
        event["period_end"] = period.end_text().into();
        event["missed_periods"] = missed.into();
    }
    // With several locks, `token` is `null` and `tokens` maps each lock's name to its token.
    if let Some(tokens) = tokens.to_json() {
        event["tokens"] = tokens;
    }
    event
}

/// The `done` event. This is a struct because a `Value` would sort the result's object keys.
#[derive(Serialize)]
struct Done<'a> {
    event: &'static str,
    /// Why the result couldn't be stored, for example because it was too large.
    #[serde(skip_serializing_if = "Option::is_none")]
    message: Option<&'a str>,
    owner: &'a Owner,
    result: Option<&'a Payload>,
    /// Distinguishes a missing result from one that is `null`.
    result_missing: bool,
    token: u64,
}

/// Builds the `done` event, which says that the `--once` work has already succeeded.
pub(super) fn done(done: &Completed) -> impl Serialize {
    Done {
        event: "done",
        message: done.result_missing.as_deref(),
        owner: &done.owner,
        result: done.result.as_ref(),
        result_missing: done.result.is_none(),
        token: done.token.get(),
    }
}

/// Builds the `busy` event, which says that the wait ended without the lock.
///
/// `owner` is the first holder. It's `null` if the last record we saw had no holder, for example
/// because the lock was free but it was another waiter's turn.
pub(super) fn busy(request: &AcquireRequest, info: &LockInfo) -> Value {
    json!({
        "event": "busy",
        "owner": info.holders.first().map(|holder| &holder.owner),
        "message": request.busy_summary(info),
    })
}

/// Formats the `deadline` field: when the lease ends, by this host's wall clock.
pub(super) fn deadline(status: &LeaseStatus) -> Value {
    humantime::format_rfc3339_millis(status.wall_deadline).to_string().into()
}
