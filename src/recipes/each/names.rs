//! The names of a batch's records.
//!
//! All are directly below its prefix. An item has its [escaped](crate::escape) text, and the batch's own
//! records begin with `=` and a word. No item can have such a name, because `escape` puts two upper-case
//! hexadecimal digits after an `=`.

use leaselock::{FencingToken, escape};

const BATCH: &str = "=batch";
const GROUP: &str = "=group-";

/// What a name stands for, if it belongs to a batch: see [`Part::of`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Part {
    /// The record of the batch itself, which has its [`Summary`](super::Summary).
    Batch,
    /// The record of one of its [groups](super::Each::groups).
    Group,
    /// The key of this item.
    Item(String),
}

impl Part {
    /// Splits `name` into the prefix of a batch and a part of it.
    ///
    /// It goes by the name alone, and most names with a slash could be the key of an item. So ask
    /// [`Each::inspect`](super::Each::inspect) whether there is such a batch. `None` for any other name,
    /// and for the key of an item that has more than 150 bytes when it is escaped, which keeps only
    /// its beginning.
    ///
    /// ```
    /// use leaselock::each::Part;
    ///
    /// let item = Part::Item("shop 17.csv".to_owned());
    /// assert_eq!(Part::of("import/7/shop=2017.csv"), Some(("import/7", item)));
    /// ```
    pub fn of(name: &str) -> Option<(&str, Self)> {
        let (prefix, last) = name.rsplit_once('/')?;
        let part = match last {
            BATCH => Self::Batch,
            _ if last.starts_with(GROUP) => Self::Group,
            _ => Self::Item(unescape(last)?),
        };
        Some((prefix, part))
    }
}

pub(super) fn batch_key(prefix: &str) -> String {
    format!("{prefix}/{BATCH}")
}

/// `batch` is the token with which the batch has begun. One that begins again, after `forget` or
/// its retention, thus finds no old progress in its groups.
pub(super) fn group_key(prefix: &str, batch: FencingToken, group: usize) -> String {
    format!("{prefix}/{GROUP}{batch}-{group}")
}

/// The text of which [`escape`] makes `escaped`, if there is one.
fn unescape(escaped: &str) -> Option<String> {
    let mut pieces = escaped.split('=');
    let mut bytes = Vec::from(pieces.next()?);
    for piece in pieces {
        let (digits, rest) = piece.split_at_checked(2)?;
        bytes.push(u8::from_str_radix(digits, 16).ok()?);
        bytes.extend(rest.as_bytes());
    }
    let text = String::from_utf8(bytes).ok()?;
    (escape(&text).ok()? == escaped).then_some(text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn key_leads_back_to_its_item_or_to_none() {
        for item in ["a", "in/a b.csv", "..", "=batch", "=group-1-2", "é\n", "a=41"] {
            let key = format!("x/y/{}", escape(item).unwrap());
            assert_eq!(Part::of(&key), Some(("x/y", Part::Item(item.to_owned()))));
        }
        let long = format!("x/{}", escape("a".repeat(200)).unwrap());
        for name in ["a", "x/day=41", "x/a=", "x/=FF", "x/é", &long] {
            assert_eq!(Part::of(name), None, "{name}");
        }
    }
}
