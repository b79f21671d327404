//! The name of a ticket object. It has all that a [`Ticket`] for a lock has, so a listing suffices to read it.

use std::time::Duration;

use crate::record::{MAX_TTL, MIN_TTL, Mode, Ticket};
use crate::types::holder::Owner;
use crate::types::time::WallTime;
use crate::types::token::FencingToken;

/// The longest escaped label and host name, in bytes. Longer ones are cut. A file name has up to 255 bytes.
const MAX_TEXT: usize = 30;

impl Ticket {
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
/// The result is cut to [`MAX_TEXT`] bytes.
fn escape(text: &str) -> String {
    let mut escaped = String::new();
    for char in text.chars().map(escape_char) {
        if escaped.len() + char.len() > MAX_TEXT {
            break;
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
    let mut parts = text.split('_');
    let mut bytes = parts.next()?.as_bytes().to_vec();
    for part in parts {
        let (byte, rest) = part.split_at_checked(2)?;
        bytes.push(u8::from_str_radix(byte, 16).ok()?);
        bytes.extend_from_slice(rest.as_bytes());
    }
    String::from_utf8(bytes).ok().filter(|text| !text.contains(char::is_control))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::holder::HolderId;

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
        ticket.owner = Owner::default();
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
            assert!(long.owner.label.starts_with(&read.owner.label));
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
