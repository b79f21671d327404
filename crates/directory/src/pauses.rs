//! Lets a test pause a writer between its file operations.

use std::cell::RefCell;
use std::sync::mpsc::{Receiver, Sender};

thread_local!(pub(crate) static PAUSES: RefCell<Option<PausedThread>> = const { RefCell::new(None) });

/// Pauses and resumes one writer's thread.
pub(crate) struct PausedThread {
    pub(crate) paused: Sender<()>,
    pub(crate) resume: Receiver<()>,
}

/// Pauses the writer. The store calls this before each operation that other writers can notice.
pub(crate) fn pause_point() {
    PAUSES.with_borrow(|pauses| {
        if let Some(pauses) = pauses {
            pauses.paused.send(()).unwrap();
            pauses.resume.recv().unwrap();
        }
    });
}
