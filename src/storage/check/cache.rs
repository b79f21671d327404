//! The check cache: a small text object in the store which says that the store has passed its
//! check.
//!
//! The check takes some 700 requests, which is too much for every start of a short program. So the
//! first process that runs it leaves a line in `.leaselock/checked-1`, and others read that:
//!
//! ```text
//! 1798162800 false false true<TAB>https://s3.eu-west-1.amazonaws.com/bucket/locks/. "AmazonS3"
//! ```
//!
//! Before the tab is the result, a [`CachedCheck`]. After it is the *origin*, which describes the
//! place and the server that were checked. A reader only believes the line whose origin is that of
//! its own read. Otherwise a bucket that was copied to a server which ignores conditions would
//! bring its good result along (hazard H52). There is one line for each origin, because one store
//! may be reached through several endpoints or mounts.

use std::fmt;
use std::str::FromStr;
use std::time::Duration;

use leaselock_check::Dialect;
use object_store::path::Path;
use proto::storage::StoreTimeBounds;

use crate::runtime::clock::WallTime;
use crate::storage::backend::Backend;
use crate::storage::transport::error::RequestError;
use crate::storage::transport::{CHECK_REQUEST_TIMEOUT, FetchedObject, Transport, uncached};
use crate::storage::version::{to_condition, version_of};

/// The `tracing` target of the events which say that the store may not deserve our trust. No call
/// returns these as errors, so the command prints them even without `-v`, and relies on this name.
pub(in crate::storage) const ALERT_TARGET: &str = "leaselock::store_check";

/// The name of the object. Raise its number when the check gets stricter.
const OBJECT_NAME: &str = "checked-1";
/// How long a result is fresh. After that it is refreshed, because a server can be replaced without
/// any sign. The value trades the cost of checks against how long such a server goes unnoticed.
const VALID_FOR: Duration = Duration::from_secs(30 * 24 * 3600);
/// From this age on, a result earns a warning: the processes that use it may all be too short-lived
/// to refresh it.
const OVERDUE_AFTER: Duration = Duration::from_secs(90 * 24 * 3600);
/// How far in the future a result may be dated. One from a clock that was years ahead would
/// otherwise stay fresh for years. A day allows for hosts whose clocks are merely wrong by a time zone.
const MAX_AHEAD: Duration = Duration::from_secs(24 * 3600);
/// The largest number of lines. The oldest ones make room. Without a limit, changing endpoints
/// would grow the object beyond `MAX_BYTES`. An origin that loses its line merely runs the check
/// again.
const MAX_LINES: usize = 32;
/// A larger object is not downloaded, and counts as empty. The limit protects our memory from a
/// foreign object, and leaves 2 KiB for each line.
const MAX_BYTES: usize = 64 << 10;

const MICROS_PER_SECOND: i64 = 1_000_000;

/// A check that the store has passed.
///
/// Its text is the time in Unix seconds, and then whether the bucket has versions, whether it wants
/// ETags without quotes, and whether it keeps metadata.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::storage) struct CachedCheck {
    pub(in crate::storage) passed_at: WallTime,
    /// The quirks that the check has found.
    pub(in crate::storage) dialect: Dialect,
}

impl CachedCheck {
    /// Whether the result needs no refresh at `now`. `since` is zero for a later
    /// time, so the first test concerns results from the past, and the second those from the
    /// future.
    pub(in crate::storage) fn is_fresh(&self, now: WallTime) -> bool {
        now.since(self.passed_at) < VALID_FOR && self.passed_at.since(now) < MAX_AHEAD
    }
}

impl fmt::Display for CachedCheck {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let seconds = self.passed_at.micros() / MICROS_PER_SECOND;
        let Dialect { has_versions, bare_e_tags, keeps_metadata } = self.dialect;
        write!(f, "{seconds} {has_versions} {bare_e_tags} {keeps_metadata}")
    }
}

/// The text is not that of a [`CachedCheck`].
#[derive(Debug, PartialEq, Eq)]
pub(in crate::storage) struct MalformedCheck;

impl FromStr for CachedCheck {
    type Err = MalformedCheck;

    /// Parses the part of a line before its tab. We accept exactly four fields: to guess at a
    /// damaged line, or at one of another version, could skip the check, while a refusal only
    /// repeats it.
    fn from_str(text: &str) -> Result<Self, MalformedCheck> {
        fn parse<T: FromStr>(field: &str) -> Result<T, MalformedCheck> {
            field.parse().map_err(|_| MalformedCheck)
        }

        let fields: Vec<&str> = text.split(' ').collect();
        let [seconds, has_versions, bare_e_tags, keeps_metadata] = fields[..] else {
            return Err(MalformedCheck);
        };
        // With 32 bits, the conversion to microseconds cannot overflow.
        let seconds: u32 = parse(seconds)?;
        Ok(Self {
            passed_at: WallTime::from_micros(i64::from(seconds) * MICROS_PER_SECOND),
            dialect: Dialect {
                has_versions: parse(has_versions)?,
                bare_e_tags: parse(bare_e_tags)?,
                keeps_metadata: parse(keeps_metadata)?,
            },
        })
    }
}

/// What the cache says about the place and the server that we are talking to.
#[derive(Clone, Copy, Debug)]
pub(in crate::storage) enum CacheHit {
    /// The store has passed recently enough, with these quirks. The caller skips the check.
    Fresh(Dialect),
    /// The store has passed once, but the result is too old or dated too far ahead. The caller
    /// skips the check all the same, and sees to a refresh in the background.
    Stale(Dialect),
}

/// Reads the cache. Any failure is a miss, since the caller can always check the store itself.
/// `None` therefore stands for a failed read, an absent cache, no line for our origin, and a line
/// that we cannot parse. A line of another origin must not count, because that server may honour
/// conditions while ours does not.
pub(in crate::storage) async fn look_up(
    transport: &Transport,
    timeout: Duration,
) -> Option<CacheHit> {
    let (check, now) = read_pass(transport, timeout).await?;
    if check.is_fresh(now) {
        return Some(CacheHit::Fresh(check.dialect));
    }
    if now.since(check.passed_at) >= OVERDUE_AFTER {
        tracing::warn!(
            target: ALERT_TARGET,
            "the store was last checked over 90 days ago: if this warning comes again, no process \
             lives long enough to repeat the check, so run `leaselock doctor` once"
        );
    }
    Some(CacheHit::Stale(check.dialect))
}

/// Whether the cache has a pass that needs no refresh. Unlike [`look_up`], this never warns, because
/// its caller is about to refresh an old pass.
pub(in crate::storage) async fn has_fresh_pass(transport: &Transport, timeout: Duration) -> bool {
    read_pass(transport, timeout).await.is_some_and(|(check, now)| check.is_fresh(now))
}

/// The pass of our origin, and the time by which to judge its age.
async fn read_pass(transport: &Transport, timeout: Duration) -> Option<(CachedCheck, WallTime)> {
    // The first acquisition of a process waits for this read.
    let object = transport.get_hedged(&key(transport), None, MAX_BYTES, timeout).await.ok()?;

    let our_origin = origin(transport, &object);
    let line = lines(text_of(&object)).find(|line| line.origin == our_origin)?;
    let check = line.check.parse().ok()?;
    Some((check, current_time(transport, object.now)))
}

/// A change to the line of one origin.
#[derive(Clone, Copy, Debug)]
pub(in crate::storage) enum CacheUpdate {
    /// The store has just passed, with these quirks.
    Insert(Dialect),
    /// The store has just failed, so other processes must not rely on an earlier result.
    Remove,
}

/// Changes the line of `origin` by one read and one conditional write, whose condition takes the
/// form that `dialect` asks for.
///
/// # Errors
/// A request failed, or another process has changed the cache in between.
pub(in crate::storage) async fn update(
    transport: &Transport,
    origin: &str,
    update: CacheUpdate,
    dialect: Dialect,
) -> Result<(), RequestError> {
    let key = key(transport);
    let (store_time, old) = match transport.get(&key, None, MAX_BYTES, CHECK_REQUEST_TIMEOUT).await
    {
        Ok(object) => (object.now, Some(object)),
        // There is no cache yet. A pass creates it, and a failure has no line to remove.
        Err(RequestError::NotFound { now, .. }) => match update {
            CacheUpdate::Insert(_) => (now, None),
            CacheUpdate::Remove => return Ok(()),
        },
        Err(error) => return Err(error),
    };

    let passed_at = current_time(transport, store_time);
    let check = match update {
        CacheUpdate::Insert(dialect) => Some(CachedCheck { passed_at, dialect }),
        CacheUpdate::Remove => None,
    };
    let text = replace_line(old.as_ref().map_or("", text_of), origin, check);

    // Without the condition, we could bring back a line that another process has just removed.
    let mode = dialect.condition(old.map(|old| to_condition(&version_of(&old.meta))));
    transport.put(&key, text.into(), mode, uncached("text/plain"), CHECK_REQUEST_TIMEOUT).await?;
    Ok(())
}

/// Describes, in one line, the place and the server from which `object` came.
///
/// `object` must lie in the scratch folder. All objects there have the same origin, so the one that
/// a check finds for its own objects is the one that readers of the cache will find.
pub(in crate::storage) fn origin(transport: &Transport, object: &FetchedObject) -> String {
    // A directory has no server to ask. Its path and its mount stand in, so that the same files are
    // checked again when they are reached by another kind of mount.
    if let Backend::Directory(directory) = transport.backend() {
        return format!("{:?} {}", directory.share().unwrap_or_default(), transport.prefix());
    }
    // Only a store in memory and the caller's own have no response, and they do not use the cache.
    let Some(response) = &object.response else { return String::new() };

    let uri = &response.uri;
    let scheme = uri.scheme_str().unwrap_or_default();
    // A user and a password before the host must not be written into the bucket.
    let authority = uri.authority().map_or("", |authority| authority.as_str());
    let host = authority.rsplit('@').next().unwrap_or_default();
    // We cut the path at the scratch folder, `/.leaselock/`. Some clients encode its slashes and
    // its dot, so we search for the letters alone.
    let (folder, _) = uri.path().rsplit_once("leaselock").unwrap_or_default();
    // A proxy that weakens ETags breaks conditional writes, even in front of a good server. So the
    // way through it is another origin, which has to pass its own check.
    let weak = if version_of(&object.meta).is_weak() { " weak" } else { "" };

    format!("{scheme}://{host}{folder} {:?}{weak}", response.server)
}

/// Where the cache is: `.leaselock/checked-1` below the store's prefix, so each prefix has its own.
fn key(transport: &Transport) -> Path {
    transport.scratch_folder().join(OBJECT_NAME)
}

/// The time by which a result is dated, and its age is judged. We prefer the store's, on which all
/// hosts agree, so that one host's wrong clock cannot make results expire early or late. A
/// directory, or a response without a trustworthy date, leaves only ours.
pub(in crate::storage) fn current_time(
    transport: &Transport,
    store_time: Option<StoreTimeBounds>,
) -> WallTime {
    match store_time {
        Some(bounds) => bounds.at_least,
        None => transport.clock().now().wall,
    }
}

/// One line of the cache. Its check stays text, so that we can copy lines that we cannot parse.
struct Line<'a> {
    check: &'a str,
    origin: &'a str,
}

/// The text of the cache, which is empty if the object is too large or not UTF-8. Readers then
/// miss, and the next update replaces the damage.
fn text_of(object: &FetchedObject) -> &str {
    let body = object.body.as_deref().unwrap_or_default();
    std::str::from_utf8(body).unwrap_or_default()
}

/// The lines of `text`. One without a tab has no origin, so it is skipped, and an update drops it.
fn lines(text: &str) -> impl Iterator<Item = Line<'_>> {
    let pairs = text.lines().filter_map(|line| line.split_once('\t'));
    pairs.map(|(check, origin)| Line { check, origin })
}

/// The `old` text without the line of `origin`, and with `check`, if there is one, as its new first
/// line. The lines of other origins stay, or their processes would have to check again. The newest
/// come first, so the limit on lines drops the oldest.
fn replace_line(old: &str, origin: &str, check: Option<CachedCheck>) -> String {
    let check = check.map(|check| check.to_string());
    let ours = check.as_deref().map(|check| Line { check, origin });
    let others = lines(old).filter(|line| line.origin != origin);

    let mut text = String::new();
    for line in ours.into_iter().chain(others).take(MAX_LINES) {
        text.extend([line.check, "\t", line.origin, "\n"]);
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    const TEXT: &str = "1798162800 false false true";

    fn check() -> CachedCheck {
        CachedCheck {
            passed_at: WallTime::from_micros(1_798_162_800_000_000),
            dialect: Dialect { has_versions: false, bare_e_tags: false, keeps_metadata: true },
        }
    }

    #[test]
    fn check_survives_a_round_trip_through_text() {
        assert_eq!(check().to_string(), TEXT);
        assert_eq!(TEXT.parse(), Ok(check()));
    }

    #[test]
    fn text_of_another_form_is_refused() {
        for text in ["", "1 true true", "1 true true true true", "-1 true true true", "1 a b c"] {
            assert_eq!(text.parse::<CachedCheck>(), Err(MalformedCheck), "{text}");
        }
    }

    #[test]
    fn check_is_fresh_from_a_day_before_its_date_until_30_days_after() {
        let check = check();
        let second = Duration::from_secs(1);
        assert!(check.is_fresh(check.passed_at.plus(VALID_FOR - second)));
        assert!(!check.is_fresh(check.passed_at.plus(VALID_FOR)));
        assert!(check.is_fresh(check.passed_at.minus(MAX_AHEAD - second)));
        assert!(!check.is_fresh(check.passed_at.minus(MAX_AHEAD)));
    }

    #[test]
    fn update_changes_only_the_line_of_its_origin() {
        let old = "a newer form\tthere\n1 true true true\there\n";
        assert_eq!(
            replace_line(old, "here", Some(check())),
            format!("{TEXT}\there\na newer form\tthere\n")
        );
        assert_eq!(replace_line(old, "here", None), "a newer form\tthere\n");
    }

    #[test]
    fn oldest_line_makes_room() {
        let mut text = String::new();
        for origin in 0..=MAX_LINES {
            text = replace_line(&text, &origin.to_string(), Some(check()));
        }
        assert_eq!(lines(&text).count(), MAX_LINES);
        assert!(lines(&text).all(|line| line.origin != "0"));
    }
}
