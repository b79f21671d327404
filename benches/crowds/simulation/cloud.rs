//! Gives the bucket of the tests the latency and the profile of a cloud. It loses no request and no
//! answer, and its listings are never stale.

use std::time::Duration;

use leaselock_benches::bucket::{Bucket, Cloud, Dates, Limits, Request, Verb};
use serde::{Deserialize, Serialize};

use super::clock::HostClock;

/// The mean round trip of a read, in seconds.
pub(crate) const READ: f64 = 0.025;
/// That of a write or a deletion.
pub(crate) const WRITE: f64 = 0.060;
/// That of one page of a listing.
pub(crate) const LIST: f64 = 0.050;

#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) enum StoreModel {
    S3,
    Gcs,
    Strict,
}

impl StoreModel {
    pub(crate) const ALL: [Self; 3] = [Self::S3, Self::Gcs, Self::Strict];

    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::S3 => "s3",
            Self::Gcs => "gcs",
            Self::Strict => "strict",
        }
    }

    /// The seconds between two writes of one object, at the highest rate that it sustains.
    pub(crate) fn write_interval(self) -> f64 {
        self.limits().write_interval.as_secs_f64()
    }

    pub(super) fn new_bucket(self, has_exact_dates: bool) -> Bucket {
        let bucket = Bucket::in_memory();
        bucket.stamp_by(&HostClock::EXACT);
        bucket.imitate(if self == Self::Gcs { Cloud::Google } else { Cloud::S3 });
        bucket.configure(|profile| {
            // These allow shorter bursts than the profile's, so that a small crowd meets them too.
            profile.limits = self.limits();
            if has_exact_dates {
                profile.dates = Some(Dates::WHOLE_SECONDS);
            }
        });
        bucket
    }

    fn limits(self) -> Limits {
        match self {
            Self::S3 => Limits::S3,
            Self::Gcs => Limits::GCS,
            Self::Strict => Limits::STRICT_S3,
        }
    }
}

/// Returns the connection of a new process.
pub(super) fn connect(bucket: &Bucket) -> Bucket {
    // A cloud tells its time in every answer. The library must instead write a probe to learn the
    // time of a custom store such as this one, so we make probes free.
    let connection = bucket.connect().ignoring(".leaselock/time-");
    connection.delay_each_way(&HostClock::EXACT, one_way_delay);
    connection
}

/// Half of the mean round trip, give or take a quarter.
fn one_way_delay(request: &Request) -> Duration {
    let round_trip = match request.verb {
        Verb::Get => READ,
        Verb::Put | Verb::Delete => WRITE,
        Verb::List => LIST,
    };
    // Tokio rounds each sleep up to a millisecond, which adds half of one on average.
    Duration::from_secs_f64(round_trip / 2.0 * (0.75 + fastrand::f64() / 2.0) - 0.0005)
}
