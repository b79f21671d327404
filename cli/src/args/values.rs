//! Parsers for option values. clap prints their errors after the option's name and value.

use std::ops::RangeInclusive;
use std::time::Duration;

use leaselock::{FencingToken, HolderId};

/// Parses a duration such as `30s`, `1h30m` or `PT10M`, without checking its range. Used for
/// options, environment variables and the configuration file.
pub(crate) use leaselock::duration::parse as duration;

pub(crate) const DEFAULT_TTL: &str = "30s";
/// The range of TTLs that the library accepts. The library itself checks only when acquiring a
/// lock.
pub(crate) const TTL: RangeInclusive<Duration> = Duration::from_secs(1)..=Duration::from_hours(24);

/// The value of an option whose default is to have no time limit.
pub(crate) const FOREVER: &str = "forever";

/// A duration, or `None` for [`FOREVER`].
///
/// For a field written as `Option<_>`, clap would supply the `Some` itself. With this alias, the
/// parser returns the whole value, and the option needs `FOREVER` as its `default_value`.
pub(crate) type TimeLimit = Option<Duration>;

/// Parses a [`duration`] or [`FOREVER`].
pub(crate) fn time_limit(text: &str) -> Result<TimeLimit, String> {
    if text.trim().eq_ignore_ascii_case(FOREVER) { Ok(None) } else { duration(text).map(Some) }
}

/// Rejects every value. Used for options that aren't supported on Windows.
#[cfg(windows)]
pub(super) fn unix_only(_text: &str) -> Result<String, String> {
    Err("this option needs Unix".to_owned())
}

/// Rejects an empty value, which usually comes from an unset shell variable. An empty fingerprint
/// would make different requests look the same, and an empty prefix would prune every name.
pub(super) fn not_empty(text: &str) -> Result<String, String> {
    if text.is_empty() {
        return Err("it is empty; check that the shell variable is set".to_owned());
    }
    Ok(text.to_owned())
}

/// Parses the holder id printed by `leaselock acquire`, which `renew` and `release` use to find the
/// lease.
pub(super) fn holder(text: &str) -> Result<HolderId, String> {
    leaselock::text_file::trim(text).parse().map_err(|error: leaselock::Error| error.to_string())
}

/// Parses `--expect-token`: the fencing token that `leaselock show` prints for a holder.
pub(super) fn token(text: &str) -> Result<FencingToken, String> {
    text.parse().map_err(|_| "not a fencing token: expected an integer".to_owned())
}

#[cfg(test)]
mod tests {
    use leaselock::{ErrorKind, LockOptions};

    use super::*;

    #[test]
    fn default_ttl_is_that_of_the_library() {
        assert_eq!(duration(DEFAULT_TTL), Ok(LockOptions::DEFAULT_TTL));
    }

    #[tokio::test]
    async fn range_of_the_ttl_is_that_of_the_library() {
        let store = leaselock::open("memory:///").await.unwrap();
        let step = Duration::from_millis(1);
        let (shortest, longest) = TTL.into_inner();

        for ttl in [shortest.saturating_sub(step), shortest, longest, longest + step] {
            let result = store.lock(format!("{ttl:?}")).ttl(ttl).try_acquire().await;
            let refusal = result.err().map(|error| error.kind());
            let expected = if TTL.contains(&ttl) { None } else { Some(ErrorKind::InvalidOptions) };
            assert_eq!(refusal, expected, "{ttl:?}");
        }
    }
}
