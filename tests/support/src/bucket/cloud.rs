//! Profiles of the real clouds, which the bucket and the proxy imitate.
//!
//! Emulators report exact dates, accept any name and never throttle, so the conformance tests and
//! the benchmarks add a profile. `./test bucket` reports where a real bucket differs from it.

// Each fact names its evidence:
//
// - Recorded: someone has published the real service's responses.
// - Documented: the provider or its users had said so by December 2026.
// - Assumed: we have no source.
//
// The recordings are in these places:
//
// - go-cloud: https://github.com/google/go-cloud/tree/29ba3487e2e12a9a270aea9c74ca99bde8117885/blob
// - LocalStack: https://github.com/localstack/localstack/tree/8b9a79f05/tests/aws/services/s3
// - Azure's SDK: https://github.com/Azure/azure-sdk-for-python/tree/24f40e3c192f, under
//   sdk/storage/azure-storage-blob/tests/recordings
//
// On every cloud:
//
// - `Last-Modified` is never earlier than a `Date` sent before the write began (recorded:
//   go-cloud).
// - Listings give dates in whole seconds, except on Google (recorded: go-cloud).
// - The page size is documented by the provider.
//
// The profiles omit two rare responses: S3's 409 for concurrent writes, and an empty page in an
// Azure listing (https://github.com/gaul/s3proxy/issues/329).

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
            // Creating an existing object returns 412, as does an update or delete with a stale
            // ETag. Updating a missing object returns 404 (recorded: LocalStack, 2026). Deleting
            // one succeeds (recorded: LocalStack and go-cloud).
            Self::S3 => Profile {
                // `Last-Modified` and a successful response's `Date` are rounded up, so they can be
                // in the future. An error's `Date` is up to 1 s behind, and rounded down (recorded:
                // go-cloud, 2026). A 304 is dated like an error (assumed, as the worse case).
                dates: Some(Dates { rounds_up: true, max_lag: SECOND, ..Dates::WHOLE_SECONDS }),
                // Documented:
                // https://docs.aws.amazon.com/AmazonS3/latest/userguide/object-keys.html
                keys: Some(Keys::up_to_1024_bytes("KeyTooLongError")),
                // Assumed: one object accepts 15 writes per second, even in a burst, and rejected
                // writes don't count.
                limits: Limits { burst: 15, ..Limits::S3 },
                // Recorded: LocalStack and go-cloud.
                versions_are_digests: true,
                page_size: Some(1000),
                ..Profile::default()
            },
            // Creating an existing object returns 409. A delete with a stale ETag returns 412. A
            // 304 has neither an ETag nor `Last-Modified` (recorded: go-cloud, 2025, and Azure's
            // SDK, 2019). Updating a changed or missing object returns 412 (assumed, as on the
            // emulator). The ETag changes on every write (recorded: go-cloud).
            Self::Azure => Profile {
                // Every `Date` is up to 1 s behind and then rounded down, for an observed lag of up
                // to 1.9 s. `Last-Modified` is only rounded down (recorded: go-cloud, 2024 and
                // 2025).
                dates: Some(Dates { max_lag: SECOND, ..Dates::WHOLE_SECONDS }),
                // Azure's limit is 1,024 characters and 254 path segments. Documented:
                // https://learn.microsoft.com/rest/api/storageservices/naming-and-referencing-containers--blobs--and-metadata
                keys: Some(Keys {
                    max_segments: Some(254),
                    // So `Inc./7` and `Inc/7` are the same object. Documented:
                    // https://github.com/microsoft/AzureStorageExplorer/issues/2833
                    drops_trailing_dots: true,
                    ..Keys::up_to_1024_bytes("OutOfRangeInput")
                }),
                limits: Limits::AZURE,
                // Recorded: go-cloud.
                lists_bare_etags: true,
                page_size: Some(5000),
                // Recorded: go-cloud.
                deletes_only_existing: true,
                ..Profile::default()
            },
            // Creating an existing object returns 412 (recorded: go-cloud, 2026, through the JSON
            // API). So does updating a changed or missing object (assumed, as on the emulator).
            Self::Google => Profile {
                // Both headers give the true time, rounded down (recorded: go-cloud, 2026).
                // Listings have milliseconds (recorded: go-cloud, and public listings).
                dates: Some(Dates { lists_fractions: true, ..Dates::WHOLE_SECONDS }),
                // Documented: https://cloud.google.com/storage/quotas
                keys: Some(Keys::up_to_1024_bytes("InvalidObjectName")),
                // Four changes to one object can succeed within a second (recorded: go-cloud,
                // 2026).
                limits: Limits { burst: 4, ..Limits::GCS },
                versions_are_digests: true,
                // Recorded: go-cloud.
                has_generations: true,
                page_size: Some(1000),
                // Recorded: go-cloud.
                deletes_only_existing: true,
                ..Profile::default()
            },
        }
    }
}
