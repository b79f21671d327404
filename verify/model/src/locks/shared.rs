//! Large values that are shared between states and compared by fingerprint.
//!
//! The search clones and hashes millions of states, most of which contain the same few machines and
//! records. [`Shared`] stores such a value behind a reference count, together with a precomputed
//! 64-bit hash. Cloning and hashing then take constant time, whatever the value's size.

use std::fmt::{Debug, Write};
use std::hash::{BuildHasher, Hash, Hasher};
use std::ops::Deref;
use std::rc::Rc;

use foldhash::quality::FixedState;

/// A reference-counted value, fingerprinted by its `Debug` output so that the state machine doesn't
/// have to implement any other trait for the model.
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
