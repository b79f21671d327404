//! The handle behind the fake store in `leaselock.testing`.

use std::sync::Arc;

use futures::FutureExt;
use leaselock::TaskRuntime;
use leaselock::testing::FakeStore;
use pyo3::prelude::*;

use crate::calls::call::Call;
use crate::failure::{Failure, Outcome};
use crate::forks::ForkLocal;
use crate::handles::store::StoreHandle;
use crate::values::Seconds;

#[pyclass(frozen)]
pub(crate) struct FakeHandle {
    fake: ForkLocal<Arc<FakeStore>>,
}

#[pymethods]
impl FakeHandle {
    /// Returns a new fake, the store for the code under test, and the store for the simulated other
    /// process.
    #[staticmethod]
    fn build(
        skip_waits: bool,
        start: Option<Seconds>,
    ) -> Outcome<(Self, StoreHandle, StoreHandle)> {
        Outcome::of(|| {
            let fake = FakeStore::build(TaskRuntime::Dedicated, start.map(Seconds::since_epoch))?;
            let fake = if skip_waits { fake.skip_waits() } else { fake };
            let own = StoreHandle::new(fake.store().clone(), Vec::new());
            let other = StoreHandle::new(fake.other_process().clone(), Vec::new());
            Ok((Self { fake: ForkLocal::new("the fake store", Arc::new(fake)) }, own, other))
        })
    }

    fn start_outage(&self) -> Option<Failure> {
        self.fake.get().map(|fake| fake.start_outage()).err()
    }

    fn end_outage(&self) -> Option<Failure> {
        self.fake.get().map(|fake| fake.end_outage()).err()
    }

    fn lose_lease(&self, name: String) -> Call {
        Call::none(self.fake.run(async move |fake| fake.lose_lease(&name).await))
    }

    /// Returns the id of a detached lease, for the other process to resume.
    fn take_over(&self, name: String) -> Call {
        Call::json(self.fake.run(async move |fake| fake.take_over_detached(&name).await))
    }

    fn advance(&self, seconds: Seconds) -> Call {
        Call::none(self.fake.run(async move |fake| fake.advance(seconds.into()).map(Ok).await))
    }
}
