//! The simulated object store: a map of objects with conditional writes.
//!
//! The store executes each request as soon as it arrives, and timestamps objects with its own
//! clock. Delays, losses and duplicates are the network's job (see `world::wire`). The store
//! behaves correctly unless a [`Mutant`] breaks it on purpose.

use std::collections::{BTreeMap, HashMap};

use bytes::Bytes;
use chrono::{DateTime, Utc};
use leaselock::clock::WallTime;
use object_store::path::Path;
use object_store::{Attributes, Error, ObjectMeta, PutMode};
use rand::rngs::SmallRng;

use crate::clock::{ClockControl, Time};
use crate::options::Mutant;
use crate::plan::faults::Failure;
use crate::plan::{Plan, StorePlan, items};

/// A request to the store.
#[derive(Clone, Debug)]
pub(crate) enum Operation {
    Put { key: Path, body: Bytes, attributes: Attributes, mode: PutMode },
    Get { key: Path, if_none_match: Option<String> },
    Delete { key: Path },
    DeleteIf { key: Path, e_tag: Option<String> },
    List { prefix: String },
}

/// The store's response to a request, or an error.
pub(crate) type Reply = Result<Answer, Error>;

/// A reply as the process receives it, with its `Date` header.
#[derive(Debug)]
pub(crate) struct DatedReply {
    pub(crate) reply: Reply,
    /// `None` if the store doesn't send dates, or if the reply didn't come from the store.
    pub(crate) date: Option<WallTime>,
}

impl DatedReply {
    /// Creates a failure that comes from the network or the client, rather than the store.
    pub(crate) fn failed(how: Failure, key: &str) -> Self {
        Self { reply: Err(failure(how, &key.into())), date: None }
    }
}

/// The response to a successful request.
#[derive(Clone, Debug)]
pub(crate) enum Answer {
    Written { e_tag: String },
    Found { meta: ObjectMeta, attributes: Attributes, body: Bytes },
    Deleted,
    Listed(Vec<ObjectMeta>),
}

/// A stored object.
#[derive(Clone, Debug)]
pub(crate) struct Object {
    pub(crate) body: Bytes,
    attributes: Attributes,
    e_tag: String,
    modified: DateTime<Utc>,
    /// When the object was created, or last recreated after a deletion.
    pub(crate) made: Time,
}

/// The store's contents.
#[derive(Debug)]
pub(crate) struct Objects {
    objects: BTreeMap<String, Object>,
    /// Every change in a queue or batch folder: its time, the key, and the object afterwards.
    changes: Vec<(Time, Path, Option<ObjectMeta>)>,
    writes: u64,
    /// Maps each body to the number of the first write that contained it.
    first_writes: HashMap<Bytes, u64>,
    plan: StorePlan,
    mutant: Option<Mutant>,
    clock: ClockControl,
}

impl Operation {
    pub(crate) fn key(&self) -> &str {
        match self {
            Self::Put { key, .. }
            | Self::Get { key, .. }
            | Self::Delete { key }
            | Self::DeleteIf { key, .. } => key.as_ref(),
            Self::List { prefix } => prefix,
        }
    }

    /// Whether the request is for a queue's folder.
    pub(crate) fn is_in_queue(&self) -> bool {
        self.key().contains(".leaselock/queue/")
    }

    /// Whether the request is for the batch's folder.
    pub(crate) fn is_in_batch(&self) -> bool {
        self.key().starts_with(items::PREFIX)
    }

    /// Whether the request is part of the store check.
    pub(crate) fn is_check(&self) -> bool {
        self.key().contains(".leaselock/check-")
    }

    /// Whether the request is for a record or the fenced table.
    pub(crate) fn is_of_interest(&self) -> bool {
        let key = self.key();
        let is_record = [".lock", ".ticket"].into_iter().any(|kind| key.ends_with(kind));
        let lists = matches!(self, Self::List { .. });
        (is_record && !lists) || key == Plan::TABLE
    }
}

impl Objects {
    pub(crate) fn new(plan: StorePlan, clock: ClockControl, mutant: Option<Mutant>) -> Self {
        Self {
            objects: BTreeMap::new(),
            changes: Vec::new(),
            writes: 0,
            first_writes: HashMap::new(),
            plan,
            mutant,
            clock,
        }
    }

    pub(crate) fn get(&self, key: &str) -> Option<&Object> {
        self.objects.get(key)
    }

    pub(crate) fn remove(&mut self, key: &str) -> Option<Object> {
        self.objects.remove(key)
    }

    /// Executes a request. `ahead` is the clock error of the server that handles it, in
    /// microseconds.
    pub(crate) fn serve(&mut self, operation: &Operation, now: Time, ahead: i64) -> Reply {
        match operation {
            Operation::Put { key, mode, .. } => {
                let there = self.objects.get(key.as_ref());
                self.check(there, key, mode)?;
                self.write(operation, now, ahead)
            }
            Operation::Get { key, if_none_match } => self.read(key, if_none_match.as_deref()),
            Operation::Delete { key } => {
                self.objects.remove(key.as_ref());
                if operation.is_in_queue() {
                    self.changes.push((now, key.clone(), None));
                }
                Ok(Answer::Deleted)
            }
            Operation::DeleteIf { key, e_tag } => {
                let object = self.objects.get(key.as_ref()).ok_or_else(|| absent(key))?;
                let is_ignored = self.mutant == Some(Mutant::PlainDelete) && !operation.is_check();
                if e_tag.as_ref() != Some(&object.e_tag) && !is_ignored {
                    return Err(failure(Failure::Precondition, key));
                }
                self.objects.remove(key.as_ref());
                if operation.is_in_batch() {
                    self.changes.push((now, key.clone(), None));
                }
                Ok(Answer::Deleted)
            }
            Operation::List { prefix } => Ok(Answer::Listed(self.list(prefix))),
        }
    }

    /// Lists the tickets or batch records under `prefix` as they were at time `at`.
    pub(crate) fn list_at(&self, prefix: &str, at: Time) -> Vec<ObjectMeta> {
        let changes = self.changes.iter().take_while(|(time, ..)| *time <= at);
        let below = changes.filter(|(_, key, _)| key.as_ref().starts_with(prefix));
        let last: BTreeMap<_, _> = below.map(|(_, key, object)| (key, object)).collect();
        last.into_values().flatten().cloned().collect()
    }

    /// Checks a write's precondition.
    fn check(&self, there: Option<&Object>, key: &Path, mode: &PutMode) -> Result<(), Error> {
        match mode {
            PutMode::Create if there.is_some() => Err(failure(Failure::Exists, key)),
            PutMode::Update(_) if there.is_none() && self.plan.updates_create => Ok(()),
            PutMode::Update(expected) if self.mutant != Some(Mutant::IgnoredIfMatch) => {
                let Some(object) = there else { return Err(absent(key)) };
                if expected.e_tag.as_ref() != Some(&object.e_tag) {
                    return Err(failure(Failure::Precondition, key));
                }
                Ok(())
            }
            _ => Ok(()),
        }
    }

    fn write(&mut self, operation: &Operation, now: Time, ahead: i64) -> Reply {
        let Operation::Put { key, body, attributes, .. } = operation else {
            unreachable!("only writes are written")
        };
        self.writes += 1;
        let e_tag = self.e_tag(body);
        let made = self.objects.get(key.as_ref()).map_or(now, |object| object.made);
        let (body, attributes) = (body.clone(), attributes.clone());
        // `object_store` reports a missing timestamp as the Unix epoch (1970).
        let modified =
            if self.plan.dates_objects { self.stamp(now, ahead) } else { DateTime::UNIX_EPOCH };
        let object = Object { body, attributes, e_tag: e_tag.clone(), modified, made };
        if operation.is_in_queue() || operation.is_in_batch() {
            self.changes.push((now, key.clone(), Some(meta(key.clone(), &object))));
        }
        self.objects.insert(key.as_ref().to_owned(), object);
        Ok(Answer::Written { e_tag })
    }

    fn read(&self, key: &Path, if_none_match: Option<&str>) -> Reply {
        let object = self.objects.get(key.as_ref()).ok_or_else(|| absent(key))?;
        let unchanged = if_none_match == Some(&*object.e_tag);
        if unchanged && !self.plan.ignores_if_none_match {
            return Err(Error::NotModified { path: key.to_string(), source: "unchanged".into() });
        }
        let (meta, attributes) = (meta(key.clone(), object), object.attributes.clone());
        Ok(Answer::Found { meta, attributes, body: object.body.clone() })
    }

    fn list(&self, prefix: &str) -> Vec<ObjectMeta> {
        let below = |key: &String| key.starts_with(prefix);
        let found = self.objects.iter().filter(|(key, _)| below(key));
        found.map(|(key, object)| meta(Path::from(key.as_str()), object)).collect()
    }

    fn e_tag(&mut self, body: &Bytes) -> String {
        if self.mutant == Some(Mutant::ReusedEtag) {
            return format!("\"{}\"", self.writes % 3);
        }
        if !self.plan.digests {
            return format!("\"v{}\"", self.writes);
        }
        // Equal bodies get equal ETags, as they would with a digest. We can't use a real digest:
        // records contain our pid, so it would differ between two runs of one seed, and ETags
        // decide which records a batch rereads.
        let first_write = self.first_writes.entry(body.clone()).or_insert(self.writes);
        format!("\"{first_write:016x}\"")
    }

    /// Returns the `Date` header for a response sent at `now`, if this store sends one.
    pub(crate) fn date(&self, reply: &Reply, now: Time, rng: &mut SmallRng) -> Option<WallTime> {
        let lag = self.plan.cloud?.date_lag(reply.is_ok(), rng);
        let date = self.stamp(now, -(lag.as_micros() as i64));
        Some(WallTime::from_micros(date.timestamp_micros()))
    }

    fn stamp(&self, now: Time, ahead: i64) -> DateTime<Utc> {
        let micros = self.clock.wall(now).micros() + ahead;
        let step = if self.plan.whole_seconds { 1_000_000 } else { 1_000 };
        let rounded = WallTime::from_micros(micros - micros.rem_euclid(step));
        DateTime::from_timestamp_micros(rounded.micros()).unwrap_or_default()
    }
}

fn meta(location: Path, object: &Object) -> ObjectMeta {
    ObjectMeta {
        location,
        last_modified: object.modified,
        size: object.body.len() as u64,
        e_tag: Some(object.e_tag.clone()),
        version: None,
    }
}

fn absent(key: &Path) -> Error {
    Error::NotFound { path: key.to_string(), source: "no such object".into() }
}

/// Converts `failure` to the error that `object_store` would report.
pub(crate) fn failure(failure: Failure, key: &Path) -> Error {
    let path = key.to_string();
    match failure {
        Failure::Generic => {
            Error::Generic { store: "SimStore", source: "503 Service Unavailable".into() }
        }
        Failure::Exists => Error::AlreadyExists { path, source: "409".into() },
        Failure::Precondition => Error::Precondition { path, source: "412".into() },
        Failure::Denied => Error::PermissionDenied { path, source: "403".into() },
    }
}
