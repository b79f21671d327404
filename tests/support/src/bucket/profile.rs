//! Server profiles, which tell both the bucket and the proxy what behaviour to imitate.

use std::time::{Duration, SystemTime};

use super::limits::Limits;

/// Describes how one kind of server differs from an ideal one. The default is the ideal server.
///
/// The proxy applies only `limits`, `dates` and `keys`, and leaves the rest to the emulator behind
/// it.
#[derive(Clone, Copy, Debug, Default)]
pub struct Profile {
    /// The server's rate limits.
    pub limits: Limits,
    /// How the server dates objects and responses. `None` means as precisely as possible.
    pub dates: Option<Dates>,
    /// Which keys the server changes or rejects. `None` means that it accepts every key unchanged.
    pub keys: Option<Keys>,
    /// An object's ETag is a digest of its body, as on S3, so an earlier ETag can recur. Set this
    /// before the first write.
    pub versions_are_digests: bool,
    /// Each write gets a new generation number, which conditional writes and deletes compare
    /// instead of the ETag. Set this before the first write.
    pub has_generations: bool,
    /// The maximum number of objects per list request. If set, the underlying store must list its
    /// objects in order.
    pub page_size: Option<usize>,
    /// Listings show the objects as they were this long ago. Set this before the first write.
    pub listing_age: Duration,
    /// Listings omit sizes, versions and dates, like those of a `ConditionalStore`.
    pub lists_only_keys: bool,
    /// Listings show ETags without the quotes that they have in other responses.
    pub lists_bare_etags: bool,
    /// Deleting a missing object fails with "not found".
    pub deletes_only_existing: bool,
    /// Conditional writes aren't atomic: the precondition is checked first, and the object is
    /// written slightly later.
    pub has_racy_writes: bool,
    /// A conditional delete is checked against the version that was last read. This is correct for
    /// sequential requests, but not in a race.
    pub has_racy_deletes: bool,
    /// Updating a missing object creates it, as in older versions of MinIO.
    pub updates_create: bool,
}

/// How a server rounds the true time to the whole seconds of `Last-Modified` and `Date`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Dates {
    /// Whether `Last-Modified`, and the `Date` of a successful response, are rounded up instead of
    /// down.
    pub rounds_up: bool,
    /// Every other `Date` comes from a clock that lags by up to this much, and is rounded down.
    pub max_lag: Duration,
    /// Whether listings show the exact time of a write, without rounding.
    pub lists_fractions: bool,
}

impl Dates {
    /// Every date is the true time, rounded down.
    pub const WHOLE_SECONDS: Self =
        Self { rounds_up: false, max_lag: Duration::ZERO, lists_fractions: false };

    /// Returns the `Last-Modified` time of an object that was written at `written`.
    pub fn of_object(self, written: SystemTime) -> SystemTime {
        round_down(written) + Duration::from_secs(self.rounds_up.into())
    }

    /// Like `of_object`, but returns the time shown in a listing.
    pub fn of_listed_object(self, written: SystemTime) -> SystemTime {
        if self.lists_fractions { written } else { self.of_object(written) }
    }

    /// Returns the `Date` of a response with the given HTTP status. `share_of_lag` is this
    /// response's lag as a fraction of `max_lag`, from 0 to 1.
    pub fn of_response(self, now: SystemTime, status: u16, share_of_lag: f64) -> SystemTime {
        if self.rounds_up && status < 300 {
            return self.of_object(now);
        }
        round_down(now - self.max_lag.mul_f64(share_of_lag))
    }
}

/// A server's rules for object keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Keys {
    /// The maximum length of a key.
    pub max_bytes: usize,
    /// The maximum number of slash-separated segments.
    pub max_segments: Option<usize>,
    /// The error code for a key that exceeds these limits. The HTTP status is 400.
    pub refusal: &'static str,
    /// Whether trailing dots are stripped from each segment, so that `a./b` and `a/b` are the same
    /// object. This doesn't affect the prefix of a listing.
    pub drops_trailing_dots: bool,
}

impl Keys {
    pub(super) const fn up_to_1024_bytes(refusal: &'static str) -> Self {
        Self { max_bytes: 1024, max_segments: None, refusal, drops_trailing_dots: false }
    }

    /// Whether the key is within the limits.
    pub fn accepts(self, key: &str) -> bool {
        let segments = key.split('/').count();
        key.len() <= self.max_bytes && self.max_segments.is_none_or(|most| segments <= most)
    }

    /// Returns the key under which the object is actually stored.
    pub fn stored(self, key: &str) -> String {
        if !self.drops_trailing_dots {
            return key.to_owned();
        }
        let segments: Vec<_> = key.split('/').map(|part| part.trim_end_matches('.')).collect();
        segments.join("/")
    }
}

fn round_down(time: SystemTime) -> SystemTime {
    let since_1970 = time.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
    SystemTime::UNIX_EPOCH + Duration::from_secs(since_1970.as_secs())
}
