//! A simulated network between the processes and the bucket. It lets a test choose the outcome of
//! each request, and logs what the bucket applied.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use bytes::Bytes;
use leaselock::{Store, StoreBuilder};
use leaselock_test_support::bucket::{Dates, Request, RequestOutcome, Verb};
use leaselock_test_support::clock::HookedClock;
use leaselock_test_support::world::World;
use object_store::PutMode;
use object_store::path::Path;

pub(crate) const ROUND_TRIP: Duration = Duration::from_millis(50);

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Object {
    Record,
    Ticket,
    Scratch,
}

/// Chooses a request's outcome, given its process, verb and object.
type Decide = Box<dyn FnMut(usize, Verb, Object) -> RequestOutcome + Send>;

/// The processes' connections. Processes are numbered from 0, in the order they start.
pub(crate) struct Network {
    world: World,
    state: Arc<Mutex<State>>,
}

#[derive(Default)]
struct State {
    processes: usize,
    dead: BTreeSet<usize>,
    created_again: usize,
    /// Every applied write, with the process that sent it.
    writes: Vec<(usize, Object, Bytes)>,
    /// Every object that was ever written, and whether it still exists.
    objects: BTreeMap<Path, bool>,
    decide: Option<Decide>,
}

impl Network {
    /// Creates the network, and rounds the bucket's dates to whole seconds, as HTTP does.
    pub(crate) fn new(world: &World) -> Self {
        world.bucket.configure(|profile| profile.dates = Some(Dates::WHOLE_SECONDS));
        Self { world: world.clone(), state: Arc::default() }
    }

    pub(crate) async fn process(&self) -> Store {
        self.builder().open().await.expect("opens")
    }

    /// Returns a process whose wall clock is `seconds` ahead.
    pub(crate) async fn process_ahead(&self, seconds: i64) -> Store {
        let clock = HookedClock::skewed(&self.world.clock, seconds);
        self.builder().clock(Arc::new(clock)).open().await.expect("opens")
    }

    pub(crate) fn builder(&self) -> StoreBuilder {
        let process = self.state().processes;
        self.state().processes += 1;

        let connection = self.world.bucket.connect();
        connection.answer_after(&self.world.clock, ROUND_TRIP);
        let state = Arc::clone(&self.state);
        connection.on_request(move |request| {
            state.lock().expect("no panic").outcome_of(process, request)
        });
        let state = Arc::clone(&self.state);
        connection.on_applied(move |request| {
            state.lock().expect("no panic").on_applied(process, request)
        });
        self.world.builder_on(&connection)
    }

    /// Calls `outcome` for every later request, with its process number, verb and object.
    pub(crate) fn on_request(
        &self,
        outcome: impl FnMut(usize, Verb, Object) -> RequestOutcome + Send + 'static,
    ) {
        self.state().decide = Some(Box::new(outcome));
    }

    /// Drops all further requests from `process`.
    pub(crate) fn kill(&self, process: usize) {
        self.state().dead.insert(process);
    }

    pub(crate) fn set_store_clock_ahead(&self, seconds: i64) {
        self.world.bucket.stamp_by(&HookedClock::skewed(&self.world.clock, seconds));
    }

    /// Returns the sending process of each applied write that went to this kind of `object` and
    /// contained `text`.
    pub(crate) fn writers(&self, object: Object, text: &str) -> Vec<usize> {
        let mut writers = Vec::new();
        for (process, written, body) in &self.state().writes {
            if *written == object && String::from_utf8_lossy(body).contains(text) {
                writers.push(*process);
            }
        }
        writers
    }

    /// Returns how many times a duplicated request has recreated a deleted object.
    pub(crate) fn created_again(&self) -> usize {
        self.state().created_again
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("no panic")
    }
}

impl State {
    fn outcome_of(&mut self, process: usize, request: &Request) -> RequestOutcome {
        let outcome = match &mut self.decide {
            _ if self.dead.contains(&process) => RequestOutcome::Lost,
            Some(decide) => decide(process, request.verb, object_at(&request.key)),
            None => RequestOutcome::Plain,
        };
        // As on a real network, dropping the future must not recall the request.
        if outcome == RequestOutcome::Plain {
            RequestOutcome::Late(Duration::ZERO)
        } else {
            outcome
        }
    }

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
