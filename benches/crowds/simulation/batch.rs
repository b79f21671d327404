//! Scenes for `each` batches, ranging from a small fan-out to a long list of items.

use std::cell::{Cell, RefCell};
use std::collections::HashMap;
use std::time::Duration;

use futures::future::join_all;
use leaselock::Store;
use leaselock_benches::bucket::Bucket;
use serde::{Deserialize, Serialize};

use super::clock::{now, sleep};
use super::cloud::{self, StoreModel};
use super::measurement::Measurement;

/// A batch scene, and the figure that it measures. Requests are reported per item.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) enum Batch {
    /// Total run time, as a multiple of the time that the work alone would take.
    Run(Shape),
    /// Seconds between the starts of the first and last items.
    Starts(Shape),
    /// Seconds from when the last item finishes until the last call returns.
    Tail(Shape, StoreModel),
    /// Seconds that `history` takes over the batch's keys.
    History(Shape),
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct Shape {
    pub(crate) items: usize,
    /// Seconds of work per item.
    pub(crate) work: f64,
    /// The most by which an item's work deviates from `work`, in seconds.
    pub(crate) jitter: f64,
    /// The number of `each` calls, each in its own process.
    pub(crate) calls: usize,
    /// The number of items that each call works on concurrently.
    pub(crate) jobs: usize,
}

struct World {
    bucket: Bucket,
    connections: RefCell<Vec<Bucket>>,
    /// When each item started.
    starts: RefCell<HashMap<String, f64>>,
    /// When an item last finished.
    last_end: Cell<f64>,
}

pub(super) async fn measure(scene: Batch) -> Measurement {
    let (shape, store) = match scene {
        Batch::Run(shape) | Batch::Starts(shape) | Batch::History(shape) => (shape, StoreModel::S3),
        Batch::Tail(shape, store) => (shape, store),
    };
    let world = World {
        bucket: store.new_bucket(true),
        connections: RefCell::default(),
        starts: RefCell::default(),
        last_end: Cell::default(),
    };
    world.run(shape).await;

    let figure = match scene {
        Batch::Run(_) => {
            let workers = shape.calls * shape.jobs;
            now() / (shape.items as f64 * shape.work / workers as f64)
        }
        Batch::Starts(_) => {
            let mut starts: Vec<_> = world.starts.borrow().values().copied().collect();
            starts.sort_by(f64::total_cmp);
            starts[starts.len() - 1] - starts[0]
        }
        Batch::Tail(..) => now() - world.last_end.get(),
        Batch::History(_) => {
            world.connections.borrow_mut().clear();
            let began_at = now();
            let listing = world.start().await.listing("").since(Duration::from_secs(86_400));
            listing.history().await.expect("the store works");
            now() - began_at
        }
    };
    world.measurement(figure, shape.items)
}

impl World {
    async fn run(&self, shape: Shape) {
        let work = async |item: &str, _: &_| {
            let earlier = self.starts.borrow_mut().insert(item.to_owned(), now());
            assert!(earlier.is_none(), "{item} has run twice");
            // Seed by start order, so that the n-th item to start takes equally long in every
            // build.
            let mut rng = fastrand::Rng::with_seed(self.starts.borrow().len() as u64);
            sleep(shape.work + shape.jitter * (2.0 * rng.f64() - 1.0)).await;
            self.last_end.set(now());
            Ok::<_, String>(())
        };
        let call = async |_| {
            let each = self.start().await.each("job");
            let list = (0..shape.items).map(|number| format!("file-{number}.csv"));
            let report = each.run_concurrently(list, shape.jobs, work).await;
            assert!(report.expect("the store works").is_success());
        };
        join_all((0..shape.calls).map(call)).await;
        assert_eq!(self.starts.borrow().len(), shape.items);
    }

    async fn start(&self) -> Store {
        let connection = cloud::connect(&self.bucket, false);
        self.connections.borrow_mut().push(connection.clone());
        cloud::open_store(&connection, cloud::MAX_IN_FLIGHT).await
    }

    fn measurement(&self, figure: f64, items: usize) -> Measurement {
        let mut measurement = Measurement { figure, ..Measurement::default() };
        for counts in self.connections.borrow().iter().map(Bucket::counts) {
            measurement.writes += (counts.writes() + counts.lists) as f64 / items as f64;
            measurement.reads += counts.reads() as f64 / items as f64;
        }
        measurement
    }
}
