//! Batches of `each`, from a fan-out of a few items to a long list.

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

/// The scenes. Their requests are divided by the number of items.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) enum Batch {
    /// Its time, as a multiple of the work alone.
    Run(Shape),
    /// The seconds from the start of its first item to that of its last.
    Starts(Shape),
    /// The seconds from the end of its last item to the end of its last call.
    Tail(Shape, StoreModel),
    /// The seconds of `history` over its keys.
    History(Shape),
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct Shape {
    pub(crate) items: usize,
    /// The seconds of work for an item.
    pub(crate) work: f64,
    /// Each item's work differs from `work` by up to this many seconds.
    pub(crate) jitter: f64,
    /// Each call has a process of its own.
    pub(crate) calls: usize,
    /// How many items each call works on at a time.
    pub(crate) jobs: usize,
}

struct World {
    bucket: Bucket,
    connections: RefCell<Vec<Bucket>>,
    /// The time at which each item has begun.
    starts: RefCell<HashMap<String, f64>>,
    /// The time at which the latest item has ended.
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
            // Every build gives the n-th item to start the same work.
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
