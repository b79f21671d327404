//! Turns the library's result types into dicts.
//!
//! The keys are part of the Python API, and `_leaselock.pyi` declares most of them as `TypedDict`s.
//! Durations are in seconds, and points in time in seconds since 1970.

use leaselock::election::Leader;
use leaselock::quorum::QuorumInfo;
use leaselock::shards::Member;
use leaselock::{BreakOutcome, DetachedLease};
use pyo3::IntoPyObjectExt;
use pyo3::prelude::*;
use pyo3::types::PyDict;
use serde_json::json;

use crate::convert::values::{to_python, unix_seconds};

pub(crate) fn break_outcome(py: Python<'_>, outcome: BreakOutcome) -> PyResult<Py<PyAny>> {
    let dict = PyDict::new(py);
    dict.set_item("token", outcome.token.get())?;
    dict.set_item("holder", outcome.holder.as_ref().map(|holder| holder.id.to_string()))?;
    dict.set_item("owner", outcome.holder.as_ref().map(|holder| holder.owner.to_string()))?;
    dict.set_item("pending", outcome.pending.map(|ttl| ttl.as_secs_f64()))?;
    dict.set_item("repaired", outcome.repaired)?;
    dict.into_py_any(py)
}

pub(crate) fn detached_lease(py: Python<'_>, lease: DetachedLease) -> PyResult<Py<PyAny>> {
    let dict = PyDict::new(py);
    dict.set_item("name", &lease.name)?;
    dict.set_item("holder", lease.holder.to_string())?;
    dict.set_item("token", lease.token.get())?;
    dict.set_item("ttl", lease.ttl.as_secs_f64())?;
    dict.set_item("deadline", unix_seconds(lease.deadline))?;
    dict.into_py_any(py)
}

/// The leader of an election, or Python's `None` if nobody leads.
pub(crate) fn leader(py: Python<'_>, leader: Option<Leader>) -> PyResult<Py<PyAny>> {
    let Some(leader) = leader else { return Ok(py.None()) };

    let dict = PyDict::new(py);
    dict.set_item("term", leader.term.get())?;
    dict.set_item("id", leader.id.to_string())?;
    dict.set_item("owner", leader.owner.to_string())?;
    dict.set_item("payload", to_python(py, leader.payload)?)?;
    dict.set_item("since", unix_seconds(leader.since))?;
    dict.into_py_any(py)
}

/// A worker of a group that shares shards.
pub(crate) fn member(py: Python<'_>, member: Member) -> PyResult<Py<PyAny>> {
    let dict = PyDict::new(py);
    dict.set_item("id", member.id.to_string())?;
    dict.set_item("owner", member.owner.to_string())?;
    dict.set_item("payload", to_python(py, member.payload)?)?;
    dict.set_item("shards", Vec::from_iter(member.shards))?;
    dict.set_item("since", unix_seconds(member.since))?;
    dict.into_py_any(py)
}

/// The state of a lock on a quorum. Each member has either its record in `lock`, or the reason why
/// that could not be read in `problem`.
pub(crate) fn quorum_info(py: Python<'_>, info: QuorumInfo) -> PyResult<Py<PyAny>> {
    let members = info.members.into_iter().map(|member| {
        let problem = member.answer.as_ref().err().map(|error| format!("{error:#}"));
        json!({ "url": member.url, "lock": member.answer.ok(), "problem": problem })
    });
    let info = json!({
        "name": info.name,
        "state": info.state,
        "token": info.token,
        "holder": info.holder.map(|holder| holder.owner.to_string()),
        "members": members.collect::<Vec<_>>(),
    });
    to_python(py, info)
}
