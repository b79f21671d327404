//! The readable parts of a damaged record.

use std::str::FromStr;

use crate::types::holder::HolderId;
use crate::types::token::FencingToken;

/// The parts that the new record needs when it replaces a damaged one. Any of them may be missing.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SalvagedFields {
    /// The largest token. Later tokens must be larger.
    pub(crate) token: Option<FencingToken>,
    /// The sessions of the holders. These holders would not notice that their entries are gone.
    pub(crate) sessions: Vec<HolderId>,
}

impl SalvagedFields {
    pub(crate) fn from_bytes(bytes: &[u8]) -> Self {
        let text = String::from_utf8_lossy(bytes);
        // The user's payload may look like a holder, so sessions in it do not count. An additional token does
        // no harm.
        let holders = text.split("\"waiters\"").next().unwrap_or_default();
        let holders = holders.split("\"payload\"").next().unwrap_or_default();
        let token = values(&text, "token").into_iter().max();
        Self { token, sessions: values(holders, "session") }
    }
}

/// The values of all fields with this name. A value at the end of the text does not count: it may be cut off.
fn values<T: FromStr>(text: &str, name: &str) -> Vec<T> {
    let value = |field: &str| {
        let value = field.trim_start().strip_prefix(':')?.trim_start();
        let value = value.strip_prefix('"').unwrap_or(value);
        let (value, _) = value.split_once(|end: char| !(end.is_ascii_hexdigit() || end == '-'))?;
        value.parse().ok()
    };
    text.split(&format!("\"{name}\"")).skip(1).filter_map(value).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    const HELD: &str = include_str!("../../tests/it/golden/semaphore.json");

    #[test]
    fn only_complete_values_are_found() {
        let session = |number| {
            format!("5e551011-8f0a-4d52-9c57-3f4f2f7f9a0{number}").parse::<HolderId>().unwrap()
        };
        let token = FencingToken::new(1_795_227_959_644_002);
        let all = SalvagedFields { token, sessions: vec![session(1), session(2)] };
        assert_eq!(SalvagedFields::from_bytes(HELD.as_bytes()), all, "waiters hold nothing");
        let dense: String = HELD.split_whitespace().collect();
        assert_eq!(SalvagedFields::from_bytes(dense.as_bytes()), all);
        for (end, _) in HELD.char_indices() {
            let part = SalvagedFields::from_bytes(&HELD.as_bytes()[..end]);
            assert!(part.token.is_none() || part.token == token, "{end}: {part:?}");
            assert!(all.sessions.starts_with(&part.sessions), "{end}: {part:?}");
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
