//! Converts the versions and `Last-Modified` times that `object_store` reports to and from our own
//! types.

use object_store::{ObjectMeta, PutResult, UpdateVersion};
use proto::storage::Version;

use crate::runtime::clock::WallTime;

/// Returns the version of an object that was read.
pub fn version_of(meta: &ObjectMeta) -> Version {
    Version::new(meta.e_tag.clone(), meta.version.clone())
}

/// Returns the version created by an acknowledged write. It is empty if the response had none.
pub(crate) fn created_version(result: PutResult) -> Version {
    Version::new(result.e_tag, result.version)
}

/// Returns the precondition for a write that replaces `version`.
pub fn to_condition(version: &Version) -> UpdateVersion {
    UpdateVersion {
        e_tag: version.e_tag().map(str::to_owned),
        version: version.number().map(str::to_owned),
    }
}

/// Returns when the object was written, by the store's clock, or `None` if the store doesn't say.
///
/// `object_store` reports a missing header as a date in 1970. Trusting that date would make every
/// lease look decades past its expiry, and it would be taken over immediately (hazard H23).
pub fn last_modified(meta: &ObjectMeta) -> Option<WallTime> {
    // Any cutoff between 1970 and the first real write would work.
    const YEAR_2000: WallTime = WallTime::from_micros(946_684_800_000_000);

    let time = WallTime::from_micros(meta.last_modified.timestamp_micros());
    (time > YEAR_2000).then_some(time)
}

#[cfg(test)]
mod tests {
    use chrono::DateTime;
    use object_store::path::Path;

    use super::*;

    #[test]
    fn condition_has_the_e_tag_and_the_version() {
        let condition = to_condition(&Version::new(Some("a".into()), Some("1".into())));
        assert_eq!(condition.e_tag.as_deref(), Some("a"));
        assert_eq!(condition.version.as_deref(), Some("1"));
    }

    #[test]
    fn implausible_last_modified_is_ignored() {
        let written_at = |seconds| {
            last_modified(&ObjectMeta {
                location: Path::from("x"),
                last_modified: DateTime::from_timestamp(seconds, 0).unwrap(),
                size: 0,
                e_tag: None,
                version: None,
            })
        };
        assert_eq!(written_at(0), None);
        assert_eq!(written_at(946_684_800), None);
        assert_eq!(written_at(946_684_801), Some(WallTime::from_micros(946_684_801_000_000)));
        assert_eq!(written_at(-1), None);
    }
}
