//! The native core of the Python package `leaselock`.
//!
//! The package's classes are written in Python, in `python/leaselock`. This crate gives them
//! *handles* for the library's objects, and decides nothing about locks. It keeps three rules:
//!
//! - **It runs no Python code, and keeps no Python object.** An exiting interpreter ends other threads
//!   in the middle of Python code, which crashes the process if Rust frames are below that code. So
//!   Python passes only exact numbers, texts, bytes and lists, and an error of the library is a value
//!   that Python turns into an exception. `with_statement.rs` is the one exception.
//! - **It starts no thread that takes the GIL.** A program can keep the GIL for minutes, for example in
//!   one call of pandas, and a lease whose renewal needed it would expire. Whatever the library has for
//!   Python waits in the two queues of `calls/queue.rs`.
//! - **A forked child neither uses nor drops a value of its parent,** as `forks.rs` explains.
//!
//! `leaselock/_leaselock.pyi` has the types of all that Python sees. The crate has no unit tests,
//! because they could not link without an interpreter. Its tests are in `python/tests`.

mod calls;
mod failure;
mod forks;
mod handles;
mod imports;
mod names;
mod values;
mod with_statement;

use pyo3::prelude::*;

/// The native core of `leaselock`.
// The package's tables have no locks, and count on the GIL. By default, PyO3 would tell a
// free-threaded Python that it can leave the GIL off.
#[pymodule(gil_used = true)]
mod _leaselock {
    use pyo3::prelude::*;

    #[pymodule_export]
    use crate::{
        calls::{
            call::Call,
            close_queues,
            events::{Question, next_event},
            log::{next_log_line, set_log_level},
            open_queues,
        },
        failure::Failure,
        forks::{after_fork_in_child, process_number},
        handles::{
            each::{BatchHandle, EachHandle},
            fence::{ClaimedHandle, FenceHandle},
            guard::{GuardHandle, drop_warning},
            items::ItemsHandle,
            lease::{LeaseHandle, begin_exit, hold_during},
            lock::LockHandle,
            objects::{ObjectsHandle, PausedUpdate},
            once::OnceHandle,
            options::{OptionsHandle, polling_bounds},
            prune::ProgressHandle,
            run::RunHandle,
            store::StoreHandle,
            testing::FakeHandle,
            thread::ThreadHandle,
        },
        names::{check_key, escape_bytes},
        values::quoted,
    };
    use crate::{imports, with_statement};

    #[pymodule_init]
    fn init(module: &Bound<'_, PyModule>) -> PyResult<()> {
        imports::ensure_one_interpreter()?;
        with_statement::add_methods(module)?;
        module.add("first_import", imports::first_import(module.py()))?;
        module.add("MAX_OWNER_BYTES", leaselock::inspect::Owner::MAX_LABEL)?;
        module.add("MAX_TOKEN", leaselock::FencingToken::MAX.get())?;
        module.add("__version__", env!("CARGO_PKG_VERSION"))
    }
}
