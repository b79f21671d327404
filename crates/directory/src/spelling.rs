//! Keeps keys that differ only in case apart on a file system that ignores case.
//!
//! On such a file system, which is the default on macOS, `pay/aB` leads to the directory of
//! `pay/Ab`. Every version therefore records the key that it was written under, and we refuse to
//! use it under another spelling.
//!
//! A recorded key that differs by more than case is harmless. The object may have been reached
//! through a link, or by a store with another root.

use std::ffi::OsString;
use std::path::Path;
use std::{fs, io};

use crate::object::OBJECT;

/// Returns `key` in the spelling of `recorded`, if the two differ only in case.
///
/// The keys are aligned at their ends, because they may be relative to different roots.
pub(crate) fn respelled(key: &str, recorded: &str) -> Option<String> {
    if key == recorded {
        return None;
    }
    let mut parts: Vec<_> = key.split('/').collect();
    for (part, recorded) in parts.iter_mut().rev().zip(recorded.rsplit('/')) {
        if part.to_lowercase() != recorded.to_lowercase() {
            return None;
        }
        *part = recorded;
    }
    let respelled = parts.join("/");
    (respelled != key).then_some(respelled)
}

/// Returns the name that the object at `path` has on disk, if `path` spells it differently.
///
/// This is for a version that records no key. It says nothing about the folders in the key, which
/// keep the spelling of whichever object created them.
pub(crate) fn other_name_on_disk(path: &Path) -> io::Result<Option<String>> {
    let (Some(parent), Some(name)) = (path.parent(), path.file_name()) else { return Ok(None) };

    // Listing a folder is slow, so first find out whether this file system may ignore case.
    let spellings = [name.to_ascii_lowercase(), name.to_ascii_uppercase()];
    if !spellings.iter().all(|spelling| parent.join(spelling).exists()) {
        return Ok(None);
    }

    let mut other: Option<OsString> = None;
    for entry in fs::read_dir(parent)? {
        let listed = entry?.file_name();
        if listed == name {
            return Ok(None);
        }
        if listed.eq_ignore_ascii_case(name) {
            other = Some(listed);
        }
    }
    Ok(other.and_then(|other| Some(other.to_str()?.strip_suffix(OBJECT)?.to_owned())))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_difference_in_case_counts() {
        for (key, recorded, expected) in [
            ("pay/aB", "pay/aB", None),
            ("pay/aB", "pay/Ab", Some("pay/Ab")),
            ("pay/a", "Pay/a", Some("Pay/a")),
            ("köln", "KÖLN", Some("KÖLN")),
            ("shop/pay/aB", "pay/Ab", Some("shop/pay/Ab")),
            ("aB", "pay/Ab", Some("Ab")),
            ("shop/pay/a", "pay/a", None),
            ("link/a", "pay/a", None),
        ] {
            assert_eq!(respelled(key, recorded).as_deref(), expected, "{key} and {recorded}");
        }
    }
}
