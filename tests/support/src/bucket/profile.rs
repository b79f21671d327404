//! How a server differs from an ideal one. The bucket and the proxy both follow this description.

use std::time::{Duration, SystemTime};

use super::limits::Limits;

/// How one kind of server differs from an ideal one, which is the default.
///
/// The proxy applies `limits`, `dates` and `keys`, and leaves the rest to the emulator behind it.
#[derive(Clone, Copy, Debug, Default)]
pub struct Profile {
    /// How many requests it serves.
    pub limits: Limits,
    /// How it dates objects and responses. `None` means as exactly as it can.
    pub dates: Option<Dates>,
    /// Which keys it changes or refuses. `None` means that it takes each as it is.
    pub keys: Option<Keys>,
    /// The ETag of an object is a digest of its body, as on S3, so it can come back. Set this before
    /// the first write.
    pub versions_are_digests: bool,
    /// Each write gets a new number, and the conditions of writes and deletions compare that instead
    /// of the ETag. Set this before the first write.
    pub has_generations: bool,
    /// The most objects that one request lists. Objects must then be kept in a store that lists them
    /// in order.
    pub page_size: Option<usize>,
    /// Listings show the objects as they were this long ago. Set this before the first write.
    pub listing_age: Duration,
    /// Listings have no sizes, versions and dates, like those of a `ConditionalStore`.
    pub lists_only_keys: bool,
    /// Listings show an ETag without the quotes that it has in other responses.
    pub lists_bare_etags: bool,
    /// The deletion of a missing object fails with "not found".
    pub deletes_only_existing: bool,
    /// The condition of a write is checked first, and the object is written a little later.
    pub has_racy_writes: bool,
    /// A deletion compares its condition with the version that was last read. That is right in
    /// sequence, but not in a race.
    pub has_racy_deletes: bool,
    /// The update of a missing object creates it, as in older MinIO.
    pub updates_create: bool,
}

/// How a server turns the true time into the whole seconds of `Last-Modified` and `Date`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Dates {
    /// `Last-Modified` and the `Date` of a success name the next whole second, instead of the last.
    pub rounds_up: bool,
    /// Any other `Date` comes from a clock that is up to this much behind, and is rounded down.
    pub max_lag: Duration,
    /// Listings show the time of a write without rounding it.
    pub lists_fractions: bool,
}

impl Dates {
    /// Every date is the true time, rounded down.
    pub const WHOLE_SECONDS: Self =
        Self { rounds_up: false, max_lag: Duration::ZERO, lists_fractions: false };

    /// The `Last-Modified` of an object that was `written` then.
    pub fn of_object(self, written: SystemTime) -> SystemTime {
        round_down(written) + Duration::from_secs(self.rounds_up.into())
    }

    /// The same in a listing.
    pub fn of_listed_object(self, written: SystemTime) -> SystemTime {
        if self.lists_fractions { written } else { self.of_object(written) }
    }

    /// The `Date` of a response with this HTTP status. `share_of_lag`, from 0 to 1, says how much of
    /// the largest lag this one has.
    pub fn of_response(self, now: SystemTime, status: u16, share_of_lag: f64) -> SystemTime {
        if self.rounds_up && status < 300 {
            return self.of_object(now);
        }
        round_down(now - self.max_lag.mul_f64(share_of_lag))
    }
}

/// The rules for the key of an object.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Keys {
    /// The length of the longest key.
    pub max_bytes: usize,
    /// The most parts between slashes.
    pub max_segments: Option<usize>,
    /// The error code with which it refuses a key beyond these limits. The status is 400.
    pub refusal: &'static str,
    /// Dots at the end of each part are left out, so that `a./b` and `a/b` are one object. The
    /// prefix of a listing stays as it is.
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

    /// The key under which the object is kept.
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
