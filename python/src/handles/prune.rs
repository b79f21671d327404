//! `Store.prune` and its progress counts.

use leaselock::prune::{PruneOptions, PruneProgress};
use leaselock::set_given;
use pyo3::prelude::*;

use crate::calls::call::Call;
use crate::failure::Outcome;
use crate::forks::ForkLocal;
use crate::handles::store::StoreHandle;
use crate::values::{Seconds, to_json};

#[pyclass(frozen)]
pub(crate) struct ProgressHandle {
    progress: ForkLocal<PruneProgress>,
}

#[pymethods]
impl ProgressHandle {
    #[new]
    fn new() -> Self {
        Self { progress: ForkLocal::new("this progress", PruneProgress::new()) }
    }

    fn report(&self) -> Outcome<String> {
        Outcome::of(|| Ok(to_json(self.progress.get()?.report())))
    }

    /// Prunes `store`, reporting progress through this handle.
    fn prune(
        &self,
        store: &StoreHandle,
        prefix: String,
        older_than: Option<Seconds>,
        payloads: bool,
        crashes: bool,
        dry_run: bool,
    ) -> Call {
        let (store, progress) = (store.store.get().cloned(), self.progress.get().cloned());
        let mut options = PruneOptions::new().payloads(payloads).crashes(crashes).dry_run(dry_run);
        set_given!(options: older_than(older_than.map(Into::into)));
        Call::json(async move {
            let report = store?.prune(&prefix, &options.progress(&progress?)).await?;
            // Report an unfit store as an error. A nightly job rarely looks at the result, and
            // would never notice that nothing is being deleted.
            match report.unfit {
                Some(unfit) => Err(unfit.into()),
                None => Ok(report),
            }
        })
    }
}
