//! The class `Period`, which tells a run of `Store.once_per` what it runs for.

use pyo3::prelude::*;

use crate::interpreter::imports::import;

/// The time from one firing of a schedule to the next. You get it from
/// `Run.period`. As text, it is its start in RFC 3339.
#[pyclass(frozen, module = "leaselock")]
#[derive(Clone, Debug)]
pub(crate) struct Period {
    period: leaselock::schedule::Period,
}

impl From<leaselock::schedule::Period> for Period {
    fn from(period: leaselock::schedule::Period) -> Self {
        Self { period }
    }
}

#[pymethods]
impl Period {
    /// The firing time with which the period begins, as a `datetime` with the
    /// offset that the schedule's zone has then.
    #[getter]
    fn start<'py>(&self, py: Python<'py>) -> PyResult<Bound<'py, PyAny>> {
        to_datetime(py, self.period.start_text())
    }

    /// The next firing time, which is no longer part of the period.
    #[getter]
    fn end<'py>(&self, py: Python<'py>) -> PyResult<Bound<'py, PyAny>> {
        to_datetime(py, self.period.end_text())
    }

    fn __str__(&self) -> String {
        self.period.start_text()
    }

    fn __repr__(&self) -> String {
        format!("<leaselock.Period {} to {}>", self.period.start_text(), self.period.end_text())
    }
}

fn to_datetime(py: Python<'_>, text: String) -> PyResult<Bound<'_, PyAny>> {
    import(py, "datetime")?.getattr("datetime")?.call_method1("fromisoformat", (text,))
}
