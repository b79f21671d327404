//! Events for the *listeners* of `leaselock/_threads.py`.
//!
//! A listener is a Python function that we know only by a number. It may be asked any number of
//! [`Question`]s, and is then told of its end exactly once, after which Python forgets it. The
//! listener of a watched call gets no question, and its end means that the call is over.

use std::sync::Mutex;

use pyo3::prelude::*;
use tokio::sync::oneshot;

use crate::calls::queue::{Queue, lock};
use crate::forks::ForkLocal;

pub(super) static EVENTS: Queue<Event> = Queue::new();

pub(super) enum Event {
    /// A watched call can make progress.
    Poll(Box<dyn FnOnce() + Send>),
    /// The number of a listener, with a question, or with `None` for its end.
    ForListener(u64, Option<Question>),
}

/// Polls the watched calls until there is something for a listener. Returns `None` as `Queue::pop` does.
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

/// The number of a listener. Dropping it ends the listener.
pub(crate) struct Listener(pub(crate) u64);

impl Listener {
    /// Asks about `subject`, which is JSON text.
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

/// JSON text, or the reason why there is none.
type Answer = Result<String, String>;

/// The library's wish for something that only the program knows, such as new credentials.
#[pyclass(frozen)]
pub(crate) struct Question {
    #[pyo3(get)]
    subject: String,
    reply_to: ForkLocal<Mutex<Option<oneshot::Sender<Answer>>>>,
}

#[pymethods]
impl Question {
    /// `text` is JSON, or without `has_answer` the reason why there is none. Only the first reply counts.
    fn reply(&self, has_answer: bool, text: String) {
        if let Ok(Some(reply_to)) = self.reply_to.get().map(|reply_to| lock(reply_to).take()) {
            // The library may have stopped waiting.
            let _ = reply_to.send(if has_answer { Ok(text) } else { Err(text) });
        }
    }
}
