//! A thorough check of a store, step by step (hazard H14). It also races writers, because some stores honour
//! the conditions of sequential writes only.

use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

use bytes::Bytes;
use futures::StreamExt;
use futures::future::join_all;
use object_store::path::Path;

use crate::runtime::clock::BootTime;
use crate::storage::diagnosis::{Finding, Verdict};
use crate::storage::probe::{LIMIT, check_metadata, scratch_key};
use crate::storage::request::{Failure, FetchedObject, WithoutETag};
use crate::storage::{RecordStore, Version, json_attributes, uncached};
use crate::types::error::{Error, ErrorKind};

/// How many writers race.
const RACERS: usize = 16;
/// The races of one step. On one core, s3s-fs 0.14.1 has passed 15 in a row.
const RACES: u32 = 20;
/// No race of a step begins later. Some stores delay the writers of one object by seconds.
const RACING_TIME: Duration = Duration::from_secs(15);
/// How often a request without a clear answer is sent.
const ATTEMPTS: u32 = 3;
/// The pause before that. Some stores accept one write a second to an object.
const PAUSE: Duration = Duration::from_millis(1100);
/// How far this machine's clock may be off without a warning.
const CLOCK_TOLERANCE: Duration = Duration::from_secs(5);

// The consequences of failed steps are noun phrases: the command writes "there would be" before them.
const TWO_HOLDERS: &str = "two holders of one lock at once";
const NO_LOCKS: &str = "locks that cannot be acquired, renewed or released";
pub(super) const LOST_UPDATES: &str = "two holders of one lock at once, one at each end";
/// MinIO did that before the release of 2025-09-07. No process deletes the record of a lock, but such a server
/// also ignores all conditions while too few of its drives have the object.
const OLD_MINIO: &str = "two holders of one lock while nodes or drives of an old MinIO restart";

/// The result of one step.
pub(super) struct StepResult {
    pub(super) verdict: Verdict,
    text: String,
    consequence: Option<&'static str>,
    error: Option<Error>,
}

impl StepResult {
    pub(super) fn passed(text: impl Into<String>) -> Self {
        Self { verdict: Verdict::Passed, text: text.into(), consequence: None, error: None }
    }

    pub(super) fn failed(text: impl Into<String>, consequence: &'static str) -> Self {
        let (verdict, consequence) = (Verdict::Failed, Some(consequence));
        Self { verdict, consequence, ..Self::passed(text) }
    }

    fn warning(text: impl Into<String>, consequence: &'static str) -> Self {
        Self { verdict: Verdict::Warning, ..Self::failed(text, consequence) }
    }

    pub(super) fn unclear(text: impl Into<String>) -> Self {
        Self { verdict: Verdict::Unclear, ..Self::passed(text) }
    }

    /// A step that failed without a usable response.
    fn from_failure(failure: Failure, key: &Path) -> Self {
        let error = failure.into_error(key);
        let passing = error.kind() == ErrorKind::Unavailable;
        let verdict = if passing { Verdict::Unclear } else { Verdict::Failed };
        let text = match error.kind() {
            ErrorKind::Unavailable => "no clear answer",
            ErrorKind::PermissionDenied => "access denied",
            ErrorKind::MissingCredentials => "there are no credentials",
            ErrorKind::StoreAbsent => "there is no such bucket or container",
            _ => "the store does not support it",
        };
        Self { verdict, error: Some(error), ..Self::failed(text, NO_LOCKS) }
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Depth {
    /// Without the races. A pass leaves no note.
    Short,
    Full,
    /// A person wants to see all steps.
    Report,
}

/// A running diagnosis.
pub(super) struct Diagnostic<'a> {
    store: &'a RecordStore,
    pub(super) findings: Vec<Finding>,
    /// When the current step began.
    began: BootTime,
    depth: Depth,
    /// The place and the server that answer.
    origin: Option<String>,
}

impl RecordStore {
    /// Checks whether the store can hold locks, and what else may cause trouble.
    pub(crate) async fn diagnose(&self) -> Vec<Finding> {
        Diagnostic::new(self).run().await
    }

    /// The diagnosis without the steps that can only warn, up to its first failure.
    pub(super) async fn check(&self, depth: Depth) -> Result<(), Error> {
        let findings = Diagnostic { depth, ..Diagnostic::new(self) }.run().await;
        let Some(finding) = findings.into_iter().find(Finding::speaks_against) else {
            return Ok(());
        };
        let (kind, message) = match finding.verdict {
            Verdict::Failed => (ErrorKind::UnfitStore, "the store cannot hold locks"),
            _ => (ErrorKind::Unavailable, "the store gave its check too few clear answers"),
        };
        let Finding { check, seen, error, .. } = finding;
        Err(error.unwrap_or_else(|| Error::new(kind, format!("{message} ({check}: {seen})"))))
    }
}

impl<'a> Diagnostic<'a> {
    pub(super) fn new(store: &'a RecordStore) -> Self {
        Self {
            store,
            findings: Vec::new(),
            began: store.clock.now().boot,
            depth: Depth::Report,
            origin: None,
        }
    }
}

impl Diagnostic<'_> {
    pub(super) fn add(&mut self, check: &'static str, result: StepResult) {
        let now = self.store.clock.now().boot;
        self.findings.push(Finding {
            check,
            verdict: result.verdict,
            seen: result.text,
            consequence: result.consequence,
            error: result.error,
            took: now.since(self.began),
        });
        self.began = now;
    }

    /// Adds the result of a step that locks depend on. `None` if no more steps are needed.
    fn require(&mut self, check: &'static str, result: StepResult) -> Option<()> {
        let continues = self.depth == Depth::Report || result.verdict == Verdict::Passed;
        self.add(check, result);
        continues.then_some(())
    }

    async fn run(mut self) -> Vec<Finding> {
        let key = scratch_key(self.store, "check");
        let written = self.steps(&key).await;
        self.store.requests.delete(&key, self.store.one_read(LIMIT)).await;
        let passed = written.filter(|_| !self.findings.iter().any(Finding::speaks_against));
        let has_failed = self.findings.iter().any(|finding| finding.verdict == Verdict::Failed);
        if let Some(origin) = self.origin.as_ref().filter(|_| has_failed || passed.is_some()) {
            self.store.note_result(origin, passed.as_ref()).await;
        }
        for check in &STEPS[self.findings.len()..] {
            let skipped = StepResult::passed("an earlier step failed");
            self.add(check, StepResult { verdict: Verdict::NotTried, ..skipped });
        }
        self.findings
    }

    /// Returns the version of a write, unless a step has ended the diagnosis early.
    async fn steps(&mut self, key: &Path) -> Option<Version> {
        let body = self.unique_body();
        let created = self.put(key, None, body.clone()).await;
        let created = self.accepted(CREATE, key, created, "although there is no object")?;
        let result = self.read(key, &body).await;
        self.require(READ, result)?;
        // Ceph ignores all conditions in such buckets.
        let why = if created.is_kept() { ", perhaps because of versioning" } else { "" };
        let ignored = |what| StepResult::failed(format!("{what} is ignored{why}"), TWO_HOLDERS);
        self.require(CREATE_AGAIN, self.refused(key, None, ignored("If-None-Match")).await)?;
        // A contender updates the version that it has read, and a proxy may change that.
        let read = self.get(key).await.map_or(created, |object| Version::of(&object.meta));
        let newer = self.update(key, &read).await?;
        self.require(STALE, self.refused(key, Some(&read), ignored("If-Match")).await)?;
        if self.depth == Depth::Report {
            let missing = scratch_key(self.store, "check");
            let is_minio = self.origin.as_ref().is_some_and(|it| it.ends_with("\"MinIO\""));
            let follows = if is_minio { OLD_MINIO } else { "holders write deleted records again" };
            let made = StepResult::warning("it made a new object", follows);
            let result = self.refused(&missing, Some(&newer), made).await;
            self.store.requests.delete(&missing, LIMIT).await;
            self.add(MISSING, result);
            self.add(POLL, self.poll(key).await);
        }
        if self.depth == Depth::Short {
            return None;
        }
        self.require(RACING_CREATES, self.races(true).await)?;
        self.require(RACING_UPDATES, self.races(false).await)?;
        self.add(METADATA, self.metadata().await);
        if self.depth == Depth::Report {
            self.add(LIST, self.list(key).await);
            self.add(TIME, self.time(key).await);
            self.add(DELETE, self.delete(key).await);
        }
        Some(newer)
    }

    fn unique_body(&self) -> Bytes {
        Bytes::from(format!("{{\"leaselock\": \"{:032x}\"}}", self.store.rng.bits()))
    }

    async fn pause(&self) {
        self.store.clock.sleep_until(self.store.clock.now().boot.plus(PAUSE)).await;
    }

    /// Repeats a request without a clear answer. Two answers in a row without a version are clear.
    async fn clearly<T, F>(&self, request: impl Fn() -> F) -> Result<T, Failure>
    where
        F: Future<Output = Result<T, Failure>>,
    {
        let mut lacked_version = false;
        for _ in 1..ATTEMPTS {
            match request().await {
                Err(Failure::Unclear(cause)) if lacked_version && cause.is::<WithoutETag>() => {
                    let message = "the store sends no ETags, so it cannot hold locks";
                    return Err(Failure::NotApplied {
                        kind: ErrorKind::UnfitStore,
                        message,
                        cause,
                    });
                }
                Err(Failure::Unclear(cause)) => lacked_version = cause.is::<WithoutETag>(),
                answer => return answer,
            }
            if !lacked_version {
                self.pause().await;
            }
        }
        request().await
    }

    async fn get(&self, key: &Path) -> Result<FetchedObject, Failure> {
        Ok(self.clearly(|| self.store.requests.get(key, None, 1024, LIMIT)).await?.0)
    }

    async fn put(
        &self,
        key: &Path,
        expected: Option<&Version>,
        body: Bytes,
    ) -> Result<Version, Failure> {
        // Text gets a clear answer from more servers than JSON does.
        let write = || self.store.put(key, expected, body.clone(), uncached("text/plain"), LIMIT);
        let written = self.clearly(write).await;
        let Err(Failure::Refused(cause)) = written else { return written };
        // The refusal may be about a second copy of the request (hazard H1).
        match self.get(key).await {
            Ok(object) if object.body == Some(body) => Ok(Version::of(&object.meta)),
            Ok(_) | Err(Failure::Absent { .. }) => Err(Failure::Refused(cause)),
            Err(failure) => Err(failure),
        }
    }

    /// Adds the result of a write that the store must accept.
    fn accepted(
        &mut self,
        check: &'static str,
        key: &Path,
        answer: Result<Version, Failure>,
        why: &str,
    ) -> Option<Version> {
        let written = answer.as_ref().ok().cloned();
        let is_bare = check == UPDATE && self.store.fitness.bare_e_tags.load(SeqCst);
        let result = match answer {
            Ok(_) if is_bare => {
                StepResult::passed("accepted, with the ETag sent without its quotes")
            }
            Ok(_) => StepResult::passed("accepted"),
            Err(Failure::Refused(_)) => StepResult::failed(format!("refused, {why}"), NO_LOCKS),
            Err(failure) => StepResult::from_failure(failure, key),
        };
        self.add(check, result);
        written
    }

    async fn update(&mut self, key: &Path, version: &Version) -> Option<Version> {
        let bare = &self.store.fitness.bare_e_tags;
        let mut answer = self.put(key, Some(version), self.unique_body()).await;
        if answer.as_ref().is_err_and(Failure::is_refusal) {
            bare.fetch_xor(true, SeqCst);
            answer = self.put(key, Some(version), self.unique_body()).await;
            bare.fetch_xor(answer.is_err(), SeqCst);
        }
        let why = match version.is_weak() {
            true => "because reads have weak ETags (W/), perhaps from a proxy that compresses",
            false => "although the version is current",
        };
        self.accepted(UPDATE, key, answer, why)
    }

    async fn read(&mut self, key: &Path, body: &Bytes) -> StepResult {
        const MOCK: &str =
            "this is the emulator moto, which sometimes lets several racing writers win";
        let object = match self.get(key).await {
            Ok(object) => object,
            Err(Failure::Absent { .. }) => return StepResult::failed("not found yet", TWO_HOLDERS),
            Err(failure) => return StepResult::from_failure(failure, key),
        };
        self.origin = Some(self.store.origin(&object));
        // moto runs on Python's development server.
        if object.response.is_some_and(|it| it.server.as_bytes().starts_with(b"Werkzeug/")) {
            return StepResult::failed(MOCK, TWO_HOLDERS);
        }
        match object.body.as_ref() == Some(body) {
            true => StepResult::passed("the same bytes"),
            false => StepResult::failed("not the bytes that were written", TWO_HOLDERS),
        }
    }

    async fn refused(
        &self,
        key: &Path,
        expected: Option<&Version>,
        otherwise: StepResult,
    ) -> StepResult {
        match self.put(key, expected, self.unique_body()).await {
            Ok(_) => otherwise,
            Err(Failure::Refused(_)) => StepResult::passed("refused"),
            Err(failure) => StepResult::from_failure(failure, key),
        }
    }

    async fn poll(&self, key: &Path) -> StepResult {
        let e_tag = self.get(key).await.ok().and_then(|object| object.meta.e_tag);
        match self.store.requests.get(key, e_tag, 1024, LIMIT).await {
            Err(Failure::NotModified { .. }) => StepResult::passed("not modified (304)"),
            Ok(_) => StepResult::warning("answered in full", "waiting for a lock costs more bytes"),
            Err(failure) => StepResult::from_failure(failure, key),
        }
    }

    /// Repeats the race, because some stores only sometimes let a second writer win. Rarer faults stay
    /// undetected, and so do those between several machines.
    async fn races(&self, create: bool) -> StepResult {
        let clock = &self.store.clock;
        let (began, mut races) = (clock.now().boot, 0);
        while races == 0 || races < RACES && clock.now().boot.since(began) < RACING_TIME {
            let key = scratch_key(self.store, "check");
            let result = self.race(&key, create).await;
            let result = result.unwrap_or_else(|failure| StepResult::from_failure(failure, &key));
            self.store.requests.delete(&key, self.store.one_read(LIMIT)).await;
            races += 1;
            if result.verdict != Verdict::Passed {
                return StepResult { text: format!("{}, in race {races}", result.text), ..result };
            }
        }
        StepResult::passed(format!("1 of {RACERS} won, in each of {races} races"))
    }

    /// Races several writers. Exactly one should win.
    async fn race(&self, key: &Path, create: bool) -> Result<StepResult, Failure> {
        let old = if create { None } else { Some(self.put(key, None, self.unique_body()).await?) };
        let write =
            |_| self.store.put(key, old.as_ref(), self.unique_body(), json_attributes(), LIMIT);
        let (mut won, mut unclear) = (0, 0);
        for _ in 0..ATTEMPTS {
            for written in join_all((0..RACERS).map(write)).await {
                match written {
                    Ok(_) => won += 1,
                    Err(Failure::Refused(_)) => {}
                    Err(Failure::Unclear(_)) => unclear += 1,
                    Err(failure) => return Err(failure),
                }
            }
            // The response to the winner may be lost.
            if won == 0 {
                won = match self.get(key).await.map(|object| Version::of(&object.meta)) {
                    Ok(version) => usize::from(old.as_ref().is_none_or(|old| !version.is(old))),
                    Err(Failure::Absent { .. }) => 0,
                    Err(failure) => return Err(failure),
                };
            }
            if won > 0 {
                break;
            }
            self.pause().await;
        }
        let text = match unclear {
            0 => format!("{won} of {RACERS} won"),
            _ => format!("{won} of {RACERS} won, {unclear} had no clear outcome"),
        };
        Ok(match (won, unclear) {
            (1, _) => StepResult::passed(text),
            (0, 0) => StepResult::failed(text, NO_LOCKS),
            (0, _) => {
                StepResult { verdict: Verdict::Unclear, ..StepResult::failed(text, NO_LOCKS) }
            }
            _ => StepResult::failed(text, TWO_HOLDERS),
        })
    }

    async fn list(&self, key: &Path) -> StepResult {
        const CONSEQUENCE: &str = "ls and watch show nothing; locks work";
        let parts: Vec<_> = key.parts().collect();
        let folder = parts[..parts.len() - 1].iter().cloned().collect();
        let mut objects = self.store.list(&folder);
        while let Some(object) = objects.next().await {
            match object {
                Ok(object) if object.location == *key => return StepResult::passed("it is listed"),
                Ok(_) => {}
                Err(error) => {
                    let result = StepResult::warning("listing failed", CONSEQUENCE);
                    return StepResult { error: Some(error), ..result };
                }
            }
        }
        StepResult::warning("it is not listed", CONSEQUENCE)
    }

    async fn metadata(&self) -> StepResult {
        match check_metadata(self.store).await {
            Ok(()) => StepResult::passed("kept"),
            Err(error) => {
                let result =
                    StepResult::warning("not kept", "no fenced writes of objects; locks work");
                StepResult { error: Some(error), ..result }
            }
        }
    }

    async fn time(&self, key: &Path) -> StepResult {
        let answer = self.store.requests.get(key, None, 1024, LIMIT).await;
        let now = match answer.ok().and_then(|(_, now)| now) {
            Some(now) => Some(now),
            None => self.store.probe_time(LIMIT).await.ok(),
        };
        let Some(now) = now else {
            return StepResult::warning(
                "the store does not tell its time",
                "waiters take longer to take over from a dead holder",
            );
        };
        let wall = self.store.clock.now().wall;
        let (ahead, behind) = (wall.since(now.at_most), now.at_least.since(wall));
        let off = ahead.max(behind);
        let text = match (ahead.is_zero(), behind.is_zero()) {
            (true, true) => "this machine's clock agrees with it".to_owned(),
            (false, _) => format!("this machine's clock is {off:.1?} ahead of it"),
            (true, false) => format!("this machine's clock is {off:.1?} behind it"),
        };
        if off > CLOCK_TOLERANCE {
            return StepResult::warning(text, "displayed times are wrong; locks work");
        }
        StepResult::passed(text)
    }

    async fn delete(&self, key: &Path) -> StepResult {
        self.store.requests.delete(key, LIMIT).await;
        match self.store.requests.get(key, None, 1024, LIMIT).await {
            Err(Failure::Absent { .. }) => StepResult::passed("it is gone"),
            Ok(_) => StepResult::warning(
                "it still exists",
                "scratch objects and records of sessions remain; locks work",
            ),
            Err(failure) => StepResult::from_failure(failure, key),
        }
    }
}

const CREATE: &str = "create an object";
const READ: &str = "read it";
const CREATE_AGAIN: &str = "refuse to create it again";
const UPDATE: &str = "update its version";
const STALE: &str = "refuse an update of the version before";
const MISSING: &str = "refuse an update of what is not there";
const POLL: &str = "read it if it has changed";
const RACING_CREATES: &str = "races of 16 creates";
const RACING_UPDATES: &str = "races of 16 updates";
const LIST: &str = "list it";
const METADATA: &str = "keep metadata";
const TIME: &str = "tell the time";
const DELETE: &str = "delete it";

/// All steps, in their order.
const STEPS: [&str; 13] = [
    CREATE,
    READ,
    CREATE_AGAIN,
    UPDATE,
    STALE,
    MISSING,
    POLL,
    RACING_CREATES,
    RACING_UPDATES,
    METADATA,
    LIST,
    TIME,
    DELETE,
];
