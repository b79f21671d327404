//! A global value that isn't shared with forked children.
//!
//! A fork copies all memory, but only the calling thread. The child must not use anything that the
//! other threads were driving, such as a runtime or a connection. Any mutex that one of those
//! threads held also stays locked forever in the child (hazard H22).

use std::sync::OnceLock;

#[cfg(any(feature = "aws-base", feature = "gcp-base"))]
use crate::runtime::mutex::Mutex;

/// Like a [`OnceLock`], but with a separate value for each process. Values are never dropped.
///
/// A `OnceLock` can't be reset, so the values form a linked list with one node per generation of
/// processes. A forked child appends its own value after its parent's.
#[derive(Debug)]
pub struct ProcessLocal<T> {
    first: OnceLock<Box<Generation<T>>>,
}

#[derive(Debug)]
struct Generation<T> {
    /// The process that created the value.
    pid: u32,
    value: T,
    /// The next generation. Only ever set in a forked child's copy of this memory.
    after_fork: OnceLock<Box<Self>>,
}

impl<T> ProcessLocal<T> {
    /// Creates a cell that has no value yet.
    #[allow(clippy::new_without_default, reason = "it's only used in statics")]
    pub const fn new() -> Self {
        Self { first: OnceLock::new() }
    }

    /// Returns this process's value, calling `create` to initialise it on first use.
    pub fn get_or_init(&self, create: impl Fn() -> T) -> &T {
        self.get_or_derive(|_| create())
    }

    /// Like `get_or_init`, but passes `create` the value of the nearest ancestor process that has
    /// one.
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
    /// Returns this process's value. In a forked child, it starts as a copy of the parent's.
    ///
    /// If another thread held the mutex at the time of the fork, the child starts with the default
    /// value instead.
    pub(crate) fn get_or_inherit(&self) -> &Mutex<T> {
        self.get_or_derive(|ancestor| {
            let copy = ancestor.and_then(|mutex| mutex.try_lock()).map(|value| value.clone());
            Mutex::new(copy.unwrap_or_default())
        })
    }
}
