//! Profiles of the real clouds, which the bucket and the proxy imitate.
//!
//! `docs/internals/clouds.md` gives the source for each fact, and says which ones are only
//! assumptions.

use std::time::Duration;

use super::limits::Limits;
use super::profile::{Dates, Keys, Profile};

const SECOND: Duration = Duration::from_secs(1);

/// An object storage provider.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cloud {
    /// Amazon S3.
    S3,
    /// Azure Blob Storage.
    Azure,
    /// Google Cloud Storage.
    Google,
}

impl Cloud {
    /// All the clouds, for tests that run once per cloud.
    pub const ALL: [Self; 3] = [Self::S3, Self::Azure, Self::Google];

    /// Returns how this cloud behaves when it's healthy.
    pub fn profile(self) -> Profile {
        match self {
            Self::S3 => Profile {
                dates: Some(Dates { rounds_up: true, max_lag: SECOND, ..Dates::WHOLE_SECONDS }),
                keys: Some(Keys::up_to_1024_bytes("KeyTooLongError")),
                limits: Limits { burst: 15, ..Limits::S3 },
                versions_are_digests: true,
                page_size: Some(1000),
                ..Profile::default()
            },
            Self::Azure => Profile {
                dates: Some(Dates { max_lag: SECOND, ..Dates::WHOLE_SECONDS }),
                keys: Some(Keys {
                    max_segments: Some(254),
                    drops_trailing_dots: true,
                    ..Keys::up_to_1024_bytes("OutOfRangeInput")
                }),
                limits: Limits::AZURE,
                lists_bare_etags: true,
                page_size: Some(5000),
                deletes_only_existing: true,
                ..Profile::default()
            },
            Self::Google => Profile {
                dates: Some(Dates { lists_fractions: true, ..Dates::WHOLE_SECONDS }),
                keys: Some(Keys::up_to_1024_bytes("InvalidObjectName")),
                limits: Limits { burst: 4, ..Limits::GCS },
                versions_are_digests: true,
                has_generations: true,
                page_size: Some(1000),
                deletes_only_existing: true,
                ..Profile::default()
            },
        }
    }
}
