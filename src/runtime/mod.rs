//! What a program around the library may inject: clocks, randomness, tasks.

pub(crate) mod backoff;
pub mod clock;
pub(crate) mod mutex;
pub(crate) mod rng;
pub(crate) mod tasks;
