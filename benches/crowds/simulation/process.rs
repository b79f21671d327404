//! What one simulated process does.
//!
//! Each has its own `Store`, connection, clock and random numbers. The library keeps its state
//! machines and sessions in the `Store`, and on a custom store it wakes no other process of the
//! host. So the processes meet only in the bucket.
//!
//! They do share the host name and the pid in their records, which the public API cannot change. A
//! library that counts its competitors by these sees none, and polls more often than it should.

use std::cell::RefCell;
use std::rc::Rc;

use futures::future::join_all;
use leaselock::shards::Shard;
use leaselock::{Error, Lock, LockGuard, ReleaseOutcome, Result, Store};
use leaselock_benches::bucket::Bucket;

use super::clock::{now, sleep};
use super::observer::{Holder, Observer};
use super::{Primitive, SHARDS, Trial, create_delete};

/// The name of the one lock, latch or group that all processes use.
const NAME: &str = "x";

#[derive(Clone)]
pub(super) struct Process {
    pub(super) trial: Trial,
    /// Processes are numbered from 0.
    pub(super) number: usize,
    pub(super) connection: Bucket,
    pub(super) observer: Rc<RefCell<Observer>>,
}

impl Process {
    /// Lets each task of this process take its turns. A call that fails costs its turn.
    pub(super) async fn run(&self, store: &Store) {
        let task = async || {
            for _ in 0..self.trial.workload.turns {
                if let Err(error) = self.take_turn(store).await {
                    self.report_failure(&error);
                }
            }
        };
        join_all((0..self.trial.workload.tasks).map(|_| task())).await;
    }

    async fn take_turn(&self, store: &Store) -> Result<()> {
        let asked_at = now();
        let label = self.label();
        let guard = match self.trial.workload.primitive {
            Primitive::Lock => store.lock(NAME).owner(label).acquire().await?,
            Primitive::CommandLock => {
                store.lock(NAME).owner(label).queue_after_lost_race(false).acquire().await?
            }
            Primitive::ReadLock => store.rwlock(NAME).owner(label).reader().acquire().await?,
            Primitive::Semaphore { permits } => {
                store.semaphore(NAME, permits).permits(1).owner(label).acquire().await?
            }
            Primitive::Latch => return self.pass_latch(store).await,
            Primitive::Shards => return self.work_on_shards(store).await,
            Primitive::Election => return self.campaign(store).await,
            Primitive::CreateDelete => {
                self.use_create_delete_lock().await;
                return Ok(());
            }
        };
        self.hold_and_release(guard, asked_at).await
    }

    async fn hold_and_release(&self, guard: LockGuard, asked_at: f64) -> Result<()> {
        let guard = Rc::new(guard);
        self.work(Holder { process: self.number, guard: Some(guard.clone()) }, asked_at).await;
        let guard = Rc::into_inner(guard).expect("the observer has dropped its reference");
        self.report_release(guard.release().await?);
        Ok(())
    }

    async fn work(&self, holder: Holder, asked_at: f64) {
        let permits = self.trial.permits();
        let acquisition = self.observer.borrow_mut().on_acquired(holder, asked_at, permits);
        sleep(self.trial.workload.hold).await;
        self.observer.borrow_mut().on_work_done(acquisition);
    }

    async fn pass_latch(&self, store: &Store) -> Result<()> {
        let latch = store.latch(NAME, self.trial.size as u32);
        self.observer.borrow_mut().on_latch_arrival();
        // If one member gave up, the others would wait for ever.
        while let Err(error) = latch.arrive_and_wait(self.label()).await {
            self.report_failure(&error);
            sleep(1.0).await;
        }
        self.observer.borrow_mut().on_latch_passed(self.trial.size);
        Ok(())
    }

    async fn work_on_shards(&self, store: &Store) -> Result<()> {
        #[allow(unused_mut, reason = "the libraries of older commits need it")]
        let mut worker = store.shards(NAME, SHARDS).owner(self.label()).join().await?;
        self.observer.borrow_mut().on_worker_joined(self.number);
        while let Some(shard) = worker.next().await {
            tokio::task::spawn_local(self.clone().hold_until_revoked(shard));
        }
        let mut observer = self.observer.borrow_mut();
        observer.on_worker_ended(self.number);
        observer.on_failed_call("the worker ended");
        Ok(())
    }

    async fn hold_until_revoked(self, shard: Shard) {
        let shard = Rc::new(shard);
        let owner = Holder { process: self.number, guard: Some(shard.clone()) };
        self.observer.borrow_mut().on_shard_assigned(shard.number(), owner);
        shard.revoked().await;
        self.observer.borrow_mut().on_shard_revoked(shard.number(), self.number);

        let shard = Rc::into_inner(shard).expect("the observer has dropped its reference");
        match shard.release().await {
            Ok(outcome) => self.report_release(outcome),
            Err(error) => self.report_failure(&error),
        }
    }

    async fn campaign(&self, store: &Store) -> Result<()> {
        let _leadership = store.election(NAME).owner(self.label()).campaign().await?;
        self.observer.borrow_mut().on_elected(self.number);
        std::future::pending().await
    }

    async fn use_create_delete_lock(&self) {
        let asked_at = now();
        create_delete::acquire(&self.connection, NAME).await;
        self.work(Holder { process: self.number, guard: None }, asked_at).await;
        create_delete::release(&self.connection, NAME).await;
    }

    fn report_release(&self, outcome: ReleaseOutcome) {
        let mut observer = self.observer.borrow_mut();
        match outcome {
            ReleaseOutcome::Released => {}
            ReleaseOutcome::Unconfirmed => observer.on_unconfirmed_release(),
        }
    }

    fn report_failure(&self, error: &Error) {
        self.observer.borrow_mut().on_failed_call(&format!("{:?}", error.kind()));
    }

    fn label(&self) -> String {
        format!("p{}", self.number)
    }
}

/// Lets this file build with a library that lacks the option, whose command therefore waits like
/// any other caller. Where `Lock` has the method itself, Rust prefers that one.
#[allow(dead_code)]
trait WithoutQueueOption: Sized {
    fn queue_after_lost_race(self, _: bool) -> Self {
        self
    }
}

impl WithoutQueueOption for Lock {}
