//! Tickets, which hold a waiter's place in a lock's queue.
//!
//! A lock's queue is a folder with one object per ticket. The object's *name* encodes who is
//! waiting, since when and for what access, so a single listing shows the whole queue:
//!
//! ```text
//! <since>=<id>=<ttl_ms>=<access>=<pid>=<host>=<label>[=<note>]
//! 1795227959644002=0b6f2f5e-6c0f-4a53-9d0e-3b0b6a1f7c21=30000=x1=4711=worker-7=nightly-etl
//! ```
//!
//! The object's *body* is a record with one lease, which the waiter renews. The lease shows other
//! processes that the waiter is alive. Once the waiter is admitted as a holder, the same lease
//! keeps its entry in the lock's record alive.
//!
//! A *priority ticket* has the access `x0`. Its owner isn't waiting for the lock, but is asking
//! other processes to pause so that it can write the record.

use std::sync::Arc;
use std::time::Duration;

use serde::{Serialize, Serializer};

use crate::record::error::unexpected;
use crate::record::fields::{Decoded, Fields};
use crate::record::kind::Mode;
use crate::record::limits::{MAX_PERMITS, MAX_TICKET_NAME, MAX_TTL, MIN_TTL};
use crate::types::holder::{HolderId, Owner};
use crate::types::time::WallTime;

/// Separates the parts of a name. Unlike dots and hyphens, it never occurs in a host name.
const SEPARATOR: char = '=';
/// The number of parts in a name before those that describe the owner.
const PARTS_BEFORE_OWNER: usize = 4;

/// The parsed name of a ticket.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Ticket {
    /// When the waiter began to wait. Determines the order of the queue.
    pub since: WallTime,
    /// The id of the ticket.
    pub id: HolderId,
    /// The TTL of the entry created when this ticket is admitted. The ticket's own TTL starts at
    /// [`waiting_ttl`](Self::waiting_ttl), and never exceeds this value.
    pub ttl: Duration,
    /// The requested mode.
    pub mode: Mode,
    /// The requested number of permits, or 0 for a priority ticket.
    pub permits: u32,
    /// The encoded name. The owner is decoded from it on demand, because a listing can have
    /// thousands of tickets and few of their owners are ever needed.
    name: Arc<str>,
}

impl Ticket {
    /// The maximum TTL of a waiting ticket. A dead waiter blocks the queue until its ticket
    /// expires, which shouldn't take hours just because it asked for a long lease.
    pub const MAX_WAITING_TTL: Duration = Duration::from_secs(60);

    /// Returns the ticket's own TTL, until its owner extends it to hold the lock under the ticket.
    pub fn waiting_ttl(&self) -> Duration {
        self.ttl.min(Self::MAX_WAITING_TTL)
    }

    /// Creates a waiter's ticket, truncating the strings in `owner` if they don't fit in the name.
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
        let pid = owner.pid.map_or_default(|pid| pid.to_string());
        let time = Self::names_from(since);
        let start = format!("{time}={id}={}={letter}{permits}={pid}", ttl.as_millis());

        let mut texts = vec![owner.host.as_str(), owner.label.as_str()];
        texts.extend(owner.note.as_deref());

        // Apply one limit to all strings, so only the longest are truncated. Lower it until the
        // name fits, which usually happens on the first try.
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

    /// Creates a priority ticket. It never becomes an entry, so its owner is left blank.
    pub fn with_priority(since: WallTime, id: HolderId, ttl: Duration) -> Self {
        Self::new(since, id, ttl, Mode::Exclusive, 0, &Owner::default())
    }

    /// Returns a copy of this ticket with a different `id`.
    pub fn with_id(&self, id: HolderId) -> Self {
        Self::new(self.since, id, self.ttl, self.mode, self.permits, &self.owner())
    }

    /// Whether this is a priority ticket, which only asks other processes to pause their writes.
    pub fn has_priority(&self) -> bool {
        self.permits == 0
    }

    /// Parses a ticket's name. Returns `None` if the name isn't valid, as when it comes from
    /// another version or program.
    pub fn from_name(name: &str) -> Option<Self> {
        if !is_valid_name(name) {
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

        // The ticket may become an entry, so reject values that would make the record unreadable.
        let least_permits = if mode == Mode::Exclusive { 0 } else { 1 };
        let fits_into_record = (MIN_TTL..=MAX_TTL).contains(&ttl)
            && (least_permits..=MAX_PERMITS).contains(&permits)
            && label.len() <= Owner::MAX_LABEL;
        if !fits_into_record {
            return None;
        }
        Some(Self { since, id, ttl, mode, permits, name: name.into() })
    }

    /// Returns the name of the ticket's object, without the suffix common to all tickets.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Returns the ticket's sort key in the queue. The smallest key goes first.
    pub fn place(&self) -> (WallTime, HolderId) {
        let since = if self.has_priority() { WallTime::from_micros(i64::MIN) } else { self.since };
        (since, self.id)
    }

    /// Returns a string that sorts before the name of every ticket dated `since` or later, and
    /// after the name of every earlier ticket.
    pub fn names_from(since: WallTime) -> String {
        format!("{:016}", since.micros())
    }

    /// Decodes the waiter's description. A string that was truncated to fit the name ends with `…`.
    pub fn owner(&self) -> Owner {
        let mut parts = self.name.split(SEPARATOR).skip(PARTS_BEFORE_OWNER);
        let pid = parts.next().and_then(|pid| pid.parse().ok());
        let host = unescape(parts.next().unwrap_or_default());
        let label = unescape(parts.next().unwrap_or_default());
        Owner { label, host, pid, note: parts.next().map(unescape) }
    }

    /// Decodes the ticket name in the field `key`.
    ///
    /// An invalid name must be an error. Otherwise contenders would look for the ticket in the
    /// wrong place, find nothing, and take the lock from a live holder.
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

/// Whether `name` is short enough for a ticket, and uses only characters that all stores preserve.
fn is_valid_name(name: &str) -> bool {
    let is_allowed =
        |character| needs_no_escape(character) || character == '_' || character == SEPARATOR;
    name.len() <= MAX_TICKET_NAME && name.chars().all(is_allowed)
}

/// Whether `character` can appear unescaped in a name.
fn needs_no_escape(character: char) -> bool {
    character.is_ascii_alphanumeric() || matches!(character, '-' | '.')
}

/// Escapes `text` so that no store will encode it, using at most `limit` bytes.
///
/// Longer text is truncated and ends with [`Owner::CUT`], so that it can't be mistaken for the full
/// name of a host or job.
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

/// Escapes `character` if necessary, as `_` and two hexadecimal digits for each UTF-8 byte.
fn escape_char(character: char) -> String {
    if needs_no_escape(character) {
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
