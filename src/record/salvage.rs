//! Finds what can still be read in a corrupt record.
//!
//! An operator can replace a corrupt record by a free one. Two things from the old record matter
//! for that: its tokens, which must not be issued again, and the sessions of its holders. The bytes
//! may not be JSON at all, so we search them as text.

use std::str::FromStr;

use crate::record::holder::SessionAddress;
use crate::record::ticket::Ticket;
use crate::types::holder::HolderId;
use crate::types::token::FencingToken;

/// What the replacement of a corrupt record needs to know. Any of it may be missing.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SalvagedFields {
    /// The largest token that was found. Later tokens must be larger.
    pub(crate) token: Option<FencingToken>,
    /// The sessions of the holders, which must be ended. These holders renew only their sessions,
    /// so they would not notice that their entries are gone.
    pub(crate) sessions: Vec<SessionAddress>,
}

impl SalvagedFields {
    pub(crate) fn from_bytes(bytes: &[u8]) -> Self {
        let text = String::from_utf8_lossy(bytes);

        // A token from anywhere in the text will do, since starting too high does no harm.
        let token = values(&text, "token").into_iter().max();

        // Ending the wrong session does harm, because it ends all locks under it, and a user's
        // payload may have a field `session` too. We write the holders before the payload, so we
        // search only that far.
        let holders = before(&text, "\"payload\"");
        let tickets: Vec<_> = holders.split('"').filter_map(Ticket::from_name).collect();
        let address = |id: HolderId| match tickets.iter().find(|ticket| ticket.id == id) {
            Some(ticket) => ticket.address(),
            None => SessionAddress { id, ticket: None },
        };
        Self { token, sessions: values(holders, "session").into_iter().map(address).collect() }
    }
}

/// The part of `text` before the first `marker`, or all of it if there is none.
fn before<'a>(text: &'a str, marker: &str) -> &'a str {
    text.split(marker).next().unwrap_or_default()
}

/// The values of all fields called `name` in `text` that parse as a `T`.
fn values<T: FromStr>(text: &str, name: &str) -> Vec<T> {
    text.split(&format!("\"{name}\"")).skip(1).filter_map(value_after_key).collect()
}

/// Parses the number or UUID at the start of `rest`, which is the text after the key of a field.
fn value_after_key<T: FromStr>(rest: &str) -> Option<T> {
    let rest = rest.trim_start().strip_prefix(':')?.trim_start();
    let rest = rest.strip_prefix('"').unwrap_or(rest);

    // Some other character must follow. A value at the very end may have been cut off, and the
    // first digits of a token are a much smaller token.
    let (value, _) = rest.split_once(|next: char| !(next.is_ascii_hexdigit() || next == '-'))?;
    value.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::record::document::Record;

    const HELD: &str = include_str!("../../tests/it/format/golden/semaphore.json");

    /// The sessions of its holders: one of a program, and one ticket.
    fn sessions() -> Vec<SessionAddress> {
        let record = Record::decode(HELD.as_bytes()).unwrap();
        record.holders.iter().map(|entry| entry.session_address().unwrap()).collect()
    }

    #[test]
    fn ticket_is_found_with_its_name() {
        let found = SalvagedFields::from_bytes(HELD.as_bytes()).sessions;
        assert_eq!(found, sessions());
        assert!(found[0].ticket.is_none() && found[1].ticket.is_some());
    }

    #[test]
    fn session_in_the_payload_is_ignored() {
        let payload = format!("\"payload\": {{\"session\": \"{}\"}}", HolderId::from_random(1));
        let text = HELD.replace("\"payload\": null", &payload);
        assert_ne!(text, HELD);
        assert_eq!(SalvagedFields::from_bytes(text.as_bytes()).sessions, sessions());
    }

    #[test]
    fn only_complete_values_are_found() {
        let token = FencingToken::new(1_795_227_959_644_002);
        let all = SalvagedFields { token, sessions: sessions() };
        assert_eq!(SalvagedFields::from_bytes(HELD.as_bytes()), all);
        let dense: String = HELD.split_whitespace().collect();
        assert_eq!(SalvagedFields::from_bytes(dense.as_bytes()), all);
        for (end, _) in HELD.char_indices() {
            let part = SalvagedFields::from_bytes(&HELD.as_bytes()[..end]);
            assert!(part.token.is_none() || part.token == token, "{end}: {part:?}");
            for (found, session) in part.sessions.iter().zip(&all.sessions) {
                assert_eq!(found.id, session.id, "{end}");
                assert!(found.ticket.is_none() || found == session, "{end}: {found:?}");
            }
        }
        for nothing in ["", "\"token\"", "\"token\": \"x\"}", "\"token\":-1,", "\"session\": null,"]
        {
            assert_eq!(
                SalvagedFields::from_bytes(nothing.as_bytes()),
                SalvagedFields::default(),
                "{nothing}"
            );
        }
    }
}
