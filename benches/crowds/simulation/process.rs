//! The behaviour of one simulated process.
//!
//! Each process has its own `Store`, connection, clock and random number generator. The library
//! keeps its state machines in the `Store`, so processes interact only through the bucket.

use std::cell::RefCell;
use std::rc::Rc;

use leaselock::{LockGuard, ReleaseOutcome, Result, Store};

use super::clock::sleep;
use super::observer::Observer;
use super::{Primitive, Trial};

/// The name of the lock that all processes contend for.
const NAME: &str = "x";

pub(super) struct Process {
    pub(super) trial: Trial,
    /// The index of this process, starting from 0.
    pub(super) number: usize,
    pub(super) observer: Rc<RefCell<Observer>>,
}

impl Process {
    /// Acquires the lock, works and releases it. If a call fails, the process doesn't retry.
    pub(super) async fn run(&self, store: &Store) {
        let result = self.take_turn(store).await;
        let mut observer = self.observer.borrow_mut();
        match result {
            Ok(ReleaseOutcome::Released) => {}
            Ok(ReleaseOutcome::Unconfirmed) => observer.on_unconfirmed_release(),
            Err(error) => observer.on_failed_call(&format!("{:?}", error.kind())),
        }
    }

    async fn take_turn(&self, store: &Store) -> Result<ReleaseOutcome> {
        let guard = Rc::new(self.acquire(store).await?);

        let permits = self.trial.permits();
        let acquisition = self.observer.borrow_mut().on_acquired(guard.clone(), permits);
        sleep(self.trial.workload.hold).await;
        self.observer.borrow_mut().on_work_done(acquisition);

        let guard = Rc::into_inner(guard).expect("the observer has dropped its reference");
        guard.release().await
    }

    async fn acquire(&self, store: &Store) -> Result<LockGuard> {
        let label = format!("p{}", self.number);
        match self.trial.workload.primitive {
            Primitive::Lock => store.lock(NAME).owner(label).acquire().await,
            Primitive::ReadLock => store.rwlock(NAME).owner(label).reader().acquire().await,
            Primitive::Semaphore { permits } => {
                store.semaphore(NAME, permits).permits(1).owner(label).acquire().await
            }
        }
    }
}
