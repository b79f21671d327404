//! The class `Election`. It is a `Lock`, so acquiring it is the campaign, and this subclass adds
//! only the ways to see who leads. `lead_async` is in `leaselock/_asyncio.py`.

use futures::StreamExt;
use pyo3::exceptions::PyTypeError;
use pyo3::prelude::*;

use crate::calls::call::Call;
use crate::calls::items::Items;
use crate::classes::lock::Lock;
use crate::convert::dicts;
use crate::state::lock_spec::AnyLock;

/// An election. Its holder is the leader, and the token of the guard is the
/// term.
#[pyclass(frozen, extends = Lock, module = "leaselock")]
#[derive(Debug)]
pub(crate) struct Election;

impl Election {
    /// Builds the library's election from the description that the base class keeps.
    fn build(slf: &Bound<'_, Self>) -> PyResult<leaselock::Election> {
        match slf.as_super().get().spec().build(slf.py())? {
            AnyLock::Election(election) => Ok(election),
            _ => Err(PyTypeError::new_err("this is not an election")),
        }
    }
}

#[pymethods]
impl Election {
    /// Reads who leads. Returns None, or a dict: term, id, owner, payload, and
    /// since in seconds since 1970 by the wall clock of the leader.
    fn leader(slf: &Bound<'_, Self>) -> PyResult<Call> {
        let election = Self::build(slf)?;
        Ok(Call::new(async move { election.leader().await }, dicts::leader))
    }

    /// Follows who leads, for `for` and `async for`: first the current leader
    /// as from `leader`, then each change. Raises `Unavailable` if the store
    /// does not respond for 30 s; the next step tries again.
    fn observe(slf: &Bound<'_, Self>) -> PyResult<Items> {
        Ok(Items::new(Self::build(slf)?.observe().boxed(), dicts::leader))
    }
}
