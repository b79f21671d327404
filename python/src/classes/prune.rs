//! The arguments of `Store.prune`, and the class `PruneProgress`.

use leaselock::prune::PruneOptions;
use pyo3::exceptions::PyValueError;
use pyo3::prelude::*;

use crate::convert::errors;
use crate::convert::values::{self, Seconds};
use crate::interpreter::forks::ForkLocal;

/// Shows how far a call of `Store.prune` has come. Pass it as the argument
/// `progress`.
#[pyclass(frozen, weakref, module = "leaselock")]
pub(crate) struct PruneProgress {
    /// It has a mutex, which a thread of the parent may have held at the moment of a fork.
    progress: ForkLocal<leaselock::prune::PruneProgress>,
}

impl PruneProgress {
    /// The library's view, which shares its counts with this object.
    pub(super) fn get(&self) -> PyResult<leaselock::prune::PruneProgress> {
        self.progress.get().cloned().ok_or_else(|| errors::forked("this progress"))
    }
}

#[pymethods]
impl PruneProgress {
    #[new]
    fn new() -> Self {
        Self { progress: ForkLocal::new(leaselock::prune::PruneProgress::new()) }
    }

    /// The counts so far, as a dict like the one that `Store.prune` returns.
    /// Another thread or task can ask for them while the call runs. They stay
    /// after the call has raised an exception or was cancelled, but then lack
    /// the deletions that were under way.
    fn report(&self, py: Python<'_>) -> PyResult<Py<PyAny>> {
        values::to_python(py, self.get()?.report())
    }
}

/// The library's options for these arguments of `Store.prune`.
///
/// # Errors
/// `also` has an unknown word.
pub(super) fn options(
    older_than: Option<Seconds>,
    also: &[String],
    dry_run: bool,
) -> PyResult<PruneOptions> {
    let mut options = PruneOptions::new().dry_run(dry_run);
    if let Some(age) = older_than {
        options = options.older_than(age.into());
    }
    for word in also {
        options = match word.as_str() {
            "payloads" => options.payloads(true),
            "crashes" => options.crashes(true),
            _ => {
                return Err(PyValueError::new_err(format!(
                    "also takes 'payloads' and 'crashes', but not {word:?}"
                )));
            }
        };
    }
    Ok(options)
}
