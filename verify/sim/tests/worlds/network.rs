//! Connects each process to the bucket, lets the world choose the fate of its requests, and keeps
//! track of what the bucket has applied.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use leaselock_test_support::bucket::{Bucket, Request};
pub(crate) use leaselock_test_support::bucket::{Fate, Verb};
use object_store::PutMode;
use object_store::path::Path;

use crate::world::{Clocks, ROUND_TRIP, World};

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Object {
    Record,
    Ticket,
    Scratch,
}

/// Decides on a request of a process.
type Decide = Box<dyn FnMut(usize, Verb, Object) -> Fate + Send>;

#[derive(Default)]
pub(crate) struct Network {
    /// Replaces [`ROUND_TRIP`].
    pub(crate) round_trip: Option<Duration>,
    pub(crate) requests: u32,
    /// How often a copy of a request created a deleted object again.
    pub(crate) created_again: usize,
    /// The writes that were applied, with their processes.
    writes: Vec<(usize, Object, Bytes)>,
    /// Every object that was ever written, and whether it exists now.
    objects: BTreeMap<Path, bool>,
    decide: Option<Decide>,
}

impl World {
    pub(crate) fn network(&self, fate: impl FnMut(usize, Verb, Object) -> Fate + Send + 'static) {
        self.state().network.decide = Some(Box::new(fate));
    }

    /// The process of each write of such an object that was applied and contains `text`.
    pub(crate) fn writers(&self, object: Object, text: &str) -> Vec<usize> {
        let state = self.state();
        let writes = state.network.writes.iter().filter(|write| write.1 == object);
        let writes = writes.filter(|write| String::from_utf8_lossy(&write.2).contains(text));
        writes.map(|write| write.0).collect()
    }

    /// The number of tickets on the store.
    pub(crate) fn tickets(&self) -> usize {
        let objects = &self.state().network.objects;
        objects.iter().filter(|(key, exists)| **exists && object_at(key) == Object::Ticket).count()
    }

    pub(crate) fn connect(&self, process: usize) -> Bucket {
        let connection = self.bucket().connect();
        let world = self.clone();
        connection.delay_each_way(&Clocks::exact(self), move |_| {
            world.state().network.round_trip.unwrap_or(ROUND_TRIP) / 2
        });
        let world = self.clone();
        connection.on_request(move |request| world.fate_of(process, request));
        let world = self.clone();
        connection.on_applied(move |request| world.state().network.on_applied(process, request));
        connection
    }

    fn fate_of(&self, process: usize, request: &Request) -> Fate {
        let state = &mut *self.state();
        state.network.requests += 1;
        let fate = match &mut state.network.decide {
            _ if state.dead.contains(&process) => Fate::Lost,
            Some(decide) => decide(process, request.verb, object_at(&request.key)),
            None => Fate::Plain,
        };
        // As on a real network, dropping the future must not recall the request.
        if fate == Fate::Plain { Fate::Late(Duration::ZERO) } else { fate }
    }
}

impl Network {
    fn on_applied(&mut self, process: usize, request: &Request) {
        let Request { verb, key, body, options, .. } = request;
        match verb {
            Verb::Put => {
                assert_ne!(options.mode, PutMode::Overwrite, "{key} was written blindly");
                self.writes.push((process, object_at(key), body.clone()));
                let existed = self.objects.insert(key.clone(), true);
                self.created_again += usize::from(existed == Some(false));
            }
            Verb::Delete => {
                if let Some(exists) = self.objects.get_mut(key) {
                    *exists = false;
                }
            }
            Verb::Get | Verb::List => {}
        }
    }
}

fn object_at(key: &Path) -> Object {
    match key.as_ref() {
        key if key.starts_with(".leaselock/queue") => Object::Ticket,
        key if key.starts_with(".leaselock") => Object::Scratch,
        _ => Object::Record,
    }
}
