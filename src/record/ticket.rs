//! A waiter's ticket: its place in the queue of a lock.
//!
//! A ticket has no lease of its own. It names the waiter's *session*, a lease in another record,
//! and is valid until that ends. When its turn comes, the process that releases the lock replaces
//! the ticket by a holder's entry under the same session.
//!
//! That process does not check whether the waiter is alive. So the entry may get a *provisional
//! lease*: a short limit that the waiter lifts by renewing once. A dead waiter then blocks the lock
//! for that short time, and not until its session expires.
//!
//! Many waiters that write their tickets into one record conflict with each other. A waiter may
//! instead create an empty *ticket object* whose name contains the whole ticket. The holder lists
//! these objects, and copies the tickets into the record with its release.

use std::time::Duration;

use serde::Serialize;

use crate::record::fields::{Decoded, Fields};
use crate::record::holder::HolderEntry;
use crate::record::json::{UnknownFields, ms};
use crate::record::kind::{Kind, Mode};
use crate::record::limits::{MAX_TTL, MIN_TTL};
use crate::record::owner::OwnerEntry;
use crate::types::holder::{HolderId, Owner};
use crate::types::time::WallTime;
use crate::types::token::FencingToken;

/// The longest escaped label or host in the name of a ticket object, in bytes. Longer ones are cut,
/// because the whole name must fit into the 255 bytes of a file name.
const MAX_ESCAPED_TEXT: usize = 30;
/// The shortest provisional lease.
const MIN_PROVISIONAL_TTL: Duration = Duration::from_secs(3);
/// How many times longer a provisional lease is than the wait before it.
const PROVISIONAL_TTL_PER_WAIT: u32 = 4;

/// A waiter's place in the queue. It lasts until its session ends.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct Ticket {
    /// The id of the waiting acquisition.
    pub id: HolderId,
    /// The session that keeps the ticket alive, and later the entry.
    pub session: HolderId,
    /// The mode that the waiter asks for.
    pub mode: Mode,
    /// The number of permits that the waiter asks for.
    pub permits: u32,
    /// The TTL of the session.
    #[serde(rename = "ttl_ms", serialize_with = "ms")]
    pub ttl: Duration,
    /// The start of the wait by the waiter's wall clock.
    pub since: WallTime,
    /// The waiter's description.
    pub owner: OwnerEntry,
    /// The smallest token with which the waiter can have been admitted. It is set exactly if the
    /// ticket came from a ticket object.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub earliest_token: Option<FencingToken>,
    #[serde(flatten)]
    unknown: UnknownFields,
}

/// How long the last holders of a lock have kept it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RecentHolds {
    /// So briefly that the next one will probably release before a provisional lease needs
    /// renewing.
    Brief,
    /// Longer, or there were none.
    LongOrUnknown,
}

impl Ticket {
    /// The ticket of an acquisition that has waited since `since`.
    pub(crate) fn new(
        id: HolderId,
        session: HolderId,
        mode: Mode,
        permits: u32,
        ttl: Duration,
        since: WallTime,
        owner: Owner,
    ) -> Self {
        Self {
            id,
            session,
            mode,
            permits,
            ttl,
            since,
            owner: OwnerEntry::new(owner).without_note(),
            earliest_token: None,
            unknown: UnknownFields::new(),
        }
    }

    /// Whether the ticket came from a ticket object.
    ///
    /// A listing can show such an object after its acquisition has ended. The ticket may then have
    /// no waiter, although its session is alive (hazard H46).
    pub(crate) fn is_from_object(&self) -> bool {
        self.earliest_token.is_some()
    }

    /// Turns the ticket into the entry of a holder that is admitted at `now` with `token`.
    pub(crate) fn into_entry(
        self,
        token: FencingToken,
        now: WallTime,
        recent_holds: RecentHolds,
    ) -> HolderEntry {
        let mut provisional_ttl = match recent_holds {
            RecentHolds::Brief => self.short_provisional_ttl(now),
            // Lifting the limit would cost each holder another write.
            RecentHolds::LongOrUnknown => None,
        };
        // If no waiter is behind this ticket, nobody will release the entry, and a live session
        // would keep it forever. So it needs a limit in any case.
        if provisional_ttl.is_none() && self.is_from_object() {
            provisional_ttl = Some(self.ttl);
        }

        let expires_in = provisional_ttl.unwrap_or(self.ttl);
        let mut entry = HolderEntry::acquired(self.id, token, expires_in, now, Owner::default());
        entry.mode = self.mode;
        entry.permits = self.permits;
        entry.session = Some(self.session);
        entry.ttl = self.ttl;
        entry.provisional_ttl = provisional_ttl;
        entry.owner = self.owner;
        entry
    }

    /// The length of a short provisional lease that begins at `now`, if one is worthwhile.
    ///
    /// The waiter does not know when it was admitted, so it must measure the lease from the write
    /// of its ticket (hazard H35). The lease is therefore several times as long as the wait so far,
    /// or the waiter would find it used up.
    fn short_provisional_ttl(&self, now: WallTime) -> Option<Duration> {
        // The waiter's clock is ahead of ours, so we cannot tell how long it has waited.
        if self.since > now {
            return None;
        }
        let waited = now.since(self.since);
        let ttl = waited.saturating_mul(PROVISIONAL_TTL_PER_WAIT).max(MIN_PROVISIONAL_TTL);

        // After a long wait, the lease would not end much sooner than the session of a dead waiter.
        if ttl > self.ttl / 2 {
            return None;
        }
        // The record has whole milliseconds, and our copy must equal what others read.
        Some(Duration::from_millis(ttl.as_millis() as u64))
    }

    /// Reads one element of `waiters`, in a record of this `kind`.
    pub(super) fn decode(mut fields: Fields, kind: Kind) -> Decoded<Self> {
        Ok(Self {
            id: fields.id("id")?,
            mode: kind.decode_mode(&mut fields)?,
            permits: kind.decode_permits(&mut fields)?,
            session: fields.id("session")?,
            ttl: fields.ttl("ttl_ms")?,
            since: fields.time("since")?,
            owner: OwnerEntry::decode(&mut fields)?,
            earliest_token: fields.optional("earliest_token", Fields::token)?,
            unknown: fields.into_unknown(),
        })
    }

    /// The name of this ticket's object.
    ///
    /// The TTL is in milliseconds, and `since` in microseconds since 1970. Only plain locks have
    /// ticket objects, so the mode and the permits are left out.
    pub(crate) fn object_name(&self) -> String {
        let Self { id, session, owner, .. } = self;
        let ttl = self.ttl.as_millis();
        let since = self.since.micros();
        let token = self.earliest_token.unwrap_or(FencingToken::ZERO);
        let pid = owner.pid.map(|pid| pid.to_string()).unwrap_or_default();
        let host = escape(&owner.host);
        let label = escape(&owner.label);
        format!("{id}.{session}.{ttl}.{since}.{token}.{pid}.{host}.{label}")
    }

    /// Parses the name of a ticket object. Returns `None` if another version or program named it.
    pub(crate) fn from_object_name(name: &str) -> Option<Self> {
        let parts: Vec<_> = name.split('.').collect();
        let [id, session, ttl, since, token, pid, host, label] = parts[..] else {
            return None;
        };
        let id = id.parse().ok()?;
        let session = session.parse().ok()?;
        let ttl = Duration::from_millis(ttl.parse().ok()?);
        let since = WallTime::from_micros(since.parse().ok()?);
        let token: FencingToken = token.parse().ok()?;
        let pid = if pid.is_empty() { None } else { Some(pid.parse().ok()?) };
        let owner = Owner { label: unescape(label)?, host: unescape(host)?, pid, note: None };

        // The ticket will be copied into the record, which such values would make unreadable.
        if token > FencingToken::LAST || !(MIN_TTL..=MAX_TTL).contains(&ttl) {
            return None;
        }

        let mut ticket = Self::new(id, session, Mode::Exclusive, 1, ttl, since, owner);
        ticket.earliest_token = Some(token);

        // We delete an object by the name that we derive from its ticket. One that is spelled in
        // another way, such as with leading zeros, could never be deleted.
        (ticket.object_name() == name).then_some(ticket)
    }
}

/// Spells `text` without dots, which separate the parts of a name, and without characters that a
/// store would encode.
///
/// A text that needs more than [`MAX_ESCAPED_TEXT`] bytes is cut, and then ends with [`Owner::CUT`]
/// so that nobody takes it for the whole name of a host or a job.
fn escape(text: &str) -> String {
    let mut escaped = String::new();
    for piece in text.chars().map(escape_char) {
        if escaped.len() + piece.len() > MAX_ESCAPED_TEXT {
            return escaped + &escape_char(Owner::CUT);
        }
        escaped.push_str(&piece);
    }
    escaped
}

/// Keeps ASCII letters, digits and hyphens. Each other byte becomes `_` and two hexadecimal digits.
fn escape_char(character: char) -> String {
    if character.is_ascii_alphanumeric() || character == '-' {
        return character.to_string();
    }
    character.encode_utf8(&mut [0; 4]).bytes().map(|byte| format!("_{byte:02x}")).collect()
}

/// Reverses [`escape`]. Returns `None` unless the result is UTF-8 without control characters.
fn unescape(text: &str) -> Option<String> {
    let bytes = percent_encoding::percent_decode_str(&text.replace('_', "%")).collect();
    String::from_utf8(bytes).ok().filter(|text| !text.contains(char::is_control))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ticket(label: &str, host: &str) -> Ticket {
        let [id, session] = [1, 2].map(HolderId::from_random);
        let owner =
            Owner { label: label.to_owned(), host: host.to_owned(), pid: Some(4711), note: None };
        let since = WallTime::from_micros(1_795_000_000_000_001);
        let ticket =
            Ticket::new(id, session, Mode::Exclusive, 1, Duration::from_secs(30), since, owner);
        Ticket { earliest_token: Some(FencingToken::LAST), ..ticket }
    }

    #[test]
    fn name_has_the_whole_ticket() {
        let mut ticket = ticket("nightly etl", "worker-7.example");
        assert_eq!(Ticket::from_object_name(&ticket.object_name()), Some(ticket.clone()));
        ticket.owner.known = Owner::default();
        assert_eq!(Ticket::from_object_name(&ticket.object_name()), Some(ticket));
    }

    #[test]
    fn long_name_is_cut_and_keeps_its_meaning() {
        for text in ["x", "é", "日", ".", "_"] {
            let mut long = ticket(&text.repeat(40), &text.repeat(80));
            long.ttl = MAX_TTL;
            let name = long.object_name();
            assert!(name.len() <= 250, "{} bytes: {name}", name.len());
            let read = Ticket::from_object_name(&name).unwrap();
            assert_eq!((read.id, read.session, read.ttl), (long.id, long.session, long.ttl));
            assert_eq!(read.object_name(), name);
            assert!(long.owner.label.starts_with(read.owner.label.strip_suffix('…').unwrap()));
        }
    }

    #[test]
    fn other_names_are_ignored() {
        let name = ticket("a", "b").object_name();
        let others = [
            String::new(),
            format!("{name}.more"),
            name.replace(".30000.", ".0030000."),
            name.replace(".30000.", ".5."),
            name.replace(".30000.", ".x."),
            name.replace(".b.", "._00."),
            name.replace(".b.", "._é."),
            name.replacen("-4000-", "-", 1),
        ];
        for other in others {
            assert_eq!(Ticket::from_object_name(&other), None, "{other}");
        }
    }

    fn provisional_ttl(ticket: &Ticket, waited: u64, recent_holds: RecentHolds) -> Option<u64> {
        let now = ticket.since.plus(Duration::from_secs(waited));
        let entry = ticket.clone().into_entry(FencingToken::ZERO, now, recent_holds);
        entry.provisional_ttl.map(|ttl| ttl.as_secs())
    }

    #[test]
    fn provisional_lease_grows_with_the_wait_up_to_half_of_the_ttl() {
        let in_record = Ticket { earliest_token: None, ..ticket("a", "b") };
        assert_eq!(provisional_ttl(&in_record, 0, RecentHolds::Brief), Some(3));
        assert_eq!(provisional_ttl(&in_record, 2, RecentHolds::Brief), Some(8));
        assert_eq!(provisional_ttl(&in_record, 4, RecentHolds::Brief), None);
        assert_eq!(provisional_ttl(&in_record, 0, RecentHolds::LongOrUnknown), None);
    }

    #[test]
    fn ticket_from_an_object_always_gets_a_provisional_lease() {
        assert_eq!(provisional_ttl(&ticket("a", "b"), 0, RecentHolds::LongOrUnknown), Some(30));
    }
}
