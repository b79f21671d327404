//! Large values that many states share, and that compare by a fingerprint.
//!
//! The search copies and hashes millions of states, which mostly contain the same few machines and
//! records. [`Shared`] keeps such a value behind a reference count, with a 64-bit hash that is
//! computed once. Copying and hashing it then cost the same whatever its size.

use std::fmt::{Debug, Write};
use std::hash::{BuildHasher, Hash, Hasher};
use std::ops::Deref;
use std::rc::Rc;

use foldhash::quality::FixedState;

/// A value, identified by its `Debug` text. So the machine needs no other trait for the model.
pub(super) struct Shared<T>(Rc<(u64, T)>);

pub(super) fn fingerprint(value: impl Hash) -> u64 {
    FixedState::default().hash_one(value)
}

impl<T: Debug> Shared<T> {
    pub(super) fn new(value: T) -> Self {
        let mut text = String::with_capacity(16 * 1024);
        write!(text, "{value:?}").expect("a string takes any text");
        Self(Rc::new((fingerprint(text), value)))
    }
}

impl<T> Shared<T> {
    pub(super) fn fingerprint(&self) -> u64 {
        self.0.0
    }
}

impl<T> Clone for Shared<T> {
    fn clone(&self) -> Self {
        Self(Rc::clone(&self.0))
    }
}

impl<T> Deref for Shared<T> {
    type Target = T;

    fn deref(&self) -> &T {
        &self.0.1
    }
}

impl<T> Hash for Shared<T> {
    fn hash<H: Hasher>(&self, hasher: &mut H) {
        hasher.write_u64(self.fingerprint());
    }
}
