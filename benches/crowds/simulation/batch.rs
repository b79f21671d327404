//! A batch of `each` with 100,000 items of 0.1 s, on 32 processes.

use std::cell::RefCell;
use std::collections::HashSet;
use std::time::Duration;

use futures::future::join_all;
use leaselock::Store;
use leaselock_benches::bucket::Bucket;
use serde::{Deserialize, Serialize};

use super::clock::{now, sleep};
use super::cloud::{self, StoreModel};
use super::traffic::Measurement;

const ITEMS: usize = 100_000;
const WORKERS: usize = 32;
/// The seconds of work for an item.
const WORK: f64 = 0.1;

/// The scenes. Their requests are divided by the number of items.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) enum Batch {
    /// Its time, as a multiple of the work alone.
    Run,
    /// The seconds of `history` over as many keys.
    History,
}

struct World {
    bucket: Bucket,
    connections: RefCell<Vec<Bucket>>,
    done: RefCell<HashSet<String>>,
}

pub(super) async fn measure(scene: Batch) -> Measurement {
    let bucket = StoreModel::S3.new_bucket(true);
    let world = World { bucket, connections: RefCell::default(), done: RefCell::default() };

    let workers = if matches!(scene, Batch::History) { 1 } else { WORKERS };
    world.run(workers, ITEMS).await;
    if let Batch::Run = scene {
        return world.measurement(now() / (ITEMS as f64 * WORK / WORKERS as f64));
    }

    world.connections.borrow_mut().clear();
    let began_at = now();
    let listing = world.start().await.listing("").since(Duration::from_secs(86_400));
    listing.history().await.expect("the store works");
    world.measurement(now() - began_at)
}

impl World {
    async fn run(&self, workers: usize, items: usize) {
        let work = async |item: &str, _: &_| {
            sleep(WORK).await;
            assert!(self.done.borrow_mut().insert(item.to_owned()), "{item} has run twice");
            Ok::<_, String>(())
        };
        let worker = async |_| {
            let each = self.start().await.each("job");
            let list = (0..items).map(|number| format!("file-{number}.csv"));
            assert!(each.run(list, work).await.expect("the store works").is_success());
        };
        join_all((0..workers).map(worker)).await;
        assert_eq!(self.done.borrow().len(), items);
    }

    async fn start(&self) -> Store {
        let connection = cloud::connect(&self.bucket, false);
        self.connections.borrow_mut().push(connection.clone());
        cloud::open_store(&connection, cloud::MAX_IN_FLIGHT).await
    }

    fn measurement(&self, figure: f64) -> Measurement {
        let mut measurement = Measurement { figure, ..Measurement::default() };
        for counts in self.connections.borrow().iter().map(Bucket::counts) {
            measurement.writes += (counts.writes() + counts.lists) as f64 / ITEMS as f64;
            measurement.reads += counts.reads() as f64 / ITEMS as f64;
        }
        measurement
    }
}
