//! What native code has to know about the Python process around it: the GIL, the exit of the
//! interpreter, forks, greenlets, repeated imports and the package's own Python files. Nothing here
//! knows about locks.

pub(crate) mod callbacks;
pub(crate) mod caller;
pub(crate) mod forks;
pub(crate) mod gil;
pub(crate) mod greenlets;
pub(crate) mod imports;
pub(crate) mod log;
mod thread_exit;
pub(crate) mod threads;
