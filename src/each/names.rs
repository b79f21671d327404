//! The names of a batch's records.
//!
//! All records are directly under the batch's prefix. An item's record is named after its
//! [escaped](crate::escape) text, and the batch's own record is `=batch`. No item can have that
//! name, because `escape` follows an `=` with two upper-case hexadecimal digits.

use crate::once::InternalName;
use crate::storage::key::escape::escape;

/// The part of a batch that a record's name refers to. See [`Part::of`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
#[doc(hidden)]
pub enum Part {
    /// The batch's own record, which stores its [`Plan`](super::Plan).
    Batch,
    /// The key of this item. If the escaped item is longer than 150 bytes, the key contains only
    /// its beginning, and this text ends with `…`.
    Item(String),
}

impl Part {
    /// Splits `name` into a batch's prefix and the part that it refers to. Returns `None` if the
    /// name can't belong to a batch.
    ///
    /// This looks only at the name, and most names with a slash could be an item's key. Use
    /// [`Each::plan`](super::Each::plan) to check that the batch exists.
    ///
    /// ```
    /// use leaselock::each::Part;
    ///
    /// let item = Part::Item("shop 17.csv".to_owned());
    /// assert_eq!(Part::of("import/7/shop=2017.csv"), Some(("import/7", item)));
    /// ```
    pub fn of(name: &str) -> Option<(&str, Self)> {
        if let Some(InternalName::Batch { prefix }) = InternalName::parse(name) {
            return Some((prefix, Self::Batch));
        }
        let (prefix, last) = name.rsplit_once('/')?;
        Some((prefix, Self::Item(item_in(last)?)))
    }
}

pub(super) fn batch_key(prefix: &str) -> String {
    InternalName::Batch { prefix }.to_string()
}

/// Reverses [`escape`]. Returns only the beginning of a truncated item, and `None` if `escaped`
/// isn't an escaped text.
fn item_in(escaped: &str) -> Option<String> {
    const DIGEST_LENGTH: usize = 64;
    if let Some((kept, digest)) = escaped.rsplit_once("==")
        && digest.len() == DIGEST_LENGTH
    {
        // Truncation may have split an escape sequence or a character, so use the longest prefix
        // that decodes.
        let beginning = (1..=kept.len()).rev().find_map(|end| unescape(kept.get(..end)?))?;
        return Some(format!("{beginning}…"));
    }
    let text = unescape(escaped)?;
    (escape(&text).ok()? == escaped).then_some(text)
}

fn unescape(escaped: &str) -> Option<String> {
    let mut pieces = escaped.split('=');
    let mut bytes = Vec::from(pieces.next()?);
    for piece in pieces {
        let (digits, rest) = piece.split_at_checked(2)?;
        bytes.push(u8::from_str_radix(digits, 16).ok()?);
        bytes.extend(rest.as_bytes());
    }
    String::from_utf8(bytes).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn key_leads_back_to_its_item_or_to_none() {
        for item in ["a", "in/a b.csv", "..", "=batch", "é\n", "a=41"] {
            let key = format!("x/y/{}", escape(item).unwrap());
            assert_eq!(Part::of(&key), Some(("x/y", Part::Item(item.to_owned()))));
        }
        for name in ["a", "x/day=41", "x/a=", "x/=FF", "x/é"] {
            assert_eq!(Part::of(name), None, "{name}");
        }
    }

    #[test]
    fn key_that_was_cut_anywhere_gives_the_beginning_of_its_item() {
        for shift in 1..=6 {
            let start = "a".repeat(shift);
            let key = format!("x/{}", escape(format!("{start}{}", "é".repeat(100))).unwrap());
            let shortened = format!("{start}{}…", "é".repeat(13));
            assert_eq!(Part::of(&key), Some(("x", Part::Item(shortened))));
        }
    }
}
