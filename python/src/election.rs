//! Leader election.

use futures::StreamExt;
use leaselock::Leader;
use pyo3::IntoPyObjectExt;
use pyo3::exceptions::PyTypeError;
use pyo3::prelude::*;
use pyo3::types::PyDict;

use crate::call::Call;
use crate::convert;
use crate::items::Items;
use crate::lock::Lock;
use crate::request::Primitive;

/// An election. Its holder is the leader, and the token of the guard is the
/// term.
#[pyclass(frozen, extends = Lock, module = "leaselock")]
#[derive(Debug)]
pub(crate) struct Election;

fn election(slf: &Bound<'_, Election>) -> PyResult<leaselock::Election> {
    match slf.as_super().get().request.primitive(slf.py())? {
        Primitive::Election(election) => Ok(election),
        _ => Err(PyTypeError::new_err("this is not an election")),
    }
}

#[pymethods]
impl Election {
    /// Reads who leads. Returns None, or a dict: term, id, owner, payload, and
    /// since in seconds since 1970 by the wall clock of the leader.
    fn leader(slf: &Bound<'_, Self>) -> PyResult<Call> {
        let election = election(slf)?;
        Ok(Call::new(async move { election.leader().await }, leader))
    }

    /// Follows who leads, for `for` and `async for`: first the present leader
    /// as from `leader`, then each change. Raises `Unavailable` if the store
    /// does not respond for 30 s; the next step tries again.
    fn observe(slf: &Bound<'_, Self>) -> PyResult<Items> {
        Ok(Items::new(election(slf)?.observe().boxed(), leader))
    }
}

fn leader(py: Python<'_>, leader: Option<Leader>) -> PyResult<Py<PyAny>> {
    let Some(leader) = leader else { return Ok(py.None()) };
    let dict = PyDict::new(py);
    dict.set_item("term", leader.term.get())?;
    dict.set_item("id", leader.id.to_string())?;
    dict.set_item("owner", leader.owner.to_string())?;
    dict.set_item("payload", convert::value(py, leader.payload)?)?;
    dict.set_item("since", convert::timestamp(leader.since))?;
    dict.into_py_any(py)
}
