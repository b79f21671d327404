//! The check cache, a small text object that records whether the store passed the store check or
//! was proved unfit.
//!
//! The check takes about 700 requests, too many to repeat every time a short-lived program starts.
//! So the first process to run it writes a line to `.leaselock/checked-1`, and later processes just
//! read that line:
//!
//! ```text
//! 1798162800 false false true<TAB>https://s3.eu-west-1.amazonaws.com/bucket/locks/. "AmazonS3"
//! ```
//!
//! The part before the tab is the result, a [`CachedCheck`]. The part after it is the *origin*,
//! which describes the location and server that were checked. One store may be reached through
//! several endpoints or mounts, so there is one line per origin.
//!
//! A reader trusts only the line that matches the origin of its own read. Otherwise, copying a
//! bucket to a server that ignores conditions would carry the passing result along with it (hazard
//! H52). This has three limits:
//!
//! - A new server with the same origin goes unnoticed until the monthly recheck.
//! - Behind a proxy that replaces the `Server` header, all servers have the same origin.
//! - Anyone who can write to `.leaselock/` can forge a pass.
//!
//! If the server could be MinIO, a pass admits holders only if further lines for its origin have
//! the right [`marks`], because not every version's check refuses the same [MinIOs](super::minio).
//! Every version ignores marks that it doesn't know, and drops them when it replaces the pass.
//!
//! Instead of a pass, a line can hold a [`Proof`] that the store is unfit. Every change to the
//! cache is a compare-and-swap that first looks for a proof, so a check that passes by luck can't
//! overwrite one. Only a check that the user requests after a repair can *lift* a proof.

use std::fmt;
use std::str::FromStr;
use std::time::Duration;

use leaselock_check::{Dialect, MINIO};
use leaselock_io::backend::Backend;
use leaselock_io::backend::version::{to_condition, version_of};
use leaselock_io::runtime::clock::WallTime;
use leaselock_io::runtime::log_queue::{displayed, log_later};
use leaselock_io::transport::error::{OnAbsence, RequestError};
use leaselock_io::transport::{CHECK_REQUEST_TIMEOUT, FetchedObject, Transport, uncached};
use object_store::path::Path;
use proto::storage::{StoreTimeBounds, Version};
use proto::types::error::{ErrorKind, Result};
use proto::types::text::printable;

use crate::storage::check::minio;
use crate::storage::check::proof::Proof;

/// The `tracing` target for events warning that the store may be untrustworthy. No call returns
/// these as errors, so the CLI prints them even without `-v`. It depends on this exact name.
pub(super) const ALERT_TARGET: &str = "leaselock::store_check";

/// The name of the cache object. Increment the number whenever the check becomes stricter.
pub(super) const OBJECT_NAME: &str = "checked-1";
/// How long a result stays fresh. Older results are refreshed, because a server can be replaced
/// without any visible sign. The value trades the cost of checks against how long such a
/// replacement goes unnoticed.
const VALID_FOR: Duration = Duration::from_hours(30 * 24);
/// The age at which a result triggers a warning. The processes that use it may all be too
/// short-lived to refresh it.
const OVERDUE_AFTER: Duration = Duration::from_hours(90 * 24);
/// How far in the future a result may be dated and still be fresh. Without this limit, a result
/// from a clock that was years ahead would stay fresh for years. One day tolerates hosts whose
/// clocks are only off by a time zone.
const MAX_AHEAD: Duration = Duration::from_hours(24);
/// Maximum number of lines for passes, each of which has up to three. The oldest are evicted first.
/// Without a limit, changing endpoints would grow the object past `MAX_BYTES`. An evicted origin
/// just runs the check again.
const MAX_LINES: usize = 64;
/// Maximum size of the cache. A larger object isn't downloaded, and is treated as empty. This
/// bounds our memory use if another program wrote the object, and allows 1 KiB per line.
const MAX_BYTES: usize = 64 << 10;

/// Number of attempts to write or remove a pass. The first may conflict with an update to another
/// origin's line, or hit a brief outage.
const PASS_ATTEMPTS: usize = 2;
/// Number of attempts to write a proof. Losing a proof would cost far more than repeating a check.
const PROOF_ATTEMPTS: u32 = 5;
/// The delay before retrying a request. Some stores accept only one write per second to an object.
const PAUSE: Duration = Duration::from_millis(1100);

const MICROS_PER_SECOND: i64 = 1_000_000;

/// A cached result of a check that the store passed.
///
/// Its text form has four fields: the time in Unix seconds, whether the bucket is versioned,
/// whether it expects ETags without quotes, and whether it keeps metadata.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct CachedCheck {
    pub(super) passed_at: WallTime,
    /// The store's quirks, as detected by the check.
    pub(super) dialect: Dialect,
}

impl CachedCheck {
    /// Whether the result is still fresh at `now`.
    ///
    /// `since` saturates at zero, so the first comparison only affects results dated in the past,
    /// and the second only those dated in the future.
    pub(super) fn is_fresh(&self, now: WallTime) -> bool {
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

/// The error for text that can't be parsed as a [`CachedCheck`].
#[derive(Debug, PartialEq, Eq)]
pub(super) struct MalformedCheck;

impl FromStr for CachedCheck {
    type Err = MalformedCheck;

    /// Parses the part of a line before the tab.
    ///
    /// Requires exactly four fields. Guessing at a damaged line, or one from another version, could
    /// wrongly skip the check, whereas rejecting it only repeats the check.
    fn from_str(text: &str) -> Result<Self, MalformedCheck> {
        fn parse<T: FromStr>(field: &str) -> Result<T, MalformedCheck> {
            field.parse().map_err(|_| MalformedCheck)
        }

        let fields: Vec<&str> = text.split(' ').collect();
        let [seconds, has_versions, bare_e_tags, keeps_metadata] = fields[..] else {
            return Err(MalformedCheck);
        };
        // Parse as `u32`, so that the conversion to microseconds can't overflow.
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

/// A cached pass for the location and server that we are talking to.
#[derive(Clone, Copy, Debug)]
pub(super) enum CacheHit {
    /// The store passed recently enough, with these quirks. The caller skips the check.
    Fresh(Dialect),
    /// The store passed, but the result is too old or dated too far in the future. The caller still
    /// skips the check, but arranges a refresh in the background.
    Stale(Dialect),
}

/// The cache's entry for our origin.
#[derive(Debug)]
pub(super) enum Entry {
    Pass {
        hit: CacheHit,
        /// Whether the pass is old enough that the user should be warned.
        is_overdue: bool,
    },
    /// A pass without its [`marks`], for a server that could be MinIO. It only shows the
    /// store's quirks, which is enough for writes that add no holder.
    Incomplete(Dialect),
    Proof(Proof),
    /// The cache doesn't exist, has no line for our origin, or has one that we can't parse. Lines
    /// for other origins must not count, because their servers may honour conditions while ours
    /// doesn't.
    Missing,
}

/// Looks up our origin in the cache.
///
/// Returns `None` if the read fails. That isn't an error, because the caller can check the store
/// itself, and [`update`] will then look for a proof again.
pub(super) async fn look_up(transport: &Transport, timeout: Duration) -> Option<Entry> {
    // Hedge this read, because the process's first acquisition waits for it.
    let object = match transport.get_hedged(&key(transport), None, MAX_BYTES, timeout).await {
        Ok(object) => object,
        Err(RequestError::NotFound { .. }) => return Some(Entry::Missing),
        Err(_) => return None,
    };
    let (text, origin) = (text_of(&object), origin(transport, &object));
    let result = result_of(text, &origin);
    if let Some(proof) = Proof::parse(result) {
        return Some(Entry::Proof(proof));
    }
    let Ok(check) = result.parse::<CachedCheck>() else { return Some(Entry::Missing) };
    let may_be_minio =
        object.response.as_ref().is_some_and(|response| minio::may_have_sent(transport, response));
    let has_mark = |mark| lines(text).any(|line| line.origin == origin && line.check == mark);
    let is_marked = marks(&origin).all(has_mark);
    if may_be_minio && !is_marked {
        return Some(Entry::Incomplete(check.dialect));
    }

    let now = current_time(transport, object.now);
    let hit = if check.is_fresh(now) {
        CacheHit::Fresh(check.dialect)
    } else {
        CacheHit::Stale(check.dialect)
    };
    Some(Entry::Pass { hit, is_overdue: now.since(check.passed_at) >= OVERDUE_AFTER })
}

/// Returns the `(origin, proof)` pairs for all origins other than `ours`, or an empty list if the
/// read fails.
pub(super) async fn other_proofs(transport: &Transport, ours: &str) -> Vec<(String, Proof)> {
    let Ok(cache) = Snapshot::read(transport, OnAbsence::Report).await else { return Vec::new() };
    let others = lines(&cache.text).filter(|line| line.origin != ours);
    others.filter_map(|line| Some((printable(line.origin), Proof::parse(line.check)?))).collect()
}

/// A change to one origin's line, made after a check that produced no proof.
#[derive(Clone, Copy, Debug)]
pub(super) enum CacheUpdate<'a> {
    /// The store has just passed, with these quirks. The pass may replace the proof in `lifts`, but
    /// no other proof.
    Insert { dialect: Dialect, lifts: Option<&'a Proof> },
    /// The store has just failed, so other processes must stop relying on an earlier pass.
    Remove,
}

impl CacheUpdate<'_> {
    fn may_replace(self, proof: &Proof) -> bool {
        matches!(self, Self::Insert { lifts: Some(lifted), .. } if lifted == proof)
    }
}

/// Applies `update` to the line for `origin`, formatting write conditions as `dialect` requires.
/// Returns the proof that remains in the line afterwards, if any.
///
/// A failed write only logs a warning, because the result of our own check is valid without the
/// cache.
///
/// # Errors
/// Fails if the cache can't be read at the moment, since it might contain a proof.
pub(super) async fn update(
    transport: &Transport,
    origin: &str,
    update: CacheUpdate<'_>,
    dialect: Dialect,
) -> Result<Option<Proof>> {
    let on_absence = match update {
        CacheUpdate::Insert { .. } => OnAbsence::Create,
        CacheUpdate::Remove => OnAbsence::Report,
    };
    let mut failures: Vec<RequestError> = Vec::new();
    loop {
        // Read after the last attempt too, because that attempt may have conflicted with the write
        // of a proof.
        let old = match Snapshot::read(transport, on_absence).await {
            Ok(old) => old,
            // S3 denies a read of a missing object if the user may not list the bucket. Failing
            // here would mean that such a user could never acquire a lock.
            Err(error) if error.kind() == ErrorKind::PermissionDenied => {
                warn_of_unrecorded_result(transport);
                return Ok(None);
            }
            Err(error) => return Err(error),
        };
        let proof = old.proof_of(origin);
        if proof.as_ref().is_some_and(|proof| !update.may_replace(proof)) {
            return Ok(proof);
        }
        if failures.len() == PASS_ATTEMPTS {
            // Don't warn about a conflict, which usually means that other processes are writing the
            // same result.
            if !failures.last().is_some_and(RequestError::is_precondition_failure) {
                warn_of_unrecorded_result(transport);
            }
            return Ok(proof);
        }

        let results = match update {
            CacheUpdate::Insert { dialect, .. } => {
                let mut results = vec![CachedCheck { passed_at: old.read_at, dialect }.to_string()];
                if transport.unsigned().is_some() {
                    results.extend(marks(origin).map(str::to_owned));
                }
                results
            }
            // Every refused call gets here, so don't write unless there is something to remove.
            CacheUpdate::Remove if result_of(&old.text, origin).is_empty() => return Ok(None),
            CacheUpdate::Remove => Vec::new(),
        };
        let Err(error) = old.replace(transport, origin, &results, dialect).await else {
            return Ok(None);
        };
        if error.is_throttled() {
            pause(transport).await;
        }
        failures.push(error);
    }
}

/// Writes `proof` to the line for `origin`. Returns whether a later read confirmed it.
///
/// An acknowledgement isn't enough, because this store's conditional writes aren't atomic. Suppose
/// that another process is writing a pass. The store could test that write's condition, apply our
/// write, and then apply the pass on top of it. So we wait for any such write to land, read the
/// cache back, and write again if the proof is gone. A pass that arrives even later could still
/// overwrite it.
pub(super) async fn save_proof(transport: &Transport, origin: &str, proof: &Proof) -> bool {
    let results = [proof.to_string()];
    let dialect = Dialect { bare_e_tags: proof.bare_e_tags(), ..Dialect::default() };

    // An existing proof must be replaced, because a check that is already running may be about to
    // lift it. A proof that appears after our first read is as recent as ours, so it will do just
    // as well.
    let mut first_read = None;
    for attempts_left in (0..=PROOF_ATTEMPTS).rev() {
        if let Ok(old) = Snapshot::read(transport, OnAbsence::Create).await {
            let found = old.proof_of(origin);
            let earlier = first_read.get_or_insert_with(|| FirstRead { proof: found.clone() });
            if found.is_some() && found != earlier.proof {
                return true;
            }
            if attempts_left > 0
                && let Err(error) = old.replace(transport, origin, &results, dialect).await
            {
                tracing::debug!(?error, "could not save the proof that the store is unfit");
            }
        }
        if attempts_left > 0 {
            pause(transport).await;
        }
    }
    false
}

/// What the first successful read in [`save_proof`] found.
struct FirstRead {
    proof: Option<Proof>,
}

/// The contents of the cache at the time of one read.
struct Snapshot {
    text: String,
    /// `None` if the cache doesn't exist yet.
    version: Option<Version>,
    read_at: WallTime,
}

impl Snapshot {
    /// Reads the cache, retrying once after a transient error.
    async fn read(transport: &Transport, on_absence: OnAbsence) -> Result<Self> {
        let key = key(transport);
        let get = || transport.get(&key, None, MAX_BYTES, CHECK_REQUEST_TIMEOUT);
        let mut answer = get().await;
        if answer
            .as_ref()
            .is_err_and(|error| !error.shows_absence(on_absence) && error.is_transient())
        {
            pause(transport).await;
            answer = get().await;
        }

        match answer {
            Ok(object) => Ok(Self {
                text: text_of(&object).to_owned(),
                version: Some(version_of(&object.meta)),
                read_at: current_time(transport, object.now),
            }),
            Err(error @ RequestError::NotFound { now, .. }) if error.shows_absence(on_absence) => {
                Ok(Self {
                    text: String::new(),
                    version: None,
                    read_at: current_time(transport, now),
                })
            }
            Err(error) => Err(error.into_error(&key)),
        }
    }

    fn proof_of(&self, origin: &str) -> Option<Proof> {
        Proof::parse(result_of(&self.text, origin))
    }

    /// Writes the cache back with the lines for `origin` replaced by one for each of `results`.
    async fn replace(
        &self,
        transport: &Transport,
        origin: &str,
        results: &[String],
        dialect: Dialect,
    ) -> Result<(), RequestError> {
        let text = replace_lines(&self.text, origin, results);
        // An unconditional write could overwrite a proof, or restore a pass that another process
        // has just removed.
        let mode = dialect.condition(self.version.as_ref().map(to_condition));
        let (key, attributes) = (key(transport), uncached("text/plain"));
        transport.put(&key, text.into(), mode, attributes, CHECK_REQUEST_TIMEOUT).await?;
        Ok(())
    }
}

async fn pause(transport: &Transport) {
    transport.pause_until(transport.now().plus(PAUSE)).await;
}

fn warn_of_unrecorded_result(transport: &Transport) {
    let folder = transport.scratch_folder();
    log_later!(WARN, folder = displayed(&folder), "could not save the result of the store check");
}

/// Returns a one-line description of the location and server that `object` came from.
///
/// `object` must be in the scratch folder. All objects there have the same origin, so the origin
/// that a check computes from its own objects matches the one that readers compute from the cache.
pub(super) fn origin(transport: &Transport, object: &FetchedObject) -> String {
    // A directory has no server to identify, so use its path and mount instead. The same files are
    // then checked again if they are reached through a different kind of mount.
    if let Backend::Directory(directory) = transport.backend() {
        return format!("{:?} {}", directory.share().unwrap_or_default(), transport.prefix());
    }
    // Only in-memory and caller-supplied stores have no response, and they don't use the cache.
    let Some(response) = &object.response else { return String::new() };

    let uri = &response.uri;
    let scheme = uri.scheme_str().unwrap_or_default();
    // Strip any user name and password, which must not be written to the bucket.
    let authority = uri.authority().map_or("", |authority| authority.as_str());
    let host = authority.rsplit('@').next().unwrap_or_default();
    // Cut the path at the scratch folder, `/.leaselock/`. Some clients percent-encode its slashes
    // and dot, so search for the letters alone.
    let (folder, _) = uri.path().rsplit_once("leaselock").unwrap_or_default();
    // A proxy that weakens ETags breaks conditional writes, even in front of a good server. So
    // access through such a proxy counts as a separate origin, which must pass its own check.
    let weak = if version_of(&object.meta).is_weak() { " weak" } else { "" };

    format!("{scheme}://{host}{folder} {:?}{weak}", response.server)
}

/// Returns the marks that show that a pass for `origin` comes from a check that would have refused
/// a faulty MinIO: one for the MinIOs that recreate objects, and one for those that give their name.
fn marks(origin: &str) -> impl Iterator<Item = &'static str> {
    let is_named_minio = origin.contains(&format!(" {MINIO:?}"));
    ["minio-checked"].into_iter().chain(is_named_minio.then_some("minio-drives-checked"))
}

/// Returns the cache's key, `.leaselock/checked-1` under the store's prefix. Each prefix has its
/// own cache.
fn key(transport: &Transport) -> Path {
    transport.scratch_folder().join(OBJECT_NAME)
}

/// Returns the current time for dating results and computing their age.
///
/// Prefers the store's clock, which all hosts share, so that one host's wrong clock can't make
/// results expire early or late. Falls back to the local clock for a directory, or if the response
/// has no trustworthy date.
pub(super) fn current_time(transport: &Transport, store_time: Option<StoreTimeBounds>) -> WallTime {
    match store_time {
        Some(bounds) => bounds.at_least,
        None => transport.clock().now().wall,
    }
}

/// One line of the cache. `check` is left unparsed, so that we can preserve lines that we don't
/// understand.
struct Line<'a> {
    check: &'a str,
    origin: &'a str,
}

/// Returns the cache's text, or an empty string if the object is too large or isn't UTF-8. In that
/// case lookups miss, and the next update replaces the damaged object.
pub(super) fn text_of(object: &FetchedObject) -> &str {
    let body = object.body.as_deref().unwrap_or_default();
    std::str::from_utf8(body).unwrap_or_default()
}

/// Splits `text` into lines. A line without a tab has no origin, so it is skipped here and dropped
/// by the next update.
fn lines(text: &str) -> impl Iterator<Item = Line<'_>> {
    let pairs = text.lines().filter_map(|line| line.split_once('\t'));
    pairs.map(|(check, origin)| Line { check, origin })
}

/// Returns the text before the tab in the line for `origin`, or an empty string if there is no such
/// line.
fn result_of<'a>(text: &'a str, origin: &str) -> &'a str {
    lines(text).find(|line| line.origin == origin).map_or("", |line| line.check)
}

/// Returns `old` with the lines for `origin` replaced by one for each of `checks`.
///
/// Other origins' lines are kept, so that their processes don't have to repeat the check. Proofs go
/// before passes, which are cheap to lose. Within each group the newest line goes first, so the
/// size limits drop the oldest.
fn replace_lines(old: &str, origin: &str, checks: &[String]) -> String {
    let ours = checks.iter().map(|check| Line { check, origin });
    let others = lines(old).filter(|line| line.origin != origin);
    let (proofs, passes): (Vec<_>, Vec<_>) =
        ours.chain(others).partition(|line| Proof::parse(line.check).is_some());

    let mut text = String::new();
    for Line { check, origin } in proofs.into_iter().chain(passes.into_iter().take(MAX_LINES)) {
        let line = format!("{check}\t{origin}\n");
        // Readers would treat an oversized cache as empty.
        if text.len() + line.len() <= MAX_BYTES {
            text.push_str(&line);
        }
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
            replace_lines(old, "here", &[TEXT.into()]),
            format!("{TEXT}\there\na newer form\tthere\n")
        );
        assert_eq!(replace_lines(old, "here", &[]), "a newer form\tthere\n");
    }

    #[test]
    fn oldest_pass_makes_room_but_no_proof_does() {
        let proof = "unfit 1 2 false two have won";
        let mut text = replace_lines("", "oldest", &[proof.into()]);
        for origin in 0..=MAX_LINES {
            text = replace_lines(&text, &origin.to_string(), &[TEXT.into()]);
        }
        assert_eq!(result_of(&text, "oldest"), proof);
        assert_eq!(lines(&text).count(), 1 + MAX_LINES);
        assert!(lines(&text).all(|line| line.origin != "0"));
    }
}
