//! Recovers what it can from a corrupt record.
//!
//! An operator can replace a corrupt record with a free one. Doing so requires two things from the
//! old record: its fencing tokens, which must not be issued again, and the tickets that keep its
//! holders alive. The bytes may not be valid JSON, so we search them as plain text.

use crate::record::ticket::Ticket;
use crate::types::token::FencingToken;

/// The values needed to replace a corrupt record. Any of them may be missing.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SalvagedFields {
    /// The largest token found. Future tokens must be larger.
    pub token: Option<FencingToken>,
    /// The holders' tickets, which must be ended. These holders renew only their tickets, so they
    /// wouldn't otherwise notice that their entries are gone.
    pub tickets: Vec<Ticket>,
}

impl SalvagedFields {
    /// Searches the `bytes` of a corrupt record for tokens and tickets.
    pub fn from_bytes(bytes: &[u8]) -> Self {
        let text = String::from_utf8_lossy(bytes);

        // Accept a token from anywhere in the text, since starting too high is harmless.
        let token = values(&text, "token").filter_map(token_at).max();

        // Ending the wrong ticket is harmful, because it ends every entry under that ticket. A
        // user's payload may have its own `ticket` field, so stop searching at the payload. The
        // holders are always written before it.
        let holders = before(&text, "\"payload\"");
        Self { token, tickets: values(holders, "ticket").filter_map(ticket_at).collect() }
    }
}

/// Returns the part of `text` before the first `marker`, or all of `text` if there is none.
fn before<'a>(text: &'a str, marker: &str) -> &'a str {
    text.split(marker).next().unwrap_or_default()
}

/// Finds each field called `name` in `text`, and yields a slice that starts at the field's value.
fn values<'a>(text: &'a str, name: &str) -> impl Iterator<Item = &'a str> + use<'a> {
    let after_keys: Vec<_> = text.split(&format!("\"{name}\"")).skip(1).collect();
    after_keys
        .into_iter()
        .filter_map(|rest| Some(rest.trim_start().strip_prefix(':')?.trim_start()))
}

/// Parses the token at the start of `rest`.
fn token_at(rest: &str) -> Option<FencingToken> {
    // Require a non-digit after the digits. A value at the very end of the text may have been
    // truncated, and would parse as a much smaller token.
    let rest = rest.trim_prefix('"');
    let (digits, _) = rest.split_once(|next: char| !next.is_ascii_digit())?;
    digits.parse().ok()
}

/// Parses the quoted ticket name at the start of `rest`.
fn ticket_at(rest: &str) -> Option<Ticket> {
    let (name, _) = rest.strip_prefix('"')?.split_once('"')?;
    Ticket::from_name(name)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::record::document::Record;
    use crate::types::holder::HolderId;

    const HELD: &str = include_str!("../../../../tests/it/format/golden/semaphore.json");

    /// Returns the tickets of the holders in `HELD`.
    fn tickets() -> Vec<Ticket> {
        let record = Record::decode(HELD.as_bytes()).unwrap();
        record.holders.into_iter().map(|entry| entry.ticket.unwrap()).collect()
    }

    #[test]
    fn ticket_in_the_payload_is_ignored() {
        let other = tickets()[0].with_id(HolderId::from_random(1));
        let payload = format!("\"payload\": {{\"ticket\": \"{}\"}}", other.name());
        let text = HELD.replace("\"payload\": null", &payload);
        assert_ne!(text, HELD);
        assert_eq!(SalvagedFields::from_bytes(text.as_bytes()).tickets, tickets());
    }

    #[test]
    fn only_complete_values_are_found() {
        let token = FencingToken::new(1_795_227_959_644_002);
        let all = SalvagedFields { token, tickets: tickets() };
        assert_eq!(SalvagedFields::from_bytes(HELD.as_bytes()), all);
        let dense: String = HELD.split_whitespace().collect();
        assert_eq!(SalvagedFields::from_bytes(dense.as_bytes()), all);
        for (end, _) in HELD.char_indices() {
            let part = SalvagedFields::from_bytes(&HELD.as_bytes()[..end]);
            assert!(part.token.is_none() || part.token == token, "{end}: {part:?}");
            assert!(all.tickets.starts_with(&part.tickets), "{end}: {part:?}");
        }
        for nothing in ["", "\"token\"", "\"token\": \"x\"}", "\"token\":-1,", "\"ticket\": null,"]
        {
            assert_eq!(
                SalvagedFields::from_bytes(nothing.as_bytes()),
                SalvagedFields::default(),
                "{nothing}"
            );
        }
    }
}
