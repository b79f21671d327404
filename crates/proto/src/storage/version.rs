//! Object versions, which a store uses to identify each write.

use serde::{Deserialize, Serialize};

/// Identifies one write of an object. A conditional write specifies the version that it replaces.
///
/// Google Cloud Storage identifies a write by a version number, and all other stores by the ETag,
/// so we keep and send both.
///
/// Compare versions with `is`, not `==`. Two responses can describe the same write even though only
/// one includes the number, and `==` would treat them as different.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Version {
    e_tag: Option<String>,
    version: Option<String>,
}

impl Version {
    /// Creates a version from an ETag and a version number. It's empty if the response had neither.
    pub fn new(e_tag: Option<String>, number: Option<String>) -> Self {
        Self { e_tag, version: number }
    }

    /// Returns the version number, which only some stores provide.
    pub fn number(&self) -> Option<&str> {
        self.version.as_deref()
    }

    #[cfg(test)]
    pub(crate) fn from_e_tag(e_tag: &str) -> Self {
        Self { e_tag: Some(e_tag.to_owned()), version: None }
    }

    /// Returns the ETag, which a poll sends as `If-None-Match`. If the store provided none, each
    /// poll downloads the whole record.
    pub fn e_tag(&self) -> Option<&str> {
        self.e_tag.as_deref()
    }

    /// Whether the store provided neither an ETag nor a number, so no precondition can refer to
    /// this write. The transport then reports the write as unclear, because the writer could never
    /// renew or release what it wrote.
    pub fn is_empty(&self) -> bool {
        self.e_tag.is_none() && self.version.is_none()
    }

    /// Whether the write went to a bucket with versioning enabled. Google's buckets always look
    /// versioned.
    ///
    /// Some servers ignore preconditions once versioning is on, so a cached store check is trusted
    /// only while it agrees with this value (hazard H52).
    pub fn shows_versioning(&self) -> bool {
        // S3 reports the version "null" when versioning is off. Counting that as versioned would
        // contradict the bucket's cached store check, and trigger a needless new check.
        self.version.as_ref().is_some_and(|version| version != "null")
    }

    /// Whether the ETag is weak, in which case `If-Match` never matches it (RFC 9110, 13.1.1).
    ///
    /// A proxy can weaken the ETags of an otherwise good server, so a store check that passed
    /// without the proxy must not count for requests through it. The check cache therefore keeps
    /// the two cases separate.
    pub fn is_weak(&self) -> bool {
        self.e_tag.as_ref().is_some_and(|e_tag| e_tag.starts_with("W/"))
    }

    /// Whether both versions identify the same write.
    ///
    /// Some stores include the version number in only one kind of response, so this compares just
    /// the parts that both sides have. Otherwise reading back our own write could look like a
    /// change by another process.
    pub fn is(&self, other: &Self) -> bool {
        match (compare(&self.e_tag, &other.e_tag), compare(&self.version, &other.version)) {
            // Any difference is decisive. On S3, two writes of the same body have the same ETag,
            // and differ only in their version numbers.
            (Part::Differs, _) | (_, Part::Differs) => false,
            // With nothing to compare, assume that they differ. A false match is the dangerous
            // error: a reader would miss a renewal, and think that a live holder had stopped.
            (Part::Missing, Part::Missing) => false,
            (Part::Equal, _) | (_, Part::Equal) => true,
        }
    }
}

/// The result of comparing one part of two versions: their ETags or their numbers.
enum Part {
    Equal,
    Differs,
    /// At least one version lacks this part.
    Missing,
}

/// Compares one part of two versions. Two absent values are `Missing` rather than `Equal`, or any
/// two writes to a store without version numbers would appear to have the same number.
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
