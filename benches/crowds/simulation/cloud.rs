//! Gives the bucket of the tests the latency and the profile of a cloud. It loses no request and no
//! answer, and its listings are never stale.

use std::sync::Arc;
use std::time::Duration;

use leaselock::{Store, TaskRuntime};
use leaselock_benches::bucket::{Bucket, Cloud, Dates, Fate, Limits, Request, Verb};
use serde::{Deserialize, Serialize};

use super::clock::HostClock;

/// The mean round trip of a read, in seconds.
const READ: f64 = 0.025;
/// That of a write or a deletion.
pub(super) const WRITE: f64 = 0.060;
/// That of one page of a listing.
const LIST: f64 = 0.050;
/// With stalls, this share of the requests takes 1 to 5 s longer. That is an assumption.
const STALLED_SHARE: f64 = 0.01;
/// The library's default bound on the requests to a cloud, in a process with 1,024 descriptors.
pub(super) const MAX_IN_FLIGHT: usize = 128;

#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) enum StoreModel {
    S3,
    Gcs,
    Strict,
}

impl StoreModel {
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::S3 => "s3",
            Self::Gcs => "gcs",
            Self::Strict => "strict",
        }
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
pub(super) fn connect(bucket: &Bucket, has_stalls: bool) -> Bucket {
    // A cloud tells its time in every answer. The library must instead write a probe to learn the
    // time of a custom store such as this one, so we make probes free.
    let connection = bucket.connect().ignoring(".leaselock/time-");
    connection.delay_each_way(&HostClock::EXACT, move |request| {
        // Half of the stalls are on the way to the store, and half on the way back.
        let is_stalled = has_stalls && fastrand::f64() < STALLED_SHARE / 2.0;
        let stall = if is_stalled { 1.0 + 4.0 * fastrand::f64() } else { 0.0 };
        one_way_delay(request) + Duration::from_secs_f64(stall)
    });
    // A change reaches the store even if its sender has stopped waiting for it.
    connection.on_request(|request| match request.verb {
        Verb::Put | Verb::Delete => Fate::Late(Duration::ZERO),
        Verb::Get | Verb::List => Fate::Plain,
    });
    connection
}

/// Opens the store of a new process, which has a host of its own.
pub(super) async fn open_store(connection: &Bucket, max_in_flight: usize) -> Store {
    Store::from_object_store(connection.as_store())
        // On a bucket, a process reads the cached result of the check. A custom store has no such
        // cache, so every process would run the whole check.
        .check_preconditions(false)
        .max_requests(max_in_flight)
        .runtime(TaskRuntime::Current)
        .clock(Arc::new(HostClock::random()))
        .seed(fastrand::u64(..))
        .open()
        .await
        .expect("the options are valid")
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
