//! What an operator asks for in a break, and what the break reports back.

use std::time::Duration;

use proto::record::{MAX_TEXT, ms};
use proto::types::error::{Error, ErrorKind, Result};
use proto::types::token::FencingToken;
use serde::Serialize;

use crate::inspect::HolderInfo;
use crate::inspect::this_process;

/// A request to break a holder's lease: see [`Lock::break_lease`](crate::Lock::break_lease).
///
/// The holder learns of it at its next renewal. The lock stays busy until the holder releases or
/// drops its guard, or its time is over: about one TTL after the break at most.
///
/// The lock is free immediately, and **its holder may keep working**, in these cases:
/// - The break is for [`now`](Self::now).
/// - The lease has no automatic renewal, and was never renewed.
/// - The break replaces a corrupt record.
#[derive(Clone, Debug)]
#[must_use = "`break_lease` carries out the request"]
pub struct Break {
    pub(super) scope: Scope,
    pub(super) reason: Option<String>,
    pub(super) by: Option<String>,
    /// Whether to remove the entries without waiting for their holders to stop.
    pub(super) now: bool,
}

/// What a break may end.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Scope {
    /// The holder with this token. Corrupt records are errors, because they cannot show who holds
    /// the lock.
    Token(FencingToken),
    /// Every holder, and corrupt records too.
    Force,
    /// Only a corrupt record.
    OnlyCorrupt,
}

/// The result of a [`Break`].
#[derive(Clone, Debug, Serialize)]
#[non_exhaustive]
pub struct BreakOutcome {
    /// The record's token counter. A break does not change it.
    pub token: FencingToken,
    /// The former holder.
    pub holder: Option<HolderInfo>,
    /// The longest TTL of the holders that have yet to stop. `None` if all have left the record.
    #[serde(rename = "pending_ms", serialize_with = "ms")]
    pub pending: Option<Duration>,
    /// The number of waiters that a forced break of a lock without holders removed from the queue.
    pub waiters: usize,
    /// Whether a corrupt record was replaced: the lock's own, or that of a ticket of a holder.
    pub repaired: bool,
}

impl Break {
    /// Breaks only the lease of the holder with this token. A holder that acquired the lock at the
    /// store later is safe.
    ///
    /// Holders that pass one lease on by a [hand-off](crate::Lock::local_handoff) share one entry,
    /// and the record does not show which of them has it. The token of any of them breaks that
    /// lease, and so stops its current holder. For the same reason, the break is refused for such a
    /// lease if it is for [`now`](Self::now).
    pub fn expecting(token: FencingToken) -> Self {
        Self { scope: Scope::Token(token), ..Self::force() }
    }

    /// Breaks every holder. Also replaces a corrupt record: the lock's own, or that of a ticket of
    /// a holder. A record whose holder has reached it by another prefix or link is only replaced
    /// with [`now`](Self::now).
    ///
    /// If nobody holds the lock, this empties its queue, in which a dead waiter may block the
    /// others. Live waiters rejoin it, in any order.
    pub fn force() -> Self {
        Self { scope: Scope::Force, reason: None, by: None, now: false }
    }

    /// Replaces a corrupt record, or another program's lock file. Make sure that its writer has
    /// stopped. A valid record stays, and is not [`repaired`](BreakOutcome::repaired). One that may
    /// come from a newer version is an error.
    pub fn unreadable() -> Self {
        Self { scope: Scope::OnlyCorrupt, ..Self::force() }
    }

    /// Frees the lock immediately, for a holder that is dead. A live one overlaps with the next
    /// holder until its next renewal: only fencing tokens stop it.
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

/// The name of an operator for the history: `by`, or else this process and its host.
///
/// # Errors
/// The name or the operator's reason is too long for a record.
pub(crate) fn operator_name(by: Option<&str>, reason: Option<&str>) -> Result<String> {
    if by.into_iter().chain(reason).any(|text| text.len() > MAX_TEXT) {
        let message = format!("the reason or name has more than {MAX_TEXT} bytes");
        return Err(Error::new(ErrorKind::InvalidOptions, message));
    }

    Ok(match by {
        Some(name) => name.to_owned(),
        None => this_process(String::new(), None).to_string(),
    })
}
