//! The native part of the Python package `leaselock`.
//!
//! This crate uses only the library's public interface, and decides nothing about locks. Its job is
//! to keep the library's guarantees in a Python process, where four things get in the way:
//!
//! - **The GIL.** A program can keep Python's global interpreter lock for minutes, for example in
//!   one call of pandas. If a renewal needed the GIL, the lease would expire. So no thread of the
//!   library ever waits for it. Whatever the library has for Python goes through the threads of
//!   `interpreter/threads.rs`.
//! - **Forks.** A forked child has copies of all objects, but none of the library's threads. It
//!   must neither use nor release the leases of its parent (`interpreter/forks.rs`).
//! - **Greenlets.** Under gevent and eventlet, many tasks share one thread. A wait that blocked the
//!   thread would also block the holder for which it waits (`interpreter/greenlets.rs`).
//! - **Cancellation.** Ctrl-C, or another thread, can raise an exception wherever Python code runs.
//!   That exception must reach the program, and must not leave a lock held that nobody will release
//!   (`calls/wait.rs`, and `leaselock/_methods.py`).
//!
//! Each folder uses only those below it in this list:
//!
//! | folder | role |
//! | --- | --- |
//! | `classes` | the classes that Python sees |
//! | `state` | the library's stores and guards behind those classes |
//! | `calls` | runs a future of the library for a thread, a greenlet or an asyncio task |
//! | `convert` | arguments, results and exceptions |
//! | `interpreter` | the GIL, forks, greenlets, threads, logging, and the callbacks into our Python files |
//!
//! The crate has no unit tests, because they could not link without an interpreter. Its tests are
//! in `python/tests`.

mod calls;
mod classes;
mod convert;
mod interpreter;
mod state;

use pyo3::prelude::*;

/// The native part of `leaselock`.
// Several mutexes are only free at a fork because nobody locks them without the GIL. By default, PyO3
// would tell a free-threaded Python that it can leave the GIL off.
#[pymodule(gil_used = true)]
mod _leaselock {
    use pyo3::prelude::*;

    use crate::interpreter::imports;
    #[pymodule_export]
    use crate::{
        calls::{call::Call, items::Items},
        classes::{
            declarations::{Quorum, Store},
            each::{NativeBatch, NativeEach},
            election::Election,
            fence::{Claimed, Fence},
            guard::Guard,
            leased::Leased,
            lock::Lock,
            objects::Objects,
            once::NativeOnce,
            period::Period,
            prune::PruneProgress,
            run::{Run, ScheduledRun},
            store::{open, shut_down_at_exit},
            testing::NativeFakeStore,
        },
        convert::{
            names::{escape, refuse_missing_value},
            polling::Polling,
        },
        interpreter::{
            caller::{Acquirer, Caller},
            forks::after_fork_in_child,
            log::log_to_python,
        },
    };

    #[pymodule_init]
    fn init(module: &Bound<'_, PyModule>) -> PyResult<()> {
        imports::ensure_one_interpreter()?;
        module.add("first_import", imports::first_import(module.py()))?;
        module.add("__version__", env!("CARGO_PKG_VERSION"))
    }
}
