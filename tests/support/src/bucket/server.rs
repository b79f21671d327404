//! The server side of the bucket, shared by all connections: the objects, the clock and the
//! profile.

use std::collections::{BTreeSet, HashMap, VecDeque};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::ops::Bound;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, SystemTime};

use bytes::Bytes;
use futures::{TryStreamExt, stream};
use leaselock::clock::{BootTime, Clock, SystemClock};
use object_store::path::Path;
use object_store::{
    Error, GetOptions, GetResult, GetResultPayload, ObjectMeta, ObjectStore, ObjectStoreExt,
    PutMode, PutOptions, PutResult, Result, UpdateVersion,
};

use super::limits::{Limiter, Limits};
use super::profile::Profile;
use super::request::{Request, Verb, bad_request, throttled};

pub(super) struct Server {
    objects: Arc<dyn ObjectStore>,
    state: Mutex<State>,
}

#[derive(Default)]
pub(super) struct State {
    pub(super) profile: Profile,
    /// If neither this nor `profile.dates` is set, objects keep the dates that they have in
    /// `objects`.
    pub(super) clock: Option<Arc<dyn Clock>>,
    pub(super) listed_after_deletion: usize,
    /// Old versions that reads return instead of the current ones.
    pub(super) frozen_reads: HashMap<Path, (ObjectMeta, Bytes)>,
    limiter: Limiter,
    labels: HashMap<Path, Label>,
    /// Every key that was ever written or listed, including deleted ones.
    known_keys: BTreeSet<Path>,
    /// The number of applied writes, which is also the latest generation.
    writes: u64,
    /// Each object's version when it was last read, for `has_racy_deletes`.
    last_read: HashMap<Path, Option<String>>,
    /// A snapshot of all objects after each change, with the time from which listings show it. Only
    /// used if `listing_age` is set.
    snapshots: VecDeque<(BootTime, Vec<ObjectMeta>)>,
}

/// Metadata that we report for an object instead of the metadata in `objects`.
struct Label {
    written: Option<SystemTime>,
    digest: Option<String>,
    generation: Option<String>,
}

/// The response to one list request.
pub(super) struct Page {
    pub(super) objects: Vec<ObjectMeta>,
    /// The last key on this page, if more pages follow.
    pub(super) continues_after: Option<Path>,
}

impl Server {
    pub(super) fn new(objects: Arc<dyn ObjectStore>) -> Self {
        Self { objects, state: Mutex::default() }
    }

    pub(super) fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn profile(&self) -> Profile {
        self.state().profile
    }

    /// Maps a client's `key` to the key under which we store the object.
    fn stored_key(&self, key: &Path) -> Result<Path> {
        match self.profile().keys {
            None => Ok(key.clone()),
            Some(keys) if keys.accepts(key.as_ref()) => Ok(Path::parse(keys.stored(key.as_ref()))?),
            Some(keys) => Err(bad_request(keys.refusal)),
        }
    }

    /// Runs `serve` unless the request is throttled.
    pub(super) async fn within_limits<T>(
        &self,
        request: &Request,
        serve: impl Future<Output = Result<T>>,
    ) -> Result<T> {
        let limits = self.profile().limits;
        if limits == Limits::NONE {
            return serve.await;
        }

        let (key, now) = (&request.key, self.state().now());
        let is_write = matches!(request.verb, Verb::Put | Verb::Delete);
        let is_admitted = if is_write {
            self.state().limiter.admit_write(&limits, key.as_ref(), now)
        } else {
            self.state().limiter.admit_read(&limits, now)
        };
        if !is_admitted {
            return Err(throttled(limits.status));
        }

        let deletes_nothing = request.verb == Verb::Delete && self.objects.head(key).await.is_err();
        let result = serve.await;
        if is_write && (result.is_err() || deletes_nothing) {
            self.state().limiter.on_unchanged(&limits, key.as_ref());
        }
        result
    }

    pub(super) async fn get(&self, key: &Path, options: GetOptions) -> Result<GetResult> {
        if let Some((meta, body)) = self.state().frozen_reads.get(key).cloned() {
            let payload = GetResultPayload::Stream(Box::pin(stream::iter([Ok(body)])));
            let (attributes, extensions) = Default::default();
            return Ok(GetResult { range: 0..meta.size, payload, meta, attributes, extensions });
        }

        let key = &self.stored_key(key)?;
        // `objects` doesn't know our digests, so we compare those ourselves. We pass other
        // preconditions through, because `objects` may be another bucket that counts conditional
        // reads.
        let shows_digests = self.profile().versions_are_digests;
        let mut passed_on = options.clone();
        if shows_digests {
            passed_on.if_match = None;
            passed_on.if_none_match = None;
        }
        let mut found = self.objects.get_opts(key, passed_on).await?;

        if self.profile().has_racy_deletes {
            let version = self.version_of(&found.meta);
            self.state().last_read.insert(key.clone(), version);
        }
        self.state().relabel(&mut found.meta);
        if shows_digests {
            options.check_preconditions(&found.meta)?;
        }
        Ok(found)
    }

    pub(super) async fn put(&self, request: &Request) -> Result<PutResult> {
        let Request { key, body, options, .. } = request;
        let key = &self.stored_key(key)?;
        let mode = self.effective_mode(key, options.mode.clone()).await?;
        let options = PutOptions { mode, ..options.clone() };
        let mut result = self.objects.put_opts(key, body.clone().into(), options).await?;

        let label = self.state().new_label(body);
        result.e_tag = label.digest.clone().or(result.e_tag);
        result.version = label.generation.clone().or(result.version);
        self.state().labels.insert(key.clone(), label);
        self.state().known_keys.insert(key.clone());
        self.on_changed().await?;
        Ok(result)
    }

    /// Translates the client's put mode into the one to use on `objects`, so that the write behaves
    /// according to the profile.
    async fn effective_mode(&self, key: &Path, mode: PutMode) -> Result<PutMode> {
        let profile = self.profile();
        let has_own_versions = profile.versions_are_digests || profile.has_generations;
        if !(profile.has_racy_writes || profile.updates_create || has_own_versions) {
            return Ok(mode);
        }

        let stored = self.objects.head(key).await.ok();
        let mode = match (mode, stored) {
            (PutMode::Create, Some(_)) => {
                return Err(Error::AlreadyExists { path: key.to_string(), source: "412".into() });
            }
            (PutMode::Update(_), None) if profile.updates_create => PutMode::Create,
            (PutMode::Update(expected), Some(stored))
                if self.meets(self.version_of(&stored), &expected) =>
            {
                PutMode::Update(UpdateVersion { e_tag: stored.e_tag, version: stored.version })
            }
            (PutMode::Update(_), _) => return Err(another_version(key)),
            (mode, _) => mode,
        };
        if profile.has_racy_writes {
            tokio::task::yield_now().await;
            return Ok(PutMode::Overwrite);
        }
        Ok(mode)
    }

    pub(super) async fn delete(&self, key: &Path) -> Result<()> {
        let key = &self.stored_key(key)?;
        if self.profile().deletes_only_existing {
            self.objects.head(key).await?;
        }
        self.objects.delete(key).await?;
        self.state().labels.remove(key);
        self.on_changed().await
    }

    pub(super) async fn delete_if(&self, key: &Path, expected: &UpdateVersion) -> Result<()> {
        let key = &self.stored_key(key)?;
        let current = if self.profile().has_racy_deletes {
            self.state().last_read.get(key).cloned().flatten()
        } else {
            self.objects.head(key).await.ok().and_then(|stored| self.version_of(&stored))
        };
        if !self.meets(current, expected) {
            return Err(another_version(key));
        }
        self.delete(key).await
    }

    pub(super) async fn list(&self, folder: &Path, after: Option<&Path>) -> Result<Page> {
        let profile = self.profile();
        let mut objects = if !profile.listing_age.is_zero() {
            self.state().old_objects(folder)
        } else if let (Some(after), Some(size)) = (after, profile.page_size) {
            // Fetch one extra object to find out whether another page follows.
            self.next_objects(folder, after, size + 1).await?
        } else {
            self.current_objects(folder).await?
        };
        objects.retain(|object| after.is_none_or(|after| object.location > *after));

        let mut continues_after = None;
        if let Some(size) = profile.page_size
            && objects.len() > size
        {
            objects.truncate(size);
            continues_after = objects.last().map(|last| last.location.clone());
        }

        self.state().count_deleted(&objects);
        if profile.lists_only_keys {
            for object in &mut objects {
                object.size = 0;
                object.e_tag = None;
                object.last_modified = SystemTime::UNIX_EPOCH.into();
            }
        }
        Ok(Page { objects, continues_after })
    }

    pub(super) async fn freeze_listings(&self) -> Result<()> {
        let objects = self.current_objects(&Path::default()).await?;
        let mut state = self.state();
        state.snapshots = [(BootTime::default(), objects)].into();
        state.profile.listing_age = Duration::from_secs(u32::MAX.into());
        Ok(())
    }

    async fn on_changed(&self) -> Result<()> {
        let age = self.profile().listing_age;
        if !age.is_zero() {
            let objects = self.current_objects(&Path::default()).await?;
            let mut state = self.state();
            let shown_from = state.now().plus(age);
            state.snapshots.push_back((shown_from, objects));
        }
        Ok(())
    }

    async fn current_objects(&self, folder: &Path) -> Result<Vec<ObjectMeta>> {
        let listing = self.objects.list(Some(folder)).map_ok(|mut object| {
            let mut state = self.state();
            state.relabel_listed(&mut object);
            state.known_keys.insert(object.location.clone());
            object
        });
        listing.try_collect().await
    }

    /// Returns up to `count` objects in `folder` that follow the key `after`.
    ///
    /// An in-memory store can only list a whole folder. If we did that for every page, a batch of
    /// 100,000 items would take hours.
    async fn next_objects(
        &self,
        folder: &Path,
        after: &Path,
        count: usize,
    ) -> Result<Vec<ObjectMeta>> {
        let mut objects = Vec::new();
        let mut last = after.clone();
        while objects.len() < count {
            let Some(key) = self.state().key_after(folder, &last) else { break };
            match self.objects.head(&key).await {
                Ok(mut object) => {
                    self.state().relabel_listed(&mut object);
                    objects.push(object);
                }
                Err(Error::NotFound { .. }) => {}
                Err(error) => return Err(error),
            }
            last = key;
        }
        Ok(objects)
    }

    /// Returns the version that clients see, and must use in preconditions.
    fn version_of(&self, stored: &ObjectMeta) -> Option<String> {
        let mut shown = stored.clone();
        let state = self.state();
        state.relabel(&mut shown);
        state.compared(UpdateVersion { e_tag: shown.e_tag, version: shown.version })
    }

    /// Whether an object with version `current` satisfies the precondition `expected`.
    fn meets(&self, current: Option<String>, expected: &UpdateVersion) -> bool {
        current.is_some() && current == self.state().compared(expected.clone())
    }
}

impl State {
    fn now(&self) -> BootTime {
        self.clock.as_deref().unwrap_or(&SystemClock).now().boot
    }

    fn new_label(&mut self, body: &[u8]) -> Label {
        self.writes += 1;
        let is_dated = self.clock.is_some() || self.profile.dates.is_some();
        let clock = self.clock.as_deref().unwrap_or(&SystemClock);
        Label {
            written: is_dated.then(|| clock.now().wall.into()),
            digest: self.profile.versions_are_digests.then(|| digest(body)),
            generation: self.profile.has_generations.then(|| self.writes.to_string()),
        }
    }

    pub(super) fn set_digest(&mut self, key: &Path, digest: &str) {
        self.labels.get_mut(key).expect("the object exists").digest = Some(digest.to_owned());
    }

    /// Rewrites the object's metadata to what a read should report.
    fn relabel(&self, object: &mut ObjectMeta) {
        let Some(label) = self.labels.get(&object.location) else { return };
        if let Some(written) = label.written {
            let date = self.profile.dates.map_or(written, |dates| dates.of_object(written));
            object.last_modified = date.into();
        }
        if label.digest.is_some() {
            object.e_tag = label.digest.clone();
        }
        if label.generation.is_some() {
            object.version = label.generation.clone();
        }
    }

    /// Rewrites the object's metadata to what a listing should report.
    fn relabel_listed(&self, object: &mut ObjectMeta) {
        self.relabel(object);
        let written = self.labels.get(&object.location).and_then(|label| label.written);
        if let (Some(dates), Some(written)) = (self.profile.dates, written) {
            object.last_modified = dates.of_listed_object(written).into();
        }
        if self.profile.lists_bare_etags {
            object.e_tag = object.e_tag.as_ref().map(|e_tag| e_tag.replace('"', ""));
        }
        if self.profile.has_generations {
            // `object_store` doesn't parse generations from listings.
            object.version = None;
        }
    }

    /// Returns the part of a version that conditional writes and deletes compare.
    fn compared(&self, version: UpdateVersion) -> Option<String> {
        if self.profile.has_generations { version.version } else { version.e_tag }
    }

    /// Returns the first known key in `folder` that follows `after`.
    fn key_after(&self, folder: &Path, after: &Path) -> Option<Path> {
        let mut later = self.known_keys.range((Bound::Excluded(after), Bound::Unbounded));
        later.find(|key| key.prefix_matches(folder)).cloned()
    }

    /// Returns the objects in `folder` as they were `listing_age` ago.
    fn old_objects(&mut self, folder: &Path) -> Vec<ObjectMeta> {
        let now = self.now();
        while self.snapshots.get(1).is_some_and(|(shown_from, _)| *shown_from <= now) {
            self.snapshots.pop_front();
        }
        match self.snapshots.front() {
            Some((shown_from, objects)) if *shown_from <= now => {
                let is_below = |object: &&ObjectMeta| object.location.prefix_matches(folder);
                objects.iter().filter(is_below).cloned().collect()
            }
            _ => Vec::new(),
        }
    }

    fn count_deleted(&mut self, listed: &[ObjectMeta]) {
        let Some((_, current)) = self.snapshots.back() else { return };
        let exists = |key: &Path| current.iter().any(|object| object.location == *key);
        self.listed_after_deletion += listed.iter().filter(|old| !exists(&old.location)).count();
    }
}

fn digest(body: &[u8]) -> String {
    let mut hasher = DefaultHasher::new();
    body.hash(&mut hasher);
    format!("{:016x}", hasher.finish())
}

fn another_version(key: &Path) -> Error {
    Error::Precondition { path: key.to_string(), source: "412".into() }
}
