//! A waiter's ticket: its place in the queue of a lock.
//!
//! The queue of a lock is a folder, and each ticket is one object in it. The *name* of the object
//! says who waits, since when and for what, so that one listing shows the whole queue:
//!
//! ```text
//! <since>=<id>=<ttl_ms>=<access>=<pid>=<host>=<label>[=<note>]
//! 1795227959644002=0b6f2f5e-6c0f-4a53-9d0e-3b0b6a1f7c21=30000=x1=4711=worker-7=nightly-etl
//! ```
//!
//! The *body* of the object is a record with one lease, which the waiter renews. That is how others tell
//! whether the waiter is still alive, and it keeps the waiter's entry alive after its admission.
//!
//! A *priority ticket* has the access `x0`. Its owner does not wait for the lock, but for a pause in
//! which it can write the record.

use std::sync::Arc;
use std::time::Duration;

use serde::{Serialize, Serializer};

use crate::record::error::unexpected;
use crate::record::fields::{Decoded, Fields};
use crate::record::kind::Mode;
use crate::record::limits::{MAX_PERMITS, MAX_TICKET_NAME, MAX_TTL, MIN_TTL};
use crate::types::holder::{HolderId, Owner};
use crate::types::time::WallTime;

/// Separates the parts of a name. Host names have dots and hyphens, but never this character.
const SEPARATOR: char = '=';
/// How many parts of a name come before those that describe the owner.
const PARTS_BEFORE_OWNER: usize = 4;

/// What the name of a ticket says.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Ticket {
    /// When the waiter began to wait. This decides the order of the queue.
    pub since: WallTime,
    /// The id of the ticket.
    pub id: HolderId,
    /// The TTL of an entry that is made from it. The ticket itself has at most this TTL, and begins with
    /// the [`waiting_ttl`](Self::waiting_ttl).
    pub ttl: Duration,
    /// The mode that the waiter asks for.
    pub mode: Mode,
    /// The number of permits that the waiter asks for. It is 0 in a priority ticket.
    pub permits: u32,
    /// A listing may have thousands of tickets, and few of their owners are ever looked at. So the
    /// owner stays encoded in the name until somebody asks for it.
    name: Arc<str>,
}

impl Ticket {
    /// The longest TTL of a ticket while it waits. A dead waiter holds up the queue until its ticket
    /// expires, which must not take hours just because it has asked for a long lease.
    pub const MAX_WAITING_TTL: Duration = Duration::from_secs(60);

    /// Its own TTL, until its owner extends that in order to hold the lock under it.
    pub fn waiting_ttl(&self) -> Duration {
        self.ttl.min(Self::MAX_WAITING_TTL)
    }

    /// The ticket of a waiter. The texts of `owner` are cut if the name has no room for them.
    pub fn new(
        since: WallTime,
        id: HolderId,
        ttl: Duration,
        mode: Mode,
        permits: u32,
        owner: &Owner,
    ) -> Self {
        let letter = match mode {
            Mode::Exclusive => 'x',
            Mode::Shared => 's',
        };
        let pid = owner.pid.map(|pid| pid.to_string()).unwrap_or_default();
        let time = Self::names_from(since);
        let start = format!("{time}={id}={}={letter}{permits}={pid}", ttl.as_millis());

        let mut texts = vec![owner.host.as_str(), owner.label.as_str()];
        texts.extend(owner.note.as_deref());

        // All texts get the same limit, so only the longest are cut. Few names need a second try.
        let mut limit = Owner::MAX_LABEL;
        loop {
            let mut name = start.clone();
            for text in &texts {
                name.push(SEPARATOR);
                name.push_str(&escape(text, limit));
            }
            if name.len() <= MAX_TICKET_NAME {
                return Self { since, id, ttl, mode, permits, name: name.into() };
            }
            limit -= 4;
        }
    }

    /// A priority ticket. It never becomes an entry, so it describes no owner.
    pub fn with_priority(since: WallTime, id: HolderId, ttl: Duration) -> Self {
        Self::new(since, id, ttl, Mode::Exclusive, 0, &Owner::default())
    }

    /// A ticket like this one, but with another `id`.
    pub fn with_id(&self, id: HolderId) -> Self {
        Self::new(self.since, id, self.ttl, self.mode, self.permits, &self.owner())
    }

    /// Whether it only asks others to leave the record alone for a moment.
    pub fn has_priority(&self) -> bool {
        self.permits == 0
    }

    /// Parses the name of a ticket. Returns `None` if another version or program has chosen it.
    pub fn from_name(name: &str) -> Option<Self> {
        if !is_well_spelled(name) {
            return None;
        }
        let mut parts = name.split(SEPARATOR);
        let since = WallTime::from_micros(parts.next()?.parse().ok()?);
        let id = parts.next()?.parse().ok()?;
        let ttl = Duration::from_millis(parts.next()?.parse().ok()?);
        let (mode, permits) = match parts.next()?.split_at_checked(1)? {
            ("x", permits) => (Mode::Exclusive, permits.parse().ok()?),
            ("s", permits) => (Mode::Shared, permits.parse().ok()?),
            _ => return None,
        };
        let label = parts.nth(2)?;

        // The ticket may become an entry, and such values would make the record unreadable.
        let least_permits = if mode == Mode::Exclusive { 0 } else { 1 };
        let fits_into_record = (MIN_TTL..=MAX_TTL).contains(&ttl)
            && (least_permits..=MAX_PERMITS).contains(&permits)
            && label.len() <= Owner::MAX_LABEL;
        if !fits_into_record {
            return None;
        }
        Some(Self { since, id, ttl, mode, permits, name: name.into() })
    }

    /// The name of the ticket's object, without the suffix that all tickets have.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Its place in the queue. Of two tickets, the one with the smaller place goes first.
    pub fn place(&self) -> (WallTime, HolderId) {
        let since = if self.has_priority() { WallTime::from_micros(i64::MIN) } else { self.since };
        (since, self.id)
    }

    /// A text that sorts before the names of all tickets from `since` on, and after all earlier ones.
    pub fn names_from(since: WallTime) -> String {
        format!("{:016}", since.micros())
    }

    /// The waiter's description. A text that did not fit into the name ends with `…`.
    pub fn owner(&self) -> Owner {
        let mut parts = self.name.split(SEPARATOR).skip(PARTS_BEFORE_OWNER);
        let pid = parts.next().and_then(|pid| pid.parse().ok());
        let host = unescape(parts.next().unwrap_or_default());
        let label = unescape(parts.next().unwrap_or_default());
        Owner { label, host, pid, note: parts.next().map(unescape) }
    }

    /// Reads the name of a ticket from the field `key`.
    ///
    /// With a name that is none, contenders would look for the ticket in the wrong place. They would
    /// find nothing there, and take the lock from a holder that is alive.
    pub(super) fn decode(fields: &mut Fields, key: &str) -> Decoded<Self> {
        let name = fields.text(key, MAX_TICKET_NAME)?;
        let fault = || unexpected("the name of a ticket", format!("{name:?}"));
        Self::from_name(&name).ok_or_else(|| fields.error(key, fault()))
    }
}

/// A record refers to a ticket by its name.
impl Serialize for Ticket {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(&self.name)
    }
}

/// Whether `name` is short enough for a ticket, and has only characters that every store keeps.
fn is_well_spelled(name: &str) -> bool {
    let is_allowed = |character| is_kept(character) || character == '_' || character == SEPARATOR;
    name.len() <= MAX_TICKET_NAME && name.chars().all(is_allowed)
}

/// Whether `character` stands for itself in a name.
fn is_kept(character: char) -> bool {
    character.is_ascii_alphanumeric() || matches!(character, '-' | '.')
}

/// Spells `text` in at most `limit` bytes, without characters that a store would encode.
///
/// A text that needs more is cut, and then ends with [`Owner::CUT`] so that nobody takes it for the
/// whole name of a host or a job.
fn escape(text: &str, limit: usize) -> String {
    let whole: String = text.chars().map(escape_char).collect();
    if whole.len() <= limit {
        return whole;
    }

    let mark = escape_char(Owner::CUT);
    let mut escaped = String::new();
    for piece in text.chars().map(escape_char) {
        if escaped.len() + piece.len() + mark.len() > limit {
            break;
        }
        escaped.push_str(&piece);
    }
    escaped + &mark
}

/// Each byte of a character that is not kept becomes `_` and two hexadecimal digits.
fn escape_char(character: char) -> String {
    if is_kept(character) {
        return character.to_string();
    }
    character.encode_utf8(&mut [0; 4]).bytes().map(|byte| format!("_{byte:02x}")).collect()
}

/// Reverses [`escape`].
fn unescape(text: &str) -> String {
    percent_encoding::percent_decode_str(&text.replace('_', "%")).decode_utf8_lossy().into_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    const EXAMPLE: &str =
        "1795227959644002=0b6f2f5e-6c0f-4a53-9d0e-3b0b6a1f7c21=30000=x1=4711=worker-7=nightly-etl";

    fn ticket_of(owner: &Owner) -> Ticket {
        let since = WallTime::from_micros(i64::MIN);
        Ticket::new(since, HolderId::from_random(7), MAX_TTL, Mode::Shared, MAX_PERMITS, owner)
    }

    #[test]
    fn name_has_the_documented_form() {
        let parsed = Ticket::from_name(EXAMPLE).unwrap();
        let Ticket { since, id, ttl, mode, permits, .. } = parsed;
        assert_eq!((ttl, mode, permits), (Duration::from_secs(30), Mode::Exclusive, 1));
        assert_eq!(Ticket::new(since, id, ttl, mode, permits, &parsed.owner()).name(), EXAMPLE);
    }

    #[test]
    fn priority_ticket_survives_its_name_and_goes_before_earlier_tickets() {
        let earlier = Ticket::from_name(EXAMPLE).unwrap();
        let ticket = Ticket::with_priority(earlier.since.plus(MAX_TTL), earlier.id, MIN_TTL);

        assert_eq!(Ticket::from_name(ticket.name()).as_ref(), Some(&ticket));
        assert!(ticket.has_priority() && ticket.place() < earlier.place());
    }

    #[test]
    fn owner_with_any_characters_survives_the_name() {
        let owner = Owner {
            label: "ana@büro =_%41".to_owned(),
            host: "ip-10-0-1-23.eu-west-1.compute.internal".to_owned(),
            pid: None,
            note: Some("a/b\n".to_owned()),
        };
        assert_eq!(Ticket::from_name(ticket_of(&owner).name()).unwrap().owner(), owner);
    }

    #[test]
    fn only_the_longest_texts_are_cut() {
        let owner = Owner {
            label: "ü".repeat(64),
            host: "worker-7".to_owned(),
            pid: Some(u32::MAX),
            note: Some("n".repeat(Owner::MAX_NOTE)),
        };
        let parsed = Ticket::from_name(ticket_of(&owner).name()).unwrap().owner();
        assert_eq!(parsed.host, "worker-7");
        assert!(parsed.label.starts_with("üü") && parsed.label.ends_with(Owner::CUT));
        assert!(parsed.note.unwrap().ends_with(Owner::CUT));
    }

    #[test]
    fn name_that_would_spoil_a_record_is_no_ticket() {
        let long_label = "l".repeat(Owner::MAX_LABEL + 1);
        for (part, replacement) in [
            ("=30000=", "=999="),
            ("=x1=", "=s0="),
            ("=x1=", "=y1="),
            ("=worker-7=nightly-etl", ""),
            ("worker-7", "a/b"),
            ("nightly-etl", long_label.as_str()),
        ] {
            assert_eq!(
                Ticket::from_name(&EXAMPLE.replace(part, replacement)),
                None,
                "{replacement}"
            );
        }
    }
}
