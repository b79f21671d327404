//! Simulates a cloud store by giving the test bucket a cloud's latency and profile. Requests and
//! responses are never lost, and listings are never stale.

use std::sync::Arc;
use std::time::Duration;

use leaselock::{Store, TaskRuntime};
use leaselock_benches::bucket::{Bucket, Cloud, Dates, Limits, Request, RequestOutcome, Verb};
use serde::{Deserialize, Serialize};

use super::clock::HostClock;

/// Mean round-trip time of a read, in seconds.
const READ: f64 = 0.025;
/// Mean round-trip time of a write or deletion, in seconds.
pub(super) const WRITE: f64 = 0.060;
/// Mean round-trip time of one listing page, in seconds.
const LIST: f64 = 0.050;
/// The fraction of requests that take an extra 1 to 5 s when stalls are enabled. This is an assumed
/// value.
const STALLED_SHARE: f64 = 0.01;
/// The library's default limit on in-flight cloud requests, in a process with 1,024 file
/// descriptors.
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
            // These limits allow shorter bursts than the profile's, so that small crowds get
            // throttled too.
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

/// Creates the connection for a new process.
pub(super) fn connect(bucket: &Bucket, has_stalls: bool) -> Bucket {
    // A real cloud reports its time in every response. With a custom store like this one, the
    // library has to write a probe object to learn the time, so we make those probes free.
    let connection = bucket.connect().ignoring(".leaselock/time-");
    connection.delay_each_way(&HostClock::EXACT, move |request| {
        // Half of the stalls delay the request, and half delay the response.
        let is_stalled = has_stalls && fastrand::f64() < STALLED_SHARE / 2.0;
        let stall = if is_stalled { 1.0 + 4.0 * fastrand::f64() } else { 0.0 };
        one_way_delay(request) + Duration::from_secs_f64(stall)
    });
    // Writes and deletions reach the store even if the sender stops waiting for the response.
    connection.on_request(|request| match request.verb {
        Verb::Put | Verb::Delete => RequestOutcome::Late(Duration::ZERO),
        Verb::Get | Verb::List => RequestOutcome::Plain,
    });
    connection
}

/// Opens the `Store` for a new process, running on its own host.
pub(super) async fn open_store(connection: &Bucket, max_in_flight: usize) -> Store {
    Store::from_object_store(connection.as_store())
        // On a real bucket, a process reads the cached result of the store check. Custom stores
        // have no such cache, so every process would run the full check.
        .check_preconditions(false)
        .max_requests(max_in_flight)
        .runtime(TaskRuntime::Current)
        .clock(Arc::new(HostClock::random()))
        .seed(fastrand::u64(..))
        .open()
        .await
        .expect("the options are valid")
}

/// Returns a random delay within 25 % of half the mean round-trip time.
fn one_way_delay(request: &Request) -> Duration {
    let round_trip = match request.verb {
        Verb::Get => READ,
        Verb::Put | Verb::Delete => WRITE,
        Verb::List => LIST,
    };
    // Subtract 0.5 ms, the average that tokio adds by rounding each sleep up to a whole
    // millisecond.
    Duration::from_secs_f64(round_trip / 2.0 * (0.75 + fastrand::f64() / 2.0) - 0.0005)
}
