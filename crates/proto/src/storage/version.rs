//! The version by which a store identifies one write of an object.

use serde::{Deserialize, Serialize};

/// Identifies one write of an object. A conditional write names the version that it replaces.
///
/// Stores have two ways to identify a write. Google's compare a version number, and all others the
/// ETag, so we keep both and send both. Compare versions with `is`, because `==` also tells apart
/// two descriptions of one write if only one of them has the number.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Version {
    e_tag: Option<String>,
    version: Option<String>,
}

impl Version {
    /// The version with this ETag and this number. It is empty if a response named neither.
    pub fn new(e_tag: Option<String>, number: Option<String>) -> Self {
        Self { e_tag, version: number }
    }

    /// The number, which only some stores give.
    pub fn number(&self) -> Option<&str> {
        self.version.as_deref()
    }

    #[cfg(test)]
    pub(crate) fn from_e_tag(e_tag: &str) -> Self {
        Self { e_tag: Some(e_tag.to_owned()), version: None }
    }

    /// The ETag, for the `If-None-Match` of a poll. `None` if the store gave none, and a poll then
    /// downloads the whole record.
    pub fn e_tag(&self) -> Option<&str> {
        self.e_tag.as_deref()
    }

    /// Whether the store gave neither an ETag nor a number, so that no condition can name this
    /// write. The transport then reports the write as unclear, because its writer could never renew
    /// or release what it wrote.
    pub fn is_empty(&self) -> bool {
        self.e_tag.is_none() && self.version.is_none()
    }

    /// Whether the write went to a bucket that keeps old versions. Google's always seem to. Some
    /// servers ignore conditions once versioning is on, so a cached check of the store only counts
    /// while this agrees with it (hazard H52).
    pub fn shows_versioning(&self) -> bool {
        // S3 calls the version "null" if versioning is off. If that counted, such a write would
        // contradict a cached check of the unversioned bucket, and cause a needless new check.
        self.version.as_ref().is_some_and(|version| version != "null")
    }

    /// Whether the ETag is weak. No `If-Match` matches such an ETag (RFC 9110, 13.1.1). A proxy may
    /// weaken the ETags of a good server, so a check that has passed without that proxy must not
    /// count for the way through it. The check cache therefore keeps the two apart.
    pub fn is_weak(&self) -> bool {
        self.e_tag.as_ref().is_some_and(|e_tag| e_tag.starts_with("W/"))
    }

    /// Whether both identify the same write.
    ///
    /// Some stores send the version number in one kind of response only, so we compare the parts
    /// that both sides have. Otherwise a read of our own write could look like a foreign change.
    pub fn is(&self, other: &Self) -> bool {
        match (compare(&self.e_tag, &other.e_tag), compare(&self.version, &other.version)) {
            // One difference is enough. On S3, two writes of equal bodies have equal ETags, and
            // only their numbers tell them apart.
            (Part::Differs, _) | (_, Part::Differs) => false,
            // Nothing shows that they are the same. A wrong "same" is the dangerous mistake: a
            // reader would miss a renewal, and take a live holder for silent.
            (Part::Missing, Part::Missing) => false,
            (Part::Equal, _) | (_, Part::Equal) => true,
        }
    }
}

/// How the ETags, or the numbers, of two versions compare.
enum Part {
    Equal,
    Differs,
    /// At least one side lacks it.
    Missing,
}

/// Compares the ETags, or the numbers, of two versions. Two absent values are `Missing` and not
/// `Equal`, or any two writes of a store without numbers would seem to share one.
fn compare(ours: &Option<String>, theirs: &Option<String>) -> Part {
    match (ours, theirs) {
        (Some(ours), Some(theirs)) if ours == theirs => Part::Equal,
        (Some(_), Some(_)) => Part::Differs,
        _ => Part::Missing,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn version(e_tag: Option<&str>, version: Option<&str>) -> Version {
        Version { e_tag: e_tag.map(str::to_owned), version: version.map(str::to_owned) }
    }

    #[test]
    fn versions_are_compared_by_the_parts_that_both_have() {
        let both = version(Some("a"), Some("1"));
        for same in [both.clone(), version(Some("a"), None), version(None, Some("1"))] {
            assert!(both.is(&same) && same.is(&both), "{same:?}");
        }
        for other in [
            version(Some("b"), Some("1")),
            version(Some("a"), Some("2")),
            version(Some("b"), Some("2")),
            version(Some("b"), None),
            version(None, Some("2")),
            // Two versions without a common part never match.
            version(None, None),
        ] {
            assert!(!both.is(&other) && !other.is(&both), "{other:?}");
        }
        assert!(!version(Some("a"), None).is(&version(None, Some("1"))));
    }
}
