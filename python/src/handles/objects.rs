//! Reads and writes the program's own objects, without a lock.

use std::sync::Mutex;

use bytes::Bytes;
use futures::future::{BoxFuture, FutureExt, TryFutureExt};
use leaselock::fencing::Objects;
use pyo3::prelude::*;
use tokio::sync::{mpsc, oneshot};

use crate::calls::call::Call;
use crate::calls::queue::lock;
use crate::failure::Result;
use crate::forks::ForkLocal;

#[pyclass(frozen)]
pub(crate) struct ObjectsHandle {
    pub(super) objects: ForkLocal<Objects>,
}

impl ObjectsHandle {
    pub(super) fn new(objects: Objects) -> Self {
        Self { objects: ForkLocal::new("the store", objects) }
    }
}

#[pymethods]
impl ObjectsHandle {
    fn read(&self, path: String) -> Call {
        let read = self.objects.run(async |objects| objects.read(path).await);
        Call::new(read.map_ok(|object| object.map(|object| object.bytes().to_vec())))
    }

    fn put_new(&self, path: String, data: &[u8]) -> Call {
        let data = Bytes::copy_from_slice(data);
        Call::none(self.objects.run(async |objects| objects.put_new(path, data).await))
    }

    /// Starts a read-modify-write of `path`.
    ///
    /// Whenever the program's function has to run, the outcome is a [`PausedUpdate`], so that
    /// Python can call the function on any thread it likes. The final outcome is the content that
    /// was written, if any.
    fn update(&self, path: String) -> Call {
        let (pause, pauses) = mpsc::unbounded_channel();
        let change = move |old: Option<&Bytes>| {
            let (reply_to, new) = oneshot::channel();
            let _ = pause.send(Pause { old: old.cloned(), reply_to });
            new.map(|new| new.unwrap_or(None))
        };
        let work =
            self.objects.run(async |objects| objects.update_async(path, change).await).boxed();
        Call::new(Update { work, pauses }.until_next_pause())
    }
}

struct Update {
    work: BoxFuture<'static, Result<Option<Bytes>>>,
    pauses: mpsc::UnboundedReceiver<Pause>,
}

/// A point at which the update has read `old` and is waiting for the new content.
struct Pause {
    old: Option<Bytes>,
    reply_to: oneshot::Sender<Option<Bytes>>,
}

#[derive(IntoPyObject)]
enum Step {
    Paused(PausedUpdate),
    Written(Option<Vec<u8>>),
}

impl Update {
    async fn until_next_pause(mut self) -> Result<Step> {
        tokio::select! {
            written = &mut self.work => Ok(Step::Written(written?.map(Vec::from))),
            Some(pause) = self.pauses.recv() => {
                let old = pause.old.clone();
                let rest = ForkLocal::new("this call", Mutex::new(Some((self, pause))));
                Ok(Step::Paused(PausedUpdate { old, rest }))
            }
        }
    }
}

/// An update that's waiting for its new content. It writes nothing unless it's resumed.
#[pyclass(frozen)]
pub(crate) struct PausedUpdate {
    old: Option<Bytes>,
    rest: ForkLocal<Mutex<Option<(Update, Pause)>>>,
}

#[pymethods]
impl PausedUpdate {
    #[getter]
    fn old(&self) -> Option<&[u8]> {
        self.old.as_deref()
    }

    /// Continues the update, with the same outcomes as `ObjectsHandle.update`. Python calls this at
    /// most once.
    fn resume(&self, new: Option<&[u8]>) -> Call {
        let new = new.map(Bytes::copy_from_slice);
        let rest = self.rest.get().map(|rest| lock(rest).take().expect("it is resumed once"));
        Call::new(async move {
            let (update, pause) = rest?;
            let _ = pause.reply_to.send(new);
            update.until_next_pause().await
        })
    }
}
