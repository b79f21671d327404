//! Identifies the thread, greenlet or asyncio task that is calling.
//!
//! Many callers can share one `Lock` object, and `lock.release()` has no argument that says which
//! acquisition to end. So we remember the caller of each acquisition. That also lets us warn a
//! caller that waits for a lock which it holds itself.

use std::thread::{self, ThreadId};

use pyo3::prelude::*;

use crate::interpreter::greenlets::{Greenlet, call_if_imported};

/// A thread or greenlet, and the asyncio task that runs on it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Caller {
    thread: Thread,
    /// Python's `id` of the task. `None` outside of a task.
    task: Option<usize>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Thread {
    Native(ThreadId),
    /// Python's `id` of a greenlet.
    Green(usize),
}

impl Caller {
    /// # Errors
    /// This can run Python code, and so raise the exception with which another thread cancels this
    /// one. Python raises that only once, so it must be passed on.
    pub(crate) fn current(py: Python<'_>) -> PyResult<Self> {
        let greenlet_id = match Greenlet::current(py)? {
            Some(greenlet) => greenlet.id()?,
            None => None,
        };
        let thread = match greenlet_id {
            Some(id) => Thread::Green(id),
            None => Thread::Native(thread::current().id()),
        };

        // Outside of an event loop, `current_task` raises an exception that we could not tell from
        // a cancellation. So we first ask whether a loop is running.
        let task = match call_if_imported(py, "asyncio", "_get_running_loop")? {
            Some(_) => call_if_imported(py, "asyncio", "current_task")?,
            None => None,
        };
        Ok(Self { thread, task: task.map(|task| task.as_ptr() as usize) })
    }

    /// Whether both run on the same thread or greenlet, in whatever asyncio task.
    pub(crate) fn is_on_thread_of(self, other: Self) -> bool {
        self.thread == other.thread
    }

    /// Whether this is one of the asyncio tasks with these Python `id`s.
    pub(crate) fn is_one_of_tasks(self, task_ids: &[usize]) -> bool {
        self.task.is_some_and(|task| task_ids.contains(&task))
    }
}
