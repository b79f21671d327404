//! Events for the *listeners* in `leaselock/_threads.py`.
//!
//! A listener is a Python function that the Rust side knows only by number. It receives any number
//! of [`Question`]s, followed by exactly one end event, after which Python forgets it. A watched
//! call's listener receives no questions, and its end event means that the call is over.

use std::sync::Mutex;

use pyo3::prelude::*;
use tokio::sync::oneshot;

use crate::calls::queue::{Queue, lock};
use crate::forks::ForkLocal;

pub(super) static EVENTS: Queue<Event> = Queue::new();

pub(super) enum Event {
    /// A watched call can make progress.
    Poll(Box<dyn FnOnce() + Send>),
    /// A listener's number, and either a question or `None` to end the listener.
    ForListener(u64, Option<Question>),
}

/// Polls watched calls until there's an event for a listener, and returns that event. Returns
/// `None` if `Queue::pop` does.
#[pyfunction]
pub(crate) fn next_event(py: Python<'_>, wait: bool) -> Option<(u64, Option<Question>)> {
    py.detach(|| {
        loop {
            match EVENTS.pop(wait)? {
                Event::Poll(poll) => poll(),
                Event::ForListener(listener, question) => return Some((listener, question)),
            }
        }
    })
}

/// A listener's number. Dropping this value ends the listener.
pub(crate) struct Listener(pub(crate) u64);

impl Listener {
    /// Asks the listener about `subject`, which is JSON text.
    pub(crate) fn ask(&self, subject: String) -> impl Future<Output = Answer> + Send + use<> {
        let (reply_to, reply) = oneshot::channel();
        let reply_to = ForkLocal::new("the question", Mutex::new(Some(reply_to)));
        EVENTS.push(Some(Event::ForListener(self.0, Some(Question { subject, reply_to }))));
        async move { reply.await.unwrap_or_else(|_| Err("Python did not respond".to_owned())) }
    }
}

impl Drop for Listener {
    fn drop(&mut self) {
        EVENTS.push(Some(Event::ForListener(self.0, None)));
    }
}

/// JSON text, or the reason why the listener couldn't answer.
type Answer = Result<String, String>;

/// A request from the library for something that only the program knows, such as new credentials.
#[pyclass(frozen)]
pub(crate) struct Question {
    #[pyo3(get)]
    subject: String,
    reply_to: ForkLocal<Mutex<Option<oneshot::Sender<Answer>>>>,
}

#[pymethods]
impl Question {
    /// Answers the question. `text` is JSON if `has_answer` is true, and otherwise says why there's
    /// no answer. Only the first reply counts.
    fn reply(&self, has_answer: bool, text: String) {
        if let Ok(Some(reply_to)) = self.reply_to.get().map(|reply_to| lock(reply_to).take()) {
            // The library may have stopped waiting.
            let _ = reply_to.send(if has_answer { Ok(text) } else { Err(text) });
        }
    }
}
