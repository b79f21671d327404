//! A fork-safe queue from the library to a reader thread started by `leaselock/_threads.py`.

use std::sync::mpsc::{Receiver, Sender, channel};
use std::sync::{Mutex, MutexGuard, OnceLock, PoisonError};

use crate::forks::process_number;

/// Locks a mutex, ignoring poisoning. Python sees a panic as an exception, and may have survived
/// it.
pub(crate) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// A queue of `T`, and any state `S` that each process keeps about it.
pub(crate) struct Queue<T, S = ()>(OnceLock<Channel<T, S>>);

/// One process's channel.
///
/// A forked child needs its own, because one of the parent's threads may have been using this one
/// during the fork. A `OnceLock` can't be reset, so the channels form a linked list with one node
/// per process generation.
struct Channel<T, S> {
    sender: Sender<Option<T>>,
    receiver: Mutex<Receiver<Option<T>>>,
    state: S,
    process: u64,
    in_child: Box<Queue<T, S>>,
}

impl<T: Send, S: Default> Queue<T, S> {
    pub(super) const fn new() -> Self {
        Self(OnceLock::new())
    }

    /// Queues `item`. `None` tells the reader to exit.
    pub(super) fn push(&self, item: Option<T>) {
        self.channel().sender.send(item).expect("the receiver is never dropped");
    }

    /// Takes the next item, or returns `None` if the reader should exit. If `wait` is false, also
    /// returns `None` if the queue is empty or another thread is reading it.
    pub(super) fn pop(&self, wait: bool) -> Option<T> {
        let receiver = &self.channel().receiver;
        if wait {
            lock(receiver).recv().ok()?
        } else {
            receiver.try_lock().ok()?.try_recv().ok()?
        }
    }

    /// Creates this process's channel. Python calls this before it opens a store. Otherwise a
    /// thread without the GIL could be creating the channel just as Python forks, and the child
    /// would hang waiting for it.
    pub(super) fn open(&self) {
        self.channel();
    }

    pub(super) fn state(&self) -> &S {
        &self.channel().state
    }

    fn channel(&self) -> &Channel<T, S> {
        let process = process_number();
        let channel = self.0.get_or_init(|| {
            let (sender, receiver) = channel();
            let (receiver, in_child) = (Mutex::new(receiver), Box::new(Self::new()));
            Channel { sender, receiver, state: S::default(), process, in_child }
        });
        if channel.process == process { channel } else { channel.in_child.channel() }
    }
}
