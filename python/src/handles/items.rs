//! Exposes a library stream to Python, one item per call.

use std::sync::Arc;

use futures::stream::{BoxStream, StreamExt};
use pyo3::prelude::*;
use serde::Serialize;
use tokio::sync::{Mutex, mpsc};

use crate::calls::call::{Call, Output};
use crate::failure::Result;
use crate::forks::ForkLocal;
use crate::values::to_json;

#[pyclass(frozen)]
pub(crate) struct ItemsHandle {
    /// Several threads or tasks can ask for the next item at once, so a mutex serializes them.
    source: ForkLocal<Arc<Mutex<Source>>>,
}

/// JSON text, or an error. An error doesn't end the stream.
type Item = Result<String>;

struct Source {
    fresh: BoxStream<'static, Item>,
    /// Items put back by cancelled calls. These are delivered before `fresh` items.
    returned: mpsc::UnboundedReceiver<Item>,
    return_to: mpsc::UnboundedSender<Item>,
}

impl ItemsHandle {
    pub(super) fn new<T: Serialize + 'static>(
        items: BoxStream<'static, leaselock::Result<T>>,
    ) -> Self {
        let fresh = items.map(|item| Ok(to_json(item?))).fuse().boxed();
        let (return_to, returned) = mpsc::unbounded_channel();
        Self {
            source: ForkLocal::new(
                "the iterator",
                Arc::new(Mutex::new(Source { fresh, returned, return_to })),
            ),
        }
    }
}

#[pymethods]
impl ItemsHandle {
    /// Takes the next item. The outcome is `None` at the end of the stream. Cancelling the call
    /// puts its item back.
    fn next(&self) -> Call {
        Call::with_output(self.source.run(async |source| {
            let Source { fresh, returned, return_to } = &mut *source.lock().await;
            let next = tokio::select! {
                biased;
                item = returned.recv() => item,
                item = fresh.next() => item,
            };
            let Some(item) = next else { return Ok(Output::new(None::<String>)) };

            let return_to = return_to.clone();
            let output = item.clone().map_or_else(Output::new, Output::new);
            Ok(output.undone_by(move || drop(return_to.send(item))))
        }))
    }
}
