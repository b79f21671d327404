//! The classes that Python sees.
//!
//! Three conventions hold in all of these files:
//!
//! - The `///` comments of classes and of `#[pymethods]` are Python's docstrings. They are written
//!   for users, and `help()` has to fit them into 80 columns. Reasons go into `//` comments.
//! - A method that returns a `Call` is not what users call. `leaselock/_methods.py` lists it, and
//!   replaces it with a blocking method and a coroutine.
//! - A method whose name begins with one underscore serves the package's own Python code.
//!
//! A method that is missing here is written in Python, under `@method_of`.
//! `leaselock/_leaselock.pyi` has the signatures of both kinds for type checkers.

pub(crate) mod declarations;
pub(crate) mod each;
pub(crate) mod election;
pub(crate) mod fence;
pub(crate) mod guard;
mod guard_registry;
pub(crate) mod leased;
pub(crate) mod lock;
pub(crate) mod objects;
pub(crate) mod once;
pub(crate) mod period;
pub(crate) mod prune;
mod quorum;
pub(crate) mod run;
pub(crate) mod store;
pub(crate) mod testing;
