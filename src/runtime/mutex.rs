//! A mutex that a panic does not poison.

use std::sync::{MutexGuard, PoisonError};

/// Like [`std::sync::Mutex`], but usable after a panic: a panic leaves no value of this library half changed.
#[derive(Debug, Default, serde::Serialize, serde::Deserialize)]
pub(crate) struct Mutex<T>(std::sync::Mutex<T>);

impl<T> Mutex<T> {
    pub(crate) const fn new(value: T) -> Self {
        Self(std::sync::Mutex::new(value))
    }

    pub(crate) fn lock(&self) -> MutexGuard<'_, T> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
