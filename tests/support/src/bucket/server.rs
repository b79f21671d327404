//! The side of the bucket that all connections share: its objects, its clock and its profile.

use std::collections::{HashMap, VecDeque};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, SystemTime};

use futures::TryStreamExt;
use leaselock::clock::{BootTime, Clock, SystemClock};
use object_store::path::Path;
use object_store::{
    Error, GetOptions, GetResult, ObjectMeta, ObjectStore, ObjectStoreExt, PutMode, PutOptions,
    PutResult, Result, UpdateVersion,
};

use super::limits::{Limiter, Limits};
use super::request::{Request, Verb, throttled};

/// How one kind of server differs from an ideal one, which is the default.
#[derive(Clone, Copy, Debug, Default)]
pub struct Profile {
    /// How many requests it serves.
    pub limits: Limits,
    /// Objects are dated in whole seconds, as on every cloud.
    pub dates_in_whole_seconds: bool,
    /// The version of an object is a digest of its body, as on S3, so it can come back. Set this
    /// before the first write.
    pub versions_are_digests: bool,
    /// The most objects that one request lists. Objects must then be kept in a store that lists them
    /// in order.
    pub page_size: Option<usize>,
    /// Listings show the objects as they were this long ago. Set this before the first write.
    pub listing_age: Duration,
    /// Listings have no sizes, versions and dates, like those of a `ConditionalStore`.
    pub lists_only_keys: bool,
    /// The condition of a write is checked first, and the object is written a little later.
    pub has_racy_writes: bool,
    /// A deletion compares its condition with the version that was last read. That is right in
    /// sequence, but not in a race.
    pub has_racy_deletes: bool,
    /// The update of a missing object creates it, as in older MinIO.
    pub updates_create: bool,
}

pub(super) struct Server {
    objects: Arc<dyn ObjectStore>,
    state: Mutex<State>,
}

#[derive(Default)]
pub(super) struct State {
    pub(super) profile: Profile,
    /// Without a clock, objects keep the dates that they have in `objects`.
    pub(super) clock: Option<Arc<dyn Clock>>,
    pub(super) listed_after_deletion: usize,
    limiter: Limiter,
    labels: HashMap<Path, Label>,
    /// The version of each object at its last read, for `has_racy_deletes`.
    last_read: HashMap<Path, Option<String>>,
    /// While listings are old: all objects after each change, and the time from which they are shown.
    snapshots: VecDeque<(BootTime, Vec<ObjectMeta>)>,
}

/// What we show of an object in place of what `objects` says.
struct Label {
    date: Option<SystemTime>,
    digest: Option<String>,
}

/// The answer to one request of a listing.
pub(super) struct Page {
    pub(super) objects: Vec<ObjectMeta>,
    /// The last key of this page, if more follow.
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

    /// Lets `serve` answer the request, unless that is throttled.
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
        // `objects` does not know our digests, so we compare those ourselves. Other conditions are
        // passed on, because `objects` may be another bucket, which counts conditional reads.
        let shows_digests = self.profile().versions_are_digests;
        let mut passed_on = options.clone();
        if shows_digests {
            passed_on.if_match = None;
            passed_on.if_none_match = None;
        }
        let mut found = self.objects.get_opts(key, passed_on).await?;

        let mut state = self.state();
        state.relabel(&mut found.meta);
        if state.profile.has_racy_deletes {
            state.last_read.insert(key.clone(), found.meta.e_tag.clone());
        }
        if shows_digests {
            options.check_preconditions(&found.meta)?;
        }
        Ok(found)
    }

    pub(super) async fn put(&self, request: &Request) -> Result<PutResult> {
        let Request { key, body, options, .. } = request;
        let mode = self.effective_mode(key, options.mode.clone()).await?;
        let options = PutOptions { mode, ..options.clone() };
        let mut result = self.objects.put_opts(key, body.clone().into(), options).await?;

        let label = self.state().new_label(body);
        result.e_tag = label.digest.clone().or(result.e_tag);
        self.state().labels.insert(key.clone(), label);
        self.on_changed().await?;
        Ok(result)
    }

    /// The condition with which `objects` has to write, so that we behave as the profile says.
    async fn effective_mode(&self, key: &Path, mode: PutMode) -> Result<PutMode> {
        let profile = self.profile();
        if !(profile.has_racy_writes || profile.updates_create || profile.versions_are_digests) {
            return Ok(mode);
        }

        let stored = self.objects.head(key).await.ok();
        let mode = match (mode, stored) {
            (PutMode::Create, Some(_)) => {
                return Err(Error::AlreadyExists { path: key.to_string(), source: "412".into() });
            }
            (PutMode::Update(_), None) if profile.updates_create => PutMode::Create,
            (PutMode::Update(expected), Some(stored))
                if self.version_of(&stored) == expected.e_tag =>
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
        self.objects.delete(key).await?;
        self.state().labels.remove(key);
        self.on_changed().await
    }

    pub(super) async fn delete_if(&self, key: &Path, expected: &UpdateVersion) -> Result<()> {
        let current = if self.profile().has_racy_deletes {
            self.state().last_read.get(key).cloned().flatten()
        } else {
            self.objects.head(key).await.ok().and_then(|stored| self.version_of(&stored))
        };
        if current.is_none() || current != expected.e_tag {
            return Err(another_version(key));
        }
        self.delete(key).await
    }

    pub(super) async fn list(&self, folder: &Path, after: Option<&Path>) -> Result<Page> {
        let profile = self.profile();
        let mut objects = if profile.listing_age.is_zero() {
            self.current_objects(folder).await?
        } else {
            self.state().old_objects(folder)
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
            self.state().relabel(&mut object);
            object
        });
        listing.try_collect().await
    }

    /// The version that clients see.
    fn version_of(&self, stored: &ObjectMeta) -> Option<String> {
        let mut shown = stored.clone();
        self.state().relabel(&mut shown);
        shown.e_tag
    }
}

impl State {
    fn now(&self) -> BootTime {
        self.clock.as_deref().unwrap_or(&SystemClock).now().boot
    }

    fn new_label(&self, body: &[u8]) -> Label {
        let mut date = self.clock.as_ref().map(|clock| SystemTime::from(clock.now().wall));
        if let Some(date) = &mut date
            && self.profile.dates_in_whole_seconds
        {
            let since_1970 = date.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
            *date = SystemTime::UNIX_EPOCH + Duration::from_secs(since_1970.as_secs());
        }
        Label { date, digest: self.profile.versions_are_digests.then(|| digest(body)) }
    }

    fn relabel(&self, object: &mut ObjectMeta) {
        let Some(label) = self.labels.get(&object.location) else { return };
        if let Some(date) = label.date {
            object.last_modified = date.into();
        }
        if label.digest.is_some() {
            object.e_tag = label.digest.clone();
        }
    }

    /// The objects in `folder` as they were `listing_age` ago.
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
