//! The native half of `FakeStore`. See `ts/testing.ts` for its documentation.

use std::rc::Rc;

use leaselock::TaskRuntime;
use napi_derive::napi;

use crate::call::Call;
use crate::store::Store;
use crate::{errors, options};

/// An in-memory store with its own clock.
#[napi]
pub struct FakeStore {
    fake: Rc<leaselock::testing::FakeStore>,
}

#[napi]
impl FakeStore {
    /// Creates the store. With `skip_waits`, the clock jumps over waits, but only for as long as
    /// this object exists.
    #[napi(constructor, catch_unwind)]
    pub fn new(skip_waits: bool, start: Option<f64>) -> napi::Result<Self> {
        let start = start.map(options::time);
        let fake = leaselock::testing::FakeStore::build(TaskRuntime::Dedicated, start)
            .map_err(errors::from_library)?;
        Ok(Self { fake: Rc::new(if skip_waits { fake.skip_waits() } else { fake }) })
    }

    /// Returns the store handle for the code under test.
    #[napi(catch_unwind)]
    pub fn store(&self) -> Store {
        Store { inner: Rc::new(self.fake.store().clone()) }
    }

    /// Returns a handle to the same locks that behaves like another process.
    #[napi(catch_unwind)]
    pub fn other_process(&self) -> Store {
        Store { inner: Rc::new(self.fake.other_process().clone()) }
    }

    /// Makes the code under test lose its lease on a lock or key.
    #[napi(catch_unwind)]
    pub fn lose_lease(&self, name: String) -> Call {
        let fake = Rc::clone(&self.fake);
        Call::new(async move { fake.lose_lease(&name).await.map_err(errors::from_library) })
    }

    /// Gives a lock to the other process, and returns the id of a detached lease for it to resume.
    #[napi(catch_unwind)]
    pub fn take_over(&self, name: String) -> Call {
        let fake = Rc::clone(&self.fake);
        Call::new(async move {
            let holder = fake.take_over_detached(&name).await.map_err(errors::from_library)?;
            Ok(holder.to_string())
        })
    }

    /// Makes every request through `store` fail.
    #[napi(catch_unwind)]
    pub fn start_outage(&self) {
        self.fake.start_outage();
    }

    /// Ends the outage, so that requests succeed again.
    #[napi(catch_unwind)]
    pub fn end_outage(&self) {
        self.fake.end_outage();
    }

    /// Advances the fake clock by `ms`.
    #[napi(catch_unwind)]
    pub fn advance(&self, ms: f64) -> Call {
        let fake = Rc::clone(&self.fake);
        Call::new(async move {
            fake.advance(options::duration(ms)).await;
            Ok(())
        })
    }
}
