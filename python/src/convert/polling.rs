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
/// - reads_in_first_minute: the most polls that a waiter makes in the first
///   minute of its wait. None removes the limit.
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
    #[pyo3(
        signature = (*, shortest = None, longest = None, reads_in_first_minute = Some(30)),
        text_signature = "(*, shortest=None, longest=None, reads_in_first_minute=30)",
    )]
    fn new(
        shortest: Option<Seconds>,
        longest: Option<Seconds>,
        reads_in_first_minute: Option<u32>,
    ) -> Self {
        let mut policy = PollPolicy::new().reads_in_first_minute(reads_in_first_minute);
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
        let (shortest, longest, reads_in_first_minute) = self.policy.bounds();
        let keywords = PyDict::new(py);
        keywords.set_item("shortest", shortest.as_secs_f64())?;
        keywords.set_item("longest", longest.as_secs_f64())?;
        keywords.set_item("reads_in_first_minute", reads_in_first_minute)?;
        pickle::recipe(py.get_type::<Self>().into_any(), (), Some(&keywords))
    }

    fn __repr__(&self) -> String {
        let (shortest, longest, reads) = self.policy.bounds();
        format!(
            "leaselock.Polling(shortest={}, longest={}, reads_in_first_minute={})",
            shortest.as_secs_f64(),
            longest.as_secs_f64(),
            reads.map_or("None".to_owned(), |reads| reads.to_string()),
        )
    }
}
