//! The methods of the class `Quorum`, which makes locks on a majority of several stores.
//!
//! The struct is in `declarations.rs`, and has only the list of its `stores`.

use std::sync::Arc;

use pyo3::exceptions::PyValueError;
use pyo3::prelude::*;

use crate::classes::declarations::{Quorum, Store};
use crate::classes::lock::Lock;
use crate::convert::names;
use crate::convert::options::{Keywords, Options};
use crate::convert::pickle::{self, Recipe};
use crate::state::lock_spec::{LockKind, LockSpec};

#[pymethods]
impl Quorum {
    #[new]
    fn new(stores: Vec<Py<Store>>) -> Self {
        Self { stores: stores.iter().map(|store| Arc::clone(&store.get().shared)).collect() }
    }

    /// The lock `name` on all stores. The options are those of `Store.lock`.
    #[pyo3(signature = (name, **options))]
    fn lock(
        &self,
        py: Python<'_>,
        #[pyo3(from_py_with = names::extract)] name: String,
        options: Option<&Keywords<'_>>,
    ) -> PyResult<Lock> {
        let options = Options::parse(options, &["timeout"])?;

        // Every lock has one store of its own, which is where `guard.fence()` writes by default.
        let Some(first_store) = self.stores.first().cloned() else {
            return Err(PyValueError::new_err("a quorum needs stores"));
        };
        let kind = LockKind::Quorum { stores: self.stores.clone() };
        let spec = LockSpec::new(first_store, name, kind, options);

        // We build the library's lock once, only so that a wrong number of stores raises here and
        // not at the first acquisition.
        spec.build(py)?;
        Ok(Lock::new(spec))
    }

    fn __reduce__<'py>(&self, py: Python<'py>) -> PyResult<Recipe<'py>> {
        let stores: Vec<_> =
            self.stores.iter().map(|store| Store { shared: Arc::clone(store) }).collect();
        pickle::recipe(py.get_type::<Self>().into_any(), (stores,), None)
    }
}
