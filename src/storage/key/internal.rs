//! The names of the library's internal records. Each has a part that starts with `=` and a
//! lower-case letter, which [escaped](crate::escape) text never has.

use std::fmt;

/// The name of an internal record. These names are stored, so they must never change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum InternalName<'a> {
    /// `PREFIX/=batch`, a batch's own record.
    Batch { prefix: &'a str },
    /// `JOB/=output`, the stored output of a job.
    Output { job: &'a str },
    /// `=jobs/JOB`, a *marker*: a key that makes `JOB` a scheduled job while it has a result.
    /// Without markers, finding scheduled jobs would mean reading every record in the store.
    Marker { job: &'a str },
    /// `=jobs/JOB/=waiting/SLOT`, a *wait record*, which tells `status` what the job waits for.
    Wait { job: &'a str, slot: usize },
}

const BATCH: &str = "/=batch";
const OUTPUT: &str = "/=output";
const WAITING: &str = "/=waiting/";

impl<'a> InternalName<'a> {
    /// The folder of markers and wait records. It's outside `.leaselock/`, because a lifecycle rule
    /// may delete old objects there.
    pub(crate) const JOBS_FOLDER: &'static str = "=jobs/";

    /// Returns `None` if `name` is a user's.
    pub(crate) fn parse(name: &'a str) -> Option<Self> {
        if let Some(prefix) = name.strip_suffix(BATCH) {
            return Some(Self::Batch { prefix });
        }
        if let Some(job) = name.strip_suffix(OUTPUT) {
            return Some(Self::Output { job });
        }
        let rest = name.strip_prefix(Self::JOBS_FOLDER)?;
        if let Some((job, slot)) = rest.rsplit_once(WAITING)
            && let Ok(slot) = slot.parse()
        {
            return Some(Self::Wait { job, slot });
        }
        Some(Self::Marker { job: rest })
    }

    /// Returns the folder of the wait records of `job`.
    pub(crate) fn wait_folder(job: &str) -> String {
        format!("{}{job}{WAITING}", Self::JOBS_FOLDER)
    }

    /// Whether the record's payload and history mean nothing once it's free, so that pruning needn't
    /// keep it for their sake.
    pub(crate) fn is_disposable(self) -> bool {
        match self {
            Self::Wait { .. } => true,
            Self::Batch { .. } | Self::Output { .. } | Self::Marker { .. } => false,
        }
    }
}

impl fmt::Display for InternalName<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Batch { prefix } => write!(f, "{prefix}{BATCH}"),
            Self::Output { job } => write!(f, "{job}{OUTPUT}"),
            Self::Marker { job } => write!(f, "{}{job}", Self::JOBS_FOLDER),
            Self::Wait { job, slot } => write!(f, "{}{slot}", Self::wait_folder(job)),
        }
    }
}

/// Returns whether `name` is one of this library's internal records, which lists shown to people
/// should omit.
///
/// ```
/// assert!(leaselock::is_internal_name("etl/nightly/=output"));
/// assert!(!leaselock::is_internal_name("etl/nightly"));
/// ```
#[doc(hidden)]
pub fn is_internal_name(name: &str) -> bool {
    // Match at any depth, because a store nested inside this one has its own jobs folder.
    InternalName::parse(name).is_some()
        || name.split_inclusive('/').any(|part| part == InternalName::JOBS_FOLDER)
}

#[cfg(test)]
mod tests {
    use super::InternalName::{Batch, Marker, Output, Wait};
    use super::*;

    #[test]
    fn stored_names_are_written_and_read_back() {
        for (stored, name) in [
            ("a/b/=batch", Batch { prefix: "a/b" }),
            ("a/b/=output", Output { job: "a/b" }),
            ("=jobs/a/b", Marker { job: "a/b" }),
            ("=jobs/a/=waiting/b", Marker { job: "a/=waiting/b" }),
            ("=jobs/a/b/=waiting/7", Wait { job: "a/b", slot: 7 }),
        ] {
            assert_eq!(name.to_string(), stored);
            assert_eq!(InternalName::parse(stored), Some(name));
        }
    }

    #[test]
    fn similar_names_are_a_users() {
        for name in ["=batch", "=output", "=jobs", "a=batch", "a/=batch/b", "a/=waiting/0"] {
            assert!(!is_internal_name(name), "{name}");
        }
        assert!(is_internal_name("nested/=jobs/a"));
    }
}
