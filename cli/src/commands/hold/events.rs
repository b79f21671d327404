//! Tells the program what happens to its lock.
//!
//! An *event* is one line of JSON on stdout, whose field `event` has its name. `hold --help` lists
//! them, and programs in other languages depend on their names and fields. The functions here build
//! the three events with which a wait can end. All later ones, such as `lost`, `renewed` and
//! `finished`, are built in `mod.rs`, where they are sent.

use leaselock::inspect::{Completed, LockInfo, Owner};
use leaselock::{FencingToken, LeaseStatus, Payload};
use serde::Serialize;
use serde_json::{Value, json};

use crate::acquire::guard::AnyGuard;
use crate::acquire::request::AcquireRequest;

/// The program may start its work. `name` is that of the lock. `previous` says how the last hold
/// ended, so that the program can recover from work that was cut short.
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
    if let Some((period, missed)) = guard.period() {
        event["period"] = period.start_text().into();
        event["period_end"] = period.end_text().into();
        event["missed_periods"] = missed.into();
    }
    // Several locks have a token each. `token` is then `null`, and this object has them by name.
    if let Some(tokens) = tokens.to_json() {
        event["tokens"] = tokens;
    }
    event
}

/// The event `done`. It is no `Value`, because that would sort the members of the result.
#[derive(Serialize)]
struct Done<'a> {
    event: &'static str,
    /// Why the result could not be stored, for example because it was too large.
    #[serde(skip_serializing_if = "Option::is_none")]
    message: Option<&'a str>,
    owner: &'a Owner,
    result: Option<&'a Payload>,
    /// A result may be `null`, so a field of its own says whether there is one.
    result_missing: bool,
    token: u64,
}

/// The work of `--once` has succeeded before.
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

/// The wait has ended without the lock. `owner` is the first holder, or `null` if the record that
/// we saw last had none, for example because the free lock was left to another waiter.
pub(super) fn busy(request: &AcquireRequest, info: &LockInfo) -> Value {
    json!({
        "event": "busy",
        "owner": info.holders.first().map(|holder| &holder.owner),
        "message": request.busy_summary(info),
    })
}

/// The value of the field `deadline`: the end of the lease by the wall clock of this host.
pub(super) fn deadline(status: &LeaseStatus) -> Value {
    humantime::format_rfc3339_millis(status.wall_deadline).to_string().into()
}
