//! Lets the CLI share one run of a credential program among the processes that it has forked.

use std::io;
use std::sync::OnceLock;

use serde::{Deserialize, Serialize};

/// How a credential program ended, and what it printed.
#[derive(Serialize, Deserialize)]
#[allow(missing_debug_implementations, reason = "the output contains secrets")]
pub struct Output {
    pub(crate) status: i32,
    pub(crate) stdout: Vec<u8>,
    pub(crate) stderr: Vec<u8>,
}

/// Returns a program's output, given a text that identifies its command line and a function that
/// runs it. It's called on a thread that may block.
pub type Wrapper =
    dyn Fn(&str, &mut dyn FnMut() -> io::Result<Output>) -> io::Result<Output> + Send + Sync;

pub(crate) static WRAPPER: OnceLock<Box<Wrapper>> = OnceLock::new();

/// Makes all stores in this process run their credential programs through `wrapper`. Only the first
/// call has an effect.
pub fn wrap(wrapper: Box<Wrapper>) {
    let _ = WRAPPER.set(wrapper);
}
