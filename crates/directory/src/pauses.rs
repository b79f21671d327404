//! Lets a test pause a writer between its file operations.

use std::cell::RefCell;
use std::sync::mpsc::{Receiver, Sender};

thread_local!(pub(crate) static PAUSES: RefCell<Option<PausedThread>> = const { RefCell::new(None) });

/// The channels through which a writer thread reports that it has paused, and is told to resume.
pub(crate) struct PausedThread {
    pub(crate) paused: Sender<()>,
    pub(crate) resume: Receiver<()>,
}

/// Blocks until the test resumes this thread, if the test has set `PAUSES` for it.
///
/// Called before each file operation that other writers could observe.
pub(crate) fn pause_point() {
    PAUSES.with_borrow(|pauses| {
        if let Some(pauses) = pauses {
            pauses.paused.send(()).unwrap();
            pauses.resume.recv().unwrap();
        }
    });
}
