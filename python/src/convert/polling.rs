//! The class `Polling`, which is the value of the option `polling`.
//!
//! Its `///` comments are Python's docstrings, and have to fit into a terminal.

use leaselock::PollPolicy;
use pyo3::prelude::*;
use pyo3::types::{PyDict, PyType};

use crate::convert::pickle::{self, Recipe};
use crate::convert::values::Seconds;

/// How often a process that waits for a busy lock polls it, which means
/// reading it from the store. Pass this as the option `polling` of a lock.
///
/// - shortest, longest: the limits of the pause between two polls, by
///   default 0.005 and 5 seconds. The pauses are short when a wait begins,
///   and get longer while the lock stays busy.
///
/// The first waiter in a lock's queue polls at least twice a second, unless
/// `shortest` forbids that or `longest` is above 5 seconds. Every waiter in
/// the queue polls at least three times per TTL, and every 20 seconds.
#[pyclass(frozen, from_py_object, weakref, module = "leaselock")]
#[derive(Clone, Copy, Debug)]
pub(crate) struct Polling {
    policy: PollPolicy,
}

impl From<Polling> for PollPolicy {
    fn from(polling: Polling) -> Self {
        polling.policy
    }
}

#[pymethods]
impl Polling {
    #[new]
    #[pyo3(signature = (*, shortest = None, longest = None))]
    fn new(shortest: Option<Seconds>, longest: Option<Seconds>) -> Self {
        let mut policy = PollPolicy::new();
        if let Some(shortest) = shortest {
            policy = policy.shortest(shortest.into());
        }
        if let Some(longest) = longest {
            policy = policy.longest(longest.into());
        }
        Self { policy }
    }

    /// For locks that are held for milliseconds. A waiter notices a release
    /// within about 3 ms, at the cost of about 200 reads a second.
    #[classmethod]
    fn fast(_class: &Bound<'_, PyType>) -> Self {
        Self { policy: PollPolicy::fast() }
    }

    fn __reduce__<'py>(&self, py: Python<'py>) -> PyResult<Recipe<'py>> {
        let (shortest, longest) = self.policy.bounds();
        let keywords = PyDict::new(py);
        keywords.set_item("shortest", shortest.as_secs_f64())?;
        keywords.set_item("longest", longest.as_secs_f64())?;
        pickle::recipe(py.get_type::<Self>().into_any(), (), Some(&keywords))
    }

    fn __repr__(&self) -> String {
        let (shortest, longest) = self.policy.bounds();
        format!(
            "leaselock.Polling(shortest={}, longest={})",
            shortest.as_secs_f64(),
            longest.as_secs_f64(),
        )
    }
}
