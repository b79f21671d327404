//! Identifies the thread, greenlet or asyncio task that is calling.
//!
//! Many callers can share one `Lock` object, and `lock.release()` has no argument that says which
//! hold to end. A hold therefore belongs to the [`Caller`] that has acquired it. That also lets us
//! warn a caller that waits for a lock which it holds itself.
//!
//! A hold can change its caller, because a generator can be resumed anywhere. FastAPI does
//! that with every dependency that is not `async`. So a hold is known by its [`Place`].

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::thread::{self, ThreadId};

use pyo3::exceptions::PyValueError;
use pyo3::intern;
use pyo3::prelude::*;
use pyo3::sync::PyOnceLock;
use pyo3::types::PyWeakrefReference;

use crate::interpreter::greenlets::{self, Greenlet};
use crate::interpreter::imports::call_if_imported;

/// The attribute in which a task or greenlet keeps its number. Its address would not do, because
/// Python gives that to the next one, which would then inherit the holds of a task that has ended.
const NUMBER: &str = "_leaselock_caller";
/// The attribute in which a task keeps a weak reference to the task for which it works.
const ADOPTED_BY: &str = "_leaselock_adopted_by";

/// Flags of a code object, as in the module `inspect`.
const CO_GENERATOR: u32 = 0x20;
const CO_COROUTINE: u32 = 0x80;
const CO_ASYNC_GENERATOR: u32 = 0x200;

/// A thread or greenlet, and the asyncio task that runs on it.
#[pyclass(frozen, eq, module = "leaselock")]
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Caller {
    thread: Thread,
    /// The number of the asyncio task. Outside of one, that of a greenlet which no hub schedules,
    /// because such greenlets share their thread as tasks do.
    task: Option<u64>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Thread {
    Native(ThreadId),
    /// The number of a greenlet of gevent or eventlet.
    Green(u64),
}

#[pymethods]
impl Caller {
    /// The caller of this function.
    ///
    /// # Errors
    /// This can run Python code, and so raise the exception with which another thread cancels this
    /// one. Python raises that only once, so it must be passed on.
    #[staticmethod]
    pub(crate) fn current(py: Python<'_>) -> PyResult<Self> {
        let greenlet = greenlets::current_unless_main(py)?.map(number_of).transpose()?;
        let task = current_task(py)?.map(number_of).transpose()?;

        Ok(match greenlet {
            Some(number) if Greenlet::current(py)?.is_some() => {
                Self { thread: Thread::Green(number), task }
            }
            // SQLAlchemy runs parts of a task in greenlets, so the task comes first.
            _ => Self { thread: Thread::Native(thread::current().id()), task: task.or(greenlet) },
        })
    }
}

impl Caller {
    /// Whether both run on the same thread or greenlet, in whatever asyncio task.
    pub(crate) fn is_on_thread_of(self, other: Self) -> bool {
        self.thread == other.thread
    }

    /// Whether this caller cannot go on while `inner` waits: it is the same one, or it runs the event
    /// loop of which `inner` is a task.
    pub(crate) fn encloses(self, inner: Self) -> bool {
        self.is_on_thread_of(inner) && (self.task.is_none() || self.task == inner.task)
    }

    /// Whether both are tasks on one thread, and not the same.
    pub(crate) fn is_other_task_beside(self, other: Self) -> bool {
        self.is_on_thread_of(other) && self.task.zip(other.task).is_some_and(|(a, b)| a != b)
    }

    /// The caller that `task` is, if it runs on the same thread as this one.
    pub(crate) fn in_task(self, task: Bound<'_, PyAny>) -> PyResult<Self> {
        Ok(Self { task: Some(number_of(task)?), ..self })
    }
}

/// A caller, and the innermost generator that it is running.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Place {
    pub(crate) caller: Caller,
    generator: Option<Generator>,
}

/// The addresses of a generator's frame and code. They stay the same until the generator ends.
/// Python then reuses the frame's address, so the code keeps different functions apart.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Generator {
    frame: usize,
    code: usize,
}

impl Place {
    /// # Errors
    /// As [`Caller::current`].
    pub(crate) fn current(py: Python<'_>) -> PyResult<Self> {
        Ok(Self { caller: Caller::current(py)?, generator: running_generators(py, 1)?.pop() })
    }

    /// The places around this one, which must be the current place: one for each generator on the
    /// stack, beginning with its own.
    ///
    /// # Errors
    /// As [`Caller::current`].
    pub(crate) fn generators_around(self, py: Python<'_>) -> PyResult<Vec<Self>> {
        if !self.is_in_generator() {
            return Ok(Vec::new());
        }
        let generators = running_generators(py, usize::MAX)?;
        Ok(generators.into_iter().map(|it| Self { generator: Some(it), ..self }).collect())
    }

    pub(crate) fn is_in_generator(self) -> bool {
        self.generator.is_some()
    }

    /// Whether both are in one generator, whoever runs it.
    pub(crate) fn is_in_generator_of(self, other: Self) -> bool {
        self.is_in_generator() && self.generator == other.generator
    }
}

/// The place of an acquisition, with the means to learn later whether its caller has ended.
#[pyclass(frozen, module = "leaselock")]
#[derive(Debug)]
pub(crate) struct Acquirer {
    pub(crate) place: Place,
    runner: Runner,
}

/// A weak reference to what a caller runs on. Dropping it runs no Python code.
#[derive(Debug)]
enum Runner {
    Task(Py<PyWeakrefReference>),
    Greenlet(Py<PyWeakrefReference>),
    Thread(Weak<()>),
}

#[pymethods]
impl Acquirer {
    /// The caller of this function.
    ///
    /// # Errors
    /// As [`Caller::current`].
    #[staticmethod]
    pub(crate) fn current(py: Python<'_>) -> PyResult<Self> {
        thread_local!(static THREAD: Arc<()> = Arc::new(()));

        let runner = if let Some(task) = current_task(py)? {
            Runner::Task(match task.getattr_opt(ADOPTED_BY)? {
                Some(parent) => parent.cast_into::<PyWeakrefReference>()?.unbind(),
                None => PyWeakrefReference::new(&task)?.unbind(),
            })
        } else if let Some(greenlet) = greenlets::current_unless_main(py)? {
            Runner::Greenlet(PyWeakrefReference::new(&greenlet)?.unbind())
        } else {
            Runner::Thread(THREAD.try_with(Arc::downgrade).unwrap_or_default())
        };
        Ok(Self { place: Place::current(py)?, runner })
    }

    /// Makes the running task count as this caller. This is for the task in which we run the
    /// caller's work while the caller waits. To the program, that is still its own task.
    fn adopt_current_task(&self, py: Python<'_>) -> PyResult<()> {
        if let (Some(task), Runner::Task(parent)) = (current_task(py)?, &self.runner) {
            task.setattr(NUMBER, self.place.caller.task)?;
            task.setattr(ADOPTED_BY, parent)?;
        }
        Ok(())
    }
}

impl Acquirer {
    /// Whether the caller no longer exists. This runs no Python code.
    pub(crate) fn is_gone(&self, py: Python<'_>) -> bool {
        match &self.runner {
            Runner::Task(weak) | Runner::Greenlet(weak) => weak.bind(py).upgrade().is_none(),
            Runner::Thread(weak) => weak.strong_count() == 0,
        }
    }

    /// # Errors
    /// As [`Caller::current`].
    pub(crate) fn is_finished_task(&self, py: Python<'_>) -> PyResult<bool> {
        let Runner::Task(weak) = &self.runner else { return Ok(false) };
        weak.bind(py).upgrade().map_or(Ok(true), |task| task.call_method0("done")?.extract())
    }
}

fn current_task(py: Python<'_>) -> PyResult<Option<Bound<'_, PyAny>>> {
    // Outside of an event loop, `current_task` raises an exception that we could not tell from a
    // cancellation. So we first ask whether a loop is running.
    match call_if_imported(py, "asyncio", "_get_running_loop")? {
        Some(_) => call_if_imported(py, "asyncio", "current_task"),
        None => Ok(None),
    }
}

/// The number of a task or greenlet, which it gets when we first see it.
fn number_of(object: Bound<'_, PyAny>) -> PyResult<u64> {
    static NEXT: AtomicU64 = AtomicU64::new(0);

    if let Some(number) = object.getattr_opt(NUMBER)? {
        return number.extract();
    }
    let number = NEXT.fetch_add(1, Ordering::Relaxed);
    object.setattr(NUMBER, number)?;
    Ok(number)
}

/// At most `limit` of the generators on the stack, innermost first.
fn running_generators(py: Python<'_>, limit: usize) -> PyResult<Vec<Generator>> {
    static GET_FRAME: PyOnceLock<Py<PyAny>> = PyOnceLock::new();

    let mut frame = match GET_FRAME.import(py, "sys", "_getframe")?.call0() {
        Ok(frame) => frame,
        // Native code has called us, and the stack has no Python code.
        Err(error) if error.is_instance_of::<PyValueError>(py) => return Ok(Vec::new()),
        Err(error) => return Err(error),
    };

    let mut found = Vec::new();
    let mut generators = CO_GENERATOR | CO_ASYNC_GENERATOR;
    while !frame.is_none() && found.len() < limit {
        let code = frame.getattr(intern!(py, "f_code"))?;
        let flags: u32 = code.getattr(intern!(py, "co_flags"))?.extract()?;
        // A generator expression, as in `all(lock.acquire() for lock in locks)`, acquires for the
        // function around it.
        if flags & generators != 0 && !code.getattr(intern!(py, "co_name"))?.eq("<genexpr>")? {
            let (frame, code) = (frame.as_ptr() as usize, code.as_ptr() as usize);
            found.push(Generator { frame, code });
        }
        // If a plain generator has called this coroutine, it runs the event loop. All tasks have
        // it on their stacks, so it cannot tell them apart.
        if flags & CO_COROUTINE != 0 {
            generators = CO_ASYNC_GENERATOR;
        }
        frame = frame.getattr(intern!(py, "f_back"))?;
    }
    Ok(found)
}
