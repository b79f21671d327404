//! A waiter's ticket. The name of a ticket object has the whole ticket, so a listing suffices to read it.

use std::time::Duration;

use serde::Serialize;

use crate::record::{HolderEntry, MAX_TTL, MIN_TTL, Mode, OwnerEntry, UnknownFields, ms};
use crate::types::holder::{HolderId, Owner};
use crate::types::time::WallTime;
use crate::types::token::FencingToken;

/// The longest escaped label and host name, in bytes. Longer ones are cut. A file name has up to 255 bytes.
const MAX_TEXT: usize = 30;
/// The shortest first lease under a session.
const MIN_FIRST_TTL: Duration = Duration::from_secs(3);
/// How many times longer than the wait before it a first lease is.
const WAITS_PER_FIRST_TTL: u32 = 4;

/// A waiter's place in the queue. It lasts until its session ends.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct Ticket {
    /// The identity of the waiting acquisition.
    pub id: HolderId,
    /// The session that keeps the ticket alive, and later the lease.
    pub session: HolderId,
    /// The mode of the later lease.
    pub mode: Mode,
    /// The number of permits of the later lease.
    pub permits: u32,
    /// The duration of the session after each renewal.
    #[serde(rename = "ttl_ms", serialize_with = "ms")]
    pub ttl: Duration,
    /// The start of the wait by the waiter's wall clock, for people.
    pub since: WallTime,
    /// The waiter's description.
    pub owner: OwnerEntry,
    /// Only for the ticket of an object: the smallest token that its turn can have.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub earliest_token: Option<FencingToken>,
    #[serde(flatten)]
    pub(super) unknown: UnknownFields,
}

impl Ticket {
    /// The ticket of an acquisition that has waited since `at`.
    pub(crate) fn new(
        id: HolderId,
        session: HolderId,
        mode: Mode,
        permits: u32,
        ttl: Duration,
        at: WallTime,
        owner: Owner,
    ) -> Self {
        let (owner, unknown) = (OwnerEntry::new(owner).without_note(), UnknownFields::new());
        Self { id, session, mode, permits, ttl, since: at, owner, earliest_token: None, unknown }
    }

    /// The lease that replaces the ticket at `at`. If holds are usually `brief`, it begins with a first lease.
    pub(crate) fn admitted(self, token: FencingToken, at: WallTime, brief: bool) -> HolderEntry {
        let first_ttl = self.first_ttl(at).filter(|_| brief);
        // An object may outlive its acquisition, so its session alone must not keep the entry (hazard H46).
        let first_ttl = first_ttl.or(self.earliest_token.map(|_| self.ttl));
        let Self { id, session, mode, permits, ttl, owner, .. } = self;
        let own = HolderEntry::acquired(id, token, first_ttl.unwrap_or(ttl), at, Owner::default());
        HolderEntry {
            mode,
            permits,
            session: Some(session),
            ttl,
            provisional_ttl: first_ttl,
            owner,
            ..own
        }
    }

    /// The duration of the first lease, which the holder counts from its first write. So it is several times
    /// as long as the wait. After a long wait, there is none: its holder would have to renew it at once.
    fn first_ttl(&self, at: WallTime) -> Option<Duration> {
        // The clock of a waiter may be ahead. Its wait is unknown then.
        let waited = (self.since <= at).then(|| at.since(self.since))?;
        let ttl = waited.saturating_mul(WAITS_PER_FIRST_TTL).max(MIN_FIRST_TTL);
        (ttl <= self.ttl / 2).then(|| Duration::from_millis(ttl.as_millis() as u64))
    }

    /// The name: id, session, TTL in milliseconds, microseconds since 1970, earliest token, process id, host and label.
    pub(crate) fn object_name(&self) -> String {
        let Self { id, session, owner, .. } = self;
        let (ttl, since) = (self.ttl.as_millis(), self.since.micros());
        let token = self.earliest_token.unwrap_or(FencingToken::ZERO);
        let pid = owner.pid.map(|pid| pid.to_string()).unwrap_or_default();
        let (host, label) = (escape(&owner.host), escape(&owner.label));
        format!("{id}.{session}.{ttl}.{since}.{token}.{pid}.{host}.{label}")
    }

    /// The ticket with this name. `None` if another version or program named the object.
    pub(crate) fn of_object_name(name: &str) -> Option<Self> {
        let fields: Vec<_> = name.split('.').collect();
        let [id, session, ttl, since, token, pid, host, label] = fields[..] else {
            return None;
        };
        let ttl = Duration::from_millis(ttl.parse().ok()?);
        let since = WallTime::from_micros(since.parse().ok()?);
        let token = token.parse().ok().filter(|token| *token <= FencingToken::LAST)?;
        let pid = if pid.is_empty() { None } else { Some(pid.parse().ok()?) };
        let owner = Owner { label: unescape(label)?, host: unescape(host)?, pid, note: None };
        let (id, session) = (id.parse().ok()?, session.parse().ok()?);
        let ticket = Self::new(id, session, Mode::Exclusive, 1, ttl, since, owner);
        let ticket = Self { earliest_token: Some(token), ..ticket };
        // A name that reads otherwise than it is written could not be deleted.
        let is_valid = (MIN_TTL..=MAX_TTL).contains(&ttl) && ticket.object_name() == name;
        is_valid.then_some(ticket)
    }
}

/// The text in letters, digits and hyphens. Each other byte becomes `_` and two hexadecimal digits.
/// The result is cut after [`MAX_TEXT`] bytes, and then ends with [`Owner::CUT`].
fn escape(text: &str) -> String {
    let mut escaped = String::new();
    for char in text.chars().map(escape_char) {
        if escaped.len() + char.len() > MAX_TEXT {
            return escaped + &escape_char(Owner::CUT);
        }
        escaped.push_str(&char);
    }
    escaped
}

fn escape_char(char: char) -> String {
    if char.is_ascii_alphanumeric() || char == '-' {
        return char.to_string();
    }
    char.encode_utf8(&mut [0; 4]).bytes().map(|byte| format!("_{byte:02x}")).collect()
}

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
        assert_eq!(Ticket::of_object_name(&ticket.object_name()), Some(ticket.clone()));
        ticket.owner.known = Owner::default();
        assert_eq!(Ticket::of_object_name(&ticket.object_name()), Some(ticket));
    }

    #[test]
    fn long_name_is_cut_and_keeps_its_meaning() {
        for text in ["x", "é", "日", ".", "_"] {
            let mut long = ticket(&text.repeat(40), &text.repeat(80));
            long.ttl = MAX_TTL;
            let name = long.object_name();
            assert!(name.len() <= 250, "{} bytes: {name}", name.len());
            let read = Ticket::of_object_name(&name).unwrap();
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
            assert_eq!(Ticket::of_object_name(&other), None, "{other}");
        }
    }
}
