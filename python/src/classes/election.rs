//! The class `Election`. It is a `Lock`, so acquiring it is the campaign, and this subclass adds
//! only the ways to see who leads. `lead_async` is in `leaselock/_asyncio.py`.

use futures::StreamExt;
use pyo3::exceptions::PyTypeError;
use pyo3::prelude::*;

use crate::calls::call::Call;
use crate::calls::items::Items;
use crate::classes::lock::Lock;
use crate::convert::values;
use crate::state::lock_spec::AnyLock;

/// Chooses one leader among several processes, the candidates.
/// `Store.election` makes it. It is a `Lock` whose holder is the leader, so
/// `with election as guard:` waits until this process is the leader.
/// `guard.token` is its term, a number that grows with each new leader.
#[pyclass(frozen, extends = Lock, module = "leaselock")]
#[derive(Debug)]
pub(crate) struct Election;

impl Election {
    /// Builds the library's election from the description that the base class keeps.
    fn build(slf: &Bound<'_, Self>) -> PyResult<leaselock::election::Election> {
        match slf.as_super().get().spec().build(slf.py())? {
            AnyLock::Election(election) => Ok(election),
            _ => Err(PyTypeError::new_err("this is not an election")),
        }
    }
}

#[pymethods]
impl Election {
    /// Reads from the store who the leader is. Returns None if there is none,
    /// and otherwise a dict with the leader's `term` (its fencing token), `id`,
    /// `owner` and `payload`. `since` is the time of its election. Owners and
    /// times have the same forms as in `inspect`.
    fn leader(slf: &Bound<'_, Self>) -> PyResult<Call> {
        let election = Self::build(slf)?;
        Ok(Call::new(async move { election.leader().await }, values::to_python))
    }

    /// Returns an iterator that reports who the leader is, for use with `for`
    /// or `async for`. It yields the current leader, and yields again whenever
    /// the leader changes. Each item is a dict or None, like the result of the
    /// method `leader`. The iterator raises `Unavailable` if the store does not
    /// respond for 30 s. If you catch that exception, you can go on using the
    /// same iterator.
    fn observe(slf: &Bound<'_, Self>) -> PyResult<Items> {
        Ok(Items::new(Self::build(slf)?.observe().boxed(), values::to_python))
    }
}
