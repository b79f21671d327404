//! A global value of which a forked child gets its own.
//!
//! A fork copies all memory, but only the thread that called it. The child must not use what the
//! other threads were serving, such as a runtime or a connection, and a mutex that one of them held
//! stays locked in the child for ever (hazard H22).

use std::sync::OnceLock;

#[cfg(any(feature = "aws-base", feature = "gcp-base"))]
use crate::runtime::mutex::Mutex;

/// Like a [`OnceLock`], but with one value for each process. Values are never dropped.
///
/// A `OnceLock` cannot be reset, so a child appends its value to that of its parent. The values
/// form a list with one element for each generation of processes.
#[derive(Debug)]
pub(crate) struct ProcessLocal<T> {
    first: OnceLock<Box<Generation<T>>>,
}

#[derive(Debug)]
struct Generation<T> {
    /// The process that made the value.
    pid: u32,
    value: T,
    /// Set only in the memory of a forked child.
    after_fork: OnceLock<Box<Self>>,
}

impl<T> ProcessLocal<T> {
    pub(crate) const fn new() -> Self {
        Self { first: OnceLock::new() }
    }

    /// The value of this process, which `create` makes at the first call.
    pub(crate) fn get_or_init(&self, create: impl Fn() -> T) -> &T {
        self.get_or_derive(|_| create())
    }

    /// The same, but `create` gets the value of the nearest ancestor that has one.
    fn get_or_derive(&self, create: impl Fn(Option<&T>) -> T) -> &T {
        let pid = std::process::id();
        let create = |ancestor: Option<&T>| {
            Box::new(Generation { pid, value: create(ancestor), after_fork: OnceLock::new() })
        };

        let mut generation = self.first.get_or_init(|| create(None));
        while generation.pid != pid {
            let ancestor = &generation.value;
            generation = generation.after_fork.get_or_init(|| create(Some(ancestor)));
        }
        &generation.value
    }
}

#[cfg(any(feature = "aws-base", feature = "gcp-base"))]
impl<T: Clone + Default> ProcessLocal<Mutex<T>> {
    /// The value of this process, which in a forked child begins as a copy of its parent's.
    ///
    /// If another thread held the mutex at the fork, the child begins with the default instead.
    pub(crate) fn get_or_inherit(&self) -> &Mutex<T> {
        self.get_or_derive(|ancestor| {
            let copy = ancestor.and_then(|mutex| mutex.try_lock()).map(|value| value.clone());
            Mutex::new(copy.unwrap_or_default())
        })
    }
}
