//! A queue in which the library leaves something for a thread that `leaselock/_threads.py` starts.

use std::sync::mpsc::{Receiver, Sender, channel};
use std::sync::{Mutex, MutexGuard, OnceLock, PoisonError};

use crate::forks::process_number;

/// Locks a mutex even after a panic, which Python has seen as an exception and may have survived.
pub(crate) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

pub(crate) struct Queue<T>(OnceLock<Channel<T>>);

/// A forked child needs a channel of its own, because a thread of the parent may have been using this
/// one at the fork. A `OnceLock` cannot be reset, so they form a list with one for each generation.
struct Channel<T> {
    sender: Sender<Option<T>>,
    receiver: Mutex<Receiver<Option<T>>>,
    process: u64,
    in_child: Box<Queue<T>>,
}

impl<T: Send> Queue<T> {
    pub(super) const fn new() -> Self {
        Self(OnceLock::new())
    }

    /// `None` tells the reader to end.
    pub(super) fn push(&self, item: Option<T>) {
        self.channel().sender.send(item).expect("the receiver is never dropped");
    }

    /// Without `wait`, this also returns `None` if the queue is empty or another thread reads it.
    pub(super) fn pop(&self, wait: bool) -> Option<T> {
        let receiver = &self.channel().receiver;
        if wait {
            lock(receiver).recv().ok()?
        } else {
            receiver.try_lock().ok()?.try_recv().ok()?
        }
    }

    /// Makes the channel of this process, which Python asks for before it opens a store. A thread
    /// without the GIL could be making it just when Python forks, and the child would wait for that.
    pub(super) fn open(&self) {
        self.channel();
    }

    fn channel(&self) -> &Channel<T> {
        let process = process_number();
        let channel = self.0.get_or_init(|| {
            let (sender, receiver) = channel();
            let (receiver, in_child) = (Mutex::new(receiver), Box::new(Self::new()));
            Channel { sender, receiver, process, in_child }
        });
        if channel.process == process { channel } else { channel.in_child.channel() }
    }
}
