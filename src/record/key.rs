//! The names of locks and of `once` work, and their keys on the store.

use object_store::path::{Path, PathPart};
use percent_encoding::percent_decode_str;

use crate::record::Kind;
use crate::types::error::{Error, ErrorKind, Result};

/// The longest name in bytes.
const MAX_BYTES: usize = 512;
/// The longest segment in bytes. A file name has at most 255 bytes, and percent-encoding and the store's own
/// suffixes need some of them.
const MAX_SEGMENT: usize = 200;
/// The first segment of the library's own keys: probes and sessions, never locks.
pub(crate) const SCRATCH: &str = ".leaselock";

/// The key of the record of this kind and `name` under `prefix`.
///
/// # Errors
/// [`InvalidName`](ErrorKind::InvalidName), with the fault.
pub fn key_of(kind: Kind, prefix: &Path, name: &str) -> Result<Path> {
    if let Some(fault) = fault(name) {
        let what = match kind {
            Kind::Once => "the key of work that is run once".to_owned(),
            kind => format!("the name of {}", kind.described()),
        };
        return Err(Error::new(
            ErrorKind::InvalidName,
            format!("{:?} cannot be {what}: {fault}", shorten(name)),
        ));
    }
    let file = format!("{name}{}", suffix(kind));
    let folder = (kind == Kind::Session).then_some([SCRATCH, "sessions"]);
    let folder = folder.into_iter().flatten().map(PathPart::from);
    // The prefix is already in the form of a key, with its percent signs.
    Ok(prefix.parts().chain(folder).chain(file.split('/').map(PathPart::from)).collect())
}

/// The folder of the ticket objects of the lock whose record has this key. Its name is readable, and no two
/// locks share it: no part of a name before a slash ends in `.lock`.
pub(crate) fn ticket_folder(prefix: &Path, key: &Path) -> Path {
    let name = key.prefix_match(prefix).into_iter().flatten();
    prefix.parts().chain([SCRATCH, "queue"].map(PathPart::from)).chain(name).collect()
}

/// The kind of the record at this key, or a kind that shares its keys.
pub(crate) fn kind_of(key: &Path) -> Kind {
    let is = |kind: &Kind| key.as_ref().ends_with(suffix(*kind));
    [Kind::Once, Kind::Session].into_iter().find(is).unwrap_or(Kind::Lock)
}

/// The end of the keys of this kind. Kinds that can be mistaken for a lock share the lock's key, so that the
/// mistake is detected.
const fn suffix(kind: Kind) -> &'static str {
    match kind {
        Kind::Once => ".once",
        Kind::Session => ".session",
        _ => ".lock",
    }
}

/// The name of the record of this kind at `key`. `None` if the key belongs to no such record.
pub fn record_name(kind: Kind, prefix: &Path, key: &Path) -> Option<String> {
    let below: Path = key.prefix_match(prefix)?.collect();
    let file = percent_decode_str(below.as_ref()).decode_utf8_lossy();
    let name = file.strip_suffix(suffix(kind))?.to_owned();
    // Another program's object may have a key that only decodes to the name.
    key_of(kind, prefix, &name).is_ok_and(|own| own == *key).then_some(name)
}

/// Whether this key is one of the library's own.
pub(crate) fn is_reserved(prefix: &Path, key: &Path) -> bool {
    let scratch = || key.prefix_match(prefix)?.next().map(|part| part.as_ref() == SCRATCH);
    [Kind::Lock, Kind::Once].into_iter().any(|kind| record_name(kind, prefix, key).is_some())
        || scratch().unwrap_or(false)
}

fn fault(name: &str) -> Option<String> {
    if name.is_empty() {
        return Some("it is empty".to_owned());
    }
    if name.len() > MAX_BYTES {
        return Some(format!("it has {} bytes, and at most {MAX_BYTES} are allowed", name.len()));
    }
    if name.chars().any(char::is_control) {
        return Some("it contains a control character".to_owned());
    }
    let segments: Vec<_> = name.split('/').collect();
    for (index, segment) in segments.iter().enumerate() {
        if segment.is_empty() {
            return Some("it begins or ends with '/', or contains \"//\"".to_owned());
        }
        if segment.len() > MAX_SEGMENT {
            return Some(format!("a part between slashes has more than {MAX_SEGMENT} bytes"));
        }
        if let Some(fault) = look_alike(segment) {
            return Some(format!(
                "the part {segment:?} has {fault}, so it looks like another name"
            ));
        }
        if segment.starts_with('.') {
            return Some(format!(
                "the part {segment:?} begins with a dot; \".\", \"..\" and hidden names are not \
                 the same thing on every store"
            ));
        }
        // A folder `a.lock` would block the record of the lock `a`.
        let taken = [Kind::Lock, Kind::Once].map(suffix);
        let ending = taken.into_iter().find(|suffix| segment.ends_with(suffix));
        if let Some(suffix) = ending.filter(|_| index + 1 < segments.len()) {
            return Some(format!("the part {segment:?} before a '/' ends in {suffix:?}"));
        }
    }
    None
}

/// What makes `text` look like another text. Two such names would be two locks (hazard H49).
pub(crate) fn look_alike(text: &str) -> Option<&'static str> {
    // `Default_Ignorable_Code_Point` of Unicode 16, the blank of Braille, and the marks of annotations.
    let is_invisible = |c| {
        matches!(u32::from(c), 0xAD | 0x34F | 0x61C | 0x115F..=0x1160 | 0x17B4..=0x17B5 | 0x180B..=0x180F
            | 0x200B..=0x200F | 0x202A..=0x202E | 0x2060..=0x206F | 0x2800 | 0x3164 | 0xFE00..=0xFE0F | 0xFEFF
            | 0xFFA0 | 0xFFF0..=0xFFFB | 0x1BCA0..=0x1BCA3 | 0x1D173..=0x1D17A | 0xE0000..=0xE0FFF)
    };
    if text.trim() != text {
        Some("white space at an end")
    } else if text.chars().any(|c| is_invisible(c) || (c.is_whitespace() && c != ' ')) {
        Some("an invisible character or an unusual space")
    } else {
        (!unicode_normalization::is_nfc(text))
            .then_some("characters that are not in Unicode's form NFC")
    }
}

/// A short form of a name for an error message.
fn shorten(name: &str) -> String {
    if name.len() <= 80 {
        return name.to_owned();
    }
    name.chars().take(60).chain("…".chars()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_become_keys_under_the_prefix_and_back() {
        let prefix = Path::from("team/locks");
        let lock_key = |name| key_of(Kind::Lock, &prefix, name).unwrap();
        assert_eq!(lock_key("payments/42").as_ref(), "team/locks/payments/42.lock");
        let names = [
            "a",
            "payments/42",
            "a.lock",
            "tabelle/größe",
            "50% off/#1",
            "with space",
            "a%2Fb",
            "~x",
            "a\\b",
            "q?*[]{}|<>^`\"",
        ];
        for name in names {
            assert_eq!(record_name(Kind::Lock, &prefix, &lock_key(name)).as_deref(), Some(name));
        }
        assert_eq!(key_of(Kind::Lock, &Path::default(), "x").unwrap().as_ref(), "x.lock");
    }

    #[test]
    fn names_that_stores_disagree_about_are_refused_with_the_reason() {
        let long = "x".repeat(513);
        let wide = "x".repeat(201);
        let cases = [
            ("", "empty"),
            ("/a", "begins or ends"),
            ("a/", "begins or ends"),
            ("a//b", "//"),
            ("..", "dot"),
            ("a/../b", "dot"),
            ("./a", "dot"),
            (".leaselock/x", "dot"),
            ("a\nb", "control"),
            ("a\0b", "control"),
            (long.as_str(), "513 bytes"),
            (wide.as_str(), "200 bytes"),
            ("a.lock/b", ".lock"),
            ("a.once/b", ".once"),
        ];
        for (name, reason) in cases {
            for kind in [Kind::Lock, Kind::Once] {
                let error = key_of(kind, &Path::default(), name).unwrap_err();
                assert_eq!(error.kind(), ErrorKind::InvalidName);
                assert!(error.to_string().contains(reason), "{name:?}: {error}");
            }
        }
    }

    #[test]
    fn once_keys_are_no_lock_keys() {
        let prefix = Path::from("p");
        let names = ["a", "a.lock", "a.once", "b/c"];
        for name in names {
            let once = key_of(Kind::Once, &prefix, name).unwrap();
            assert_eq!(kind_of(&once), Kind::Once);
            assert_eq!(kind_of(&key_of(Kind::Lock, &prefix, name).unwrap()), Kind::Lock);
            assert_eq!(record_name(Kind::Lock, &prefix, &once), None, "{once}");
            for other in names {
                assert_ne!(once, key_of(Kind::Lock, &prefix, other).unwrap());
            }
        }
    }

    #[test]
    fn prefix_is_not_encoded_again() {
        let prefix = Path::parse("a%20b/50%25").unwrap();
        let key = key_of(Kind::Lock, &prefix, "x").unwrap();
        assert_eq!(key.as_ref(), "a%20b/50%25/x.lock");
        assert_eq!(record_name(Kind::Lock, &prefix, &key).as_deref(), Some("x"));
    }

    #[test]
    fn key_that_only_decodes_to_a_name_is_no_lock() {
        let name = |key| record_name(Kind::Lock, &Path::default(), &Path::parse(key).unwrap());
        assert!(name("a.lock").is_some());
        assert_eq!(name("%61.lock"), None);
    }

    #[test]
    fn other_keys_have_no_lock_name() {
        let prefix = Path::from("p");
        for key in ["p/a.txt", "p/.leaselock/probe.lock", "q/a.lock", "p/.lock", "p"] {
            assert_eq!(record_name(Kind::Lock, &prefix, &Path::from(key)), None, "{key}");
        }
    }
}
