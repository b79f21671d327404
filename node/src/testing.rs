//! The native half of `FakeStore`, which `ts/testing.ts` explains.

use std::rc::Rc;

use leaselock::TaskRuntime;
use napi_derive::napi;

use crate::call::Call;
use crate::store::Store;
use crate::{errors, options};

/// A store in memory with a clock of its own.
#[napi]
pub struct FakeStore {
    fake: Rc<leaselock::testing::FakeStore>,
}

#[napi]
impl FakeStore {
    /// With `skip_waits`, the clock jumps for as long as this object exists.
    #[napi(constructor, catch_unwind)]
    pub fn new(skip_waits: bool) -> napi::Result<Self> {
        let fake = leaselock::testing::FakeStore::with_runtime(TaskRuntime::Dedicated)
            .map_err(errors::from_library)?;
        Ok(Self { fake: Rc::new(if skip_waits { fake.skip_waits() } else { fake }) })
    }

    /// The store of the code under test.
    #[napi(catch_unwind)]
    pub fn store(&self) -> Store {
        Store { inner: Rc::new(self.fake.store().clone()) }
    }

    /// The same locks, as another process sees them.
    #[napi(catch_unwind)]
    pub fn other_process(&self) -> Store {
        Store { inner: Rc::new(self.fake.other_process().clone()) }
    }

    /// Takes a lock or a key away from the code under test.
    #[napi(catch_unwind)]
    pub fn lose_lease(&self, name: String) -> Call {
        let fake = Rc::clone(&self.fake);
        Call::new(async move { fake.lose_lease(&name).await.map_err(errors::from_library) })
    }

    /// Lets every request of `store` fail.
    #[napi(catch_unwind)]
    pub fn start_outage(&self) {
        self.fake.start_outage();
    }

    /// Lets requests succeed again.
    #[napi(catch_unwind)]
    pub fn end_outage(&self) {
        self.fake.end_outage();
    }

    /// Lets time pass.
    #[napi(catch_unwind)]
    pub fn advance(&self, ms: f64) -> Call {
        let fake = Rc::clone(&self.fake);
        Call::new(async move {
            fake.advance(options::duration(ms)).await;
            Ok(())
        })
    }
}
