//! The check cache: a small text object in the store which says that the store has passed its
//! check, or was proved unfit.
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
//!
//! In place of a pass, a line can have a [`Proof`]. Every change of the cache is a compare-and-swap
//! that has first looked for one, so a check that passes by luck cannot replace it.

use std::fmt;
use std::str::FromStr;
use std::time::Duration;

use leaselock_check::Dialect;
use object_store::path::Path;
use proto::storage::{StoreTimeBounds, Version};
use proto::types::error::{ErrorKind, Result, printable};

use crate::runtime::clock::WallTime;
use crate::storage::backend::Backend;
use crate::storage::backend::version::{to_condition, version_of};
use crate::storage::check::proof::Proof;
use crate::storage::transport::error::{OnAbsence, RequestError};
use crate::storage::transport::{CHECK_REQUEST_TIMEOUT, FetchedObject, Transport, uncached};

/// The `tracing` target of the events which say that the store may not deserve our trust. No call
/// returns these as errors, so the command prints them even without `-v`, and relies on this name.
pub(super) const ALERT_TARGET: &str = "leaselock::store_check";

/// The name of the object. Raise its number when the check gets stricter.
pub(super) const OBJECT_NAME: &str = "checked-1";
/// How long a result is fresh. After that it is refreshed, because a server can be replaced without
/// any sign. The value trades the cost of checks against how long such a server goes unnoticed.
const VALID_FOR: Duration = Duration::from_secs(30 * 24 * 3600);
/// From this age on, a result earns a warning: the processes that use it may all be too short-lived
/// to refresh it.
const OVERDUE_AFTER: Duration = Duration::from_secs(90 * 24 * 3600);
/// How far in the future a result may be dated. One from a clock that was years ahead would
/// otherwise stay fresh for years. A day allows for hosts whose clocks are merely wrong by a time zone.
const MAX_AHEAD: Duration = Duration::from_secs(24 * 3600);
/// The largest number of passes. The oldest ones make room. Without a limit, changing endpoints
/// would grow the object beyond `MAX_BYTES`. An origin that loses its line merely runs the check
/// again.
const MAX_LINES: usize = 32;
/// A larger object is not downloaded, and counts as empty. The limit protects our memory from a
/// foreign object, and leaves 2 KiB for each line.
const MAX_BYTES: usize = 64 << 10;

/// How often we try to write a pass, or to remove one. The first attempt may lose a race against
/// the line of another origin, or meet a brief outage.
const PASS_ATTEMPTS: usize = 2;
/// How often we try to write a proof, whose loss would cost far more than another check.
const PROOF_ATTEMPTS: u32 = 5;
/// The pause before a request is repeated. Some stores accept only one write a second to an object.
const PAUSE: Duration = Duration::from_millis(1100);

const MICROS_PER_SECOND: i64 = 1_000_000;

/// A check that the store has passed.
///
/// Its text is the time in Unix seconds, and then whether the bucket has versions, whether it wants
/// ETags without quotes, and whether it keeps metadata.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct CachedCheck {
    pub(super) passed_at: WallTime,
    /// The quirks that the check has found.
    pub(super) dialect: Dialect,
}

impl CachedCheck {
    /// Whether the result needs no refresh at `now`. `since` is zero for a later
    /// time, so the first test concerns results from the past, and the second those from the
    /// future.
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

/// The text is not that of a [`CachedCheck`].
#[derive(Debug, PartialEq, Eq)]
pub(super) struct MalformedCheck;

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
pub(super) enum CacheHit {
    /// The store has passed recently enough, with these quirks. The caller skips the check.
    Fresh(Dialect),
    /// The store has passed once, but the result is too old or dated too far ahead. The caller
    /// skips the check all the same, and sees to a refresh in the background.
    Stale(Dialect),
}

/// What the line of our origin says.
#[derive(Debug)]
pub(super) enum Entry {
    Pass {
        hit: CacheHit,
        /// Whether it is so old that its user should be warned.
        is_overdue: bool,
    },
    Proof(Proof),
    /// There is no cache, no line for our origin, or one that we cannot parse. A line of another
    /// origin must not count, because that server may honour conditions while ours does not.
    Missing,
}

/// Reads the cache. `None` if that fails, which is no error because the caller can check the store
/// itself. [`update`] then looks for a proof again.
pub(super) async fn look_up(transport: &Transport, timeout: Duration) -> Option<Entry> {
    // The first acquisition of a process waits for this read.
    let object = match transport.get_hedged(&key(transport), None, MAX_BYTES, timeout).await {
        Ok(object) => object,
        Err(RequestError::NotFound { .. }) => return Some(Entry::Missing),
        Err(_) => return None,
    };
    let result = result_of(text_of(&object), &origin(transport, &object));
    if let Some(proof) = Proof::parse(result) {
        return Some(Entry::Proof(proof));
    }
    let Ok(check) = result.parse::<CachedCheck>() else { return Some(Entry::Missing) };

    let now = current_time(transport, object.now);
    let hit = if check.is_fresh(now) {
        CacheHit::Fresh(check.dialect)
    } else {
        CacheHit::Stale(check.dialect)
    };
    Some(Entry::Pass { hit, is_overdue: now.since(check.passed_at) >= OVERDUE_AFTER })
}

/// The proofs in the cache that concern other origins than `ours`, each after its origin. There are
/// none if the read fails.
pub(super) async fn other_proofs(transport: &Transport, ours: &str) -> Vec<(String, Proof)> {
    let Ok(cache) = Snapshot::read(transport, OnAbsence::Report).await else { return Vec::new() };
    let others = lines(&cache.text).filter(|line| line.origin != ours);
    others.filter_map(|line| Some((printable(line.origin), Proof::parse(line.check)?))).collect()
}

/// A change to the line of one origin, after a check that has found no proof.
#[derive(Clone, Copy, Debug)]
pub(super) enum CacheUpdate<'a> {
    /// The store has just passed, with these quirks. The pass may replace the proof that it `lifts`,
    /// but no other.
    Insert { dialect: Dialect, lifts: Option<&'a Proof> },
    /// The store has just failed, so other processes must not rely on an earlier pass.
    Remove,
}

impl CacheUpdate<'_> {
    fn may_replace(self, proof: &Proof) -> bool {
        matches!(self, Self::Insert { lifts: Some(lifted), .. } if lifted == proof)
    }
}

/// Changes the line of `origin`, with conditions in the form that `dialect` asks for. Returns the
/// proof that the line has afterwards, if any.
///
/// If the write fails we only warn, because the result of our own check stands without the cache.
///
/// # Errors
/// The cache cannot be read for now, so it may have a proof.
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
        // We also read after the last attempt, because it may have lost against a proof.
        let old = match Snapshot::read(transport, on_absence).await {
            Ok(old) => old,
            // S3 gives this answer about a cache that does not exist, to a user who may not list. Such
            // a user could never get a lock if we insisted.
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
            // A conflict mostly means that other processes are just writing the same result.
            if !failures.last().is_some_and(RequestError::is_precondition_failure) {
                warn_of_unrecorded_result(transport);
            }
            return Ok(proof);
        }

        let result = match update {
            CacheUpdate::Insert { dialect, .. } => {
                Some(CachedCheck { passed_at: old.read_at, dialect }.to_string())
            }
            CacheUpdate::Remove if old.version.is_none() => return Ok(None),
            CacheUpdate::Remove => None,
        };
        let Err(error) = old.replace(transport, origin, result.as_deref(), dialect).await else {
            return Ok(None);
        };
        if error.is_throttled() {
            pause(transport).await;
        }
        failures.push(error);
    }
}

/// Writes `proof` into the line of `origin`, and returns whether a read has shown it there.
///
/// The conditional writes of this store are not atomic, so its acknowledgement is not enough. Another
/// process may be writing that its check has passed. The store can test the condition of that write,
/// apply ours, and then apply the other over it. So we give such a write time to arrive, read the
/// cache back, and write again if the proof has gone.
pub(super) async fn save_proof(transport: &Transport, origin: &str, proof: &Proof) -> bool {
    let text = proof.to_string();
    let dialect = Dialect { bare_e_tags: proof.bare_e_tags(), ..Dialect::default() };

    // An earlier proof has to be replaced, because a check that is under way may be about to lift
    // it. One that appears after our first read is as new as ours, and serves as well.
    let mut first_read: Option<Option<Proof>> = None;
    for attempts_left in (0..=PROOF_ATTEMPTS).rev() {
        if let Ok(old) = Snapshot::read(transport, OnAbsence::Create).await {
            let found = old.proof_of(origin);
            let earlier = first_read.get_or_insert_with(|| found.clone());
            if found.is_some() && found != *earlier {
                return true;
            }
            if attempts_left > 0
                && let Err(error) = old.replace(transport, origin, Some(&text), dialect).await
            {
                tracing::debug!(?error, "the proof that the store is unfit was not written");
            }
        }
        if attempts_left > 0 {
            pause(transport).await;
        }
    }
    false
}

/// The cache as one read has found it.
struct Snapshot {
    text: String,
    /// `None` if there is no cache yet.
    version: Option<Version>,
    read_at: WallTime,
}

impl Snapshot {
    /// Reads the cache, and tries once more after a transient error.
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

    /// Writes the cache with `result` in the line of `origin`, or without that line.
    async fn replace(
        &self,
        transport: &Transport,
        origin: &str,
        result: Option<&str>,
        dialect: Dialect,
    ) -> Result<(), RequestError> {
        let text = replace_line(&self.text, origin, result);
        // Without the condition, we could overwrite a proof, or bring back a pass that another process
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
    tracing::warn!(%folder, "the result of the check was not recorded");
}

/// Describes, in one line, the place and the server from which `object` came.
///
/// `object` must lie in the scratch folder. All objects there have the same origin, so the one that
/// a check finds for its own objects is the one that readers of the cache will find.
pub(super) fn origin(transport: &Transport, object: &FetchedObject) -> String {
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
pub(super) fn current_time(transport: &Transport, store_time: Option<StoreTimeBounds>) -> WallTime {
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
pub(super) fn text_of(object: &FetchedObject) -> &str {
    let body = object.body.as_deref().unwrap_or_default();
    std::str::from_utf8(body).unwrap_or_default()
}

/// The lines of `text`. One without a tab has no origin, so it is skipped, and an update drops it.
fn lines(text: &str) -> impl Iterator<Item = Line<'_>> {
    let pairs = text.lines().filter_map(|line| line.split_once('\t'));
    pairs.map(|(check, origin)| Line { check, origin })
}

/// The text before the tab in the line of `origin`. It is empty if there is no such line.
fn result_of<'a>(text: &'a str, origin: &str) -> &'a str {
    lines(text).find(|line| line.origin == origin).map_or("", |line| line.check)
}

/// The `old` text without the line of `origin`, and with `check`, if there is one, as its new first
/// line. The lines of other origins stay, or their processes would have to check again. The newest
/// come first, so the limits drop the oldest. Proofs come before passes, which are cheap to lose.
fn replace_line(old: &str, origin: &str, check: Option<&str>) -> String {
    let ours = check.map(|check| Line { check, origin });
    let others = lines(old).filter(|line| line.origin != origin);
    let (proofs, passes): (Vec<_>, Vec<_>) =
        ours.into_iter().chain(others).partition(|line| Proof::parse(line.check).is_some());

    let mut text = String::new();
    for Line { check, origin } in proofs.into_iter().chain(passes.into_iter().take(MAX_LINES)) {
        let line = format!("{check}\t{origin}\n");
        // Readers would take a larger cache for an empty one.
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
            replace_line(old, "here", Some(TEXT)),
            format!("{TEXT}\there\na newer form\tthere\n")
        );
        assert_eq!(replace_line(old, "here", None), "a newer form\tthere\n");
    }

    #[test]
    fn oldest_pass_makes_room_but_no_proof_does() {
        let proof = "unfit 1 2 false two have won";
        let mut text = replace_line("", "oldest", Some(proof));
        for origin in 0..=MAX_LINES {
            text = replace_line(&text, &origin.to_string(), Some(TEXT));
        }
        assert_eq!(result_of(&text, "oldest"), proof);
        assert_eq!(lines(&text).count(), 1 + MAX_LINES);
        assert!(lines(&text).all(|line| line.origin != "0"));
    }
}
