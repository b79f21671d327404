//! [`Call`] wraps a library future so that `ts/call.ts` can turn it into a promise.
//!
//! The library's futures only wait: its own thread sends the requests and renews the leases. The
//! JavaScript thread can therefore poll the futures directly, and a waker just asks that thread to
//! poll again. This avoids a second runtime. It also lets an abort drop the future immediately, so
//! a lock can't be granted between the abort and the promise's rejection.

use std::sync::{Arc, Mutex, PoisonError};
use std::task::{Context, Poll, Wake, Waker};
use std::time::Duration;

use futures::future::{FutureExt, LocalBoxFuture, poll_fn};
use leaselock::ErrorKind;
use napi::Env;
use napi::bindgen_prelude::{ToNapiValue, Unknown};
use napi_derive::napi;
use serde::Serialize;

use crate::errors;
use crate::listener::{Listener, Notifier, notifier};
use crate::thread::{self, Owned};

/// How long an aborted call waits for its cleanup. After that, cleanup continues in the background.
const CLEANUP_TIMEOUT: Duration = Duration::from_secs(1);

/// Converts a call's result to a JavaScript value.
type Output = Box<dyn for<'env> FnOnce(&'env Env) -> napi::Result<Unknown<'env>>>;

type Work = LocalBoxFuture<'static, napi::Result<Output>>;

fn boxed<T: ToNapiValue + 'static>(work: impl Future<Output = napi::Result<T>> + 'static) -> Work {
    let to_output = |value: T| -> Output { Box::new(move |env| value.into_unknown(env)) };
    work.map(move |result| result.map(to_output)).boxed_local()
}

/// An asynchronous operation. Like a future, it does nothing until polled.
#[napi]
pub struct Call {
    work: Owned<Work>,
    cleanup: Option<LocalBoxFuture<'static, ()>>,
    wakeup: Arc<Wakeup>,
}

impl Call {
    pub(crate) fn new<T: ToNapiValue + 'static>(
        work: impl Future<Output = napi::Result<T>> + 'static,
    ) -> Self {
        Self { work: Owned::new(boxed(work)), cleanup: None, wakeup: Arc::default() }
    }

    /// Wraps a store read, and serialises its result as JSON for `fromJson` in `ts/info.ts`.
    pub(crate) fn reporting(
        read: impl Future<Output = leaselock::Result<impl Serialize>> + 'static,
    ) -> Self {
        Self::new(async move { errors::to_json(&read.await.map_err(errors::from_library)?) })
    }

    /// Makes an abort wait for `cleanup`, such as `Lock::flush`.
    ///
    /// This matters in a serverless function, which is frozen as soon as it returns. Its leftover
    /// place in the queue would block other waiters even when the lock is free.
    pub(crate) fn with_cleanup(mut self, cleanup: impl Future<Output = ()> + 'static) -> Self {
        self.cleanup = Some(cleanup.boxed_local());
        self
    }
}

#[napi]
impl Call {
    /// Registers `listener` to be called whenever the operation should be polled again. Keeps the
    /// process alive until `close`.
    #[napi(catch_unwind)]
    pub fn listen(&self, listener: Listener<false>) {
        self.wakeup.set(Some(notifier(listener)));
    }

    /// Like `listen`, but doesn't keep the process alive.
    #[napi(catch_unwind)]
    pub fn listen_weakly(&self, listener: Listener<true>) {
        self.wakeup.set(Some(notifier(listener)));
    }

    /// Returns null while the operation is pending, and then its result in a one-element array.
    #[napi(catch_unwind)]
    pub fn poll<'env>(&self, env: &'env Env) -> napi::Result<Option<Vec<Unknown<'env>>>> {
        let waker = Waker::from(Arc::clone(&self.wakeup));
        match self.work.with(|work| work.poll_unpin(&mut Context::from_waker(&waker))) {
            Some(Poll::Pending) => Ok(None),
            Some(Poll::Ready(output)) => Ok(Some(vec![output?(env)?])),
            None => Err(errors::new(ErrorKind::ShutDown, "the thread is ending")),
        }
    }

    /// Drops the operation. After this, `poll` reports whether the cleanup has finished.
    #[napi(catch_unwind)]
    pub fn cancel(&mut self) {
        let cleanup = self.cleanup.take();
        let wait = boxed(async {
            if let Some(cleanup) = cleanup {
                thread::with_timeout(CLEANUP_TIMEOUT, cleanup).await;
            }
            Ok(())
        });
        self.work.with(|work| *work = wait);
    }

    /// Drops the operation and the listener now, rather than waiting for the garbage collector.
    #[napi(catch_unwind)]
    pub fn close(&mut self) {
        self.wakeup.set(None);
        self.cleanup = None;
        drop(self.work.take());
    }
}

/// Waits for one turn of the event loop. Unlike `setImmediate`, this isn't affected by fake timers
/// in tests.
#[napi(catch_unwind)]
pub fn yield_now() -> Call {
    let mut has_yielded = false;
    Call::new(poll_fn(move |context| {
        if has_yielded {
            return Poll::Ready(Ok(()));
        }
        has_yielded = true;
        context.waker().wake_by_ref();
        Poll::Pending
    }))
}

/// A waker that notifies the JavaScript listener.
///
/// The library may keep a waker long after the call has finished, so the listener must be
/// removable. Otherwise it would keep the process alive.
#[derive(Default)]
struct Wakeup {
    notifier: Mutex<Option<Notifier>>,
}

impl Wakeup {
    fn set(&self, notifier: Option<Notifier>) {
        *self.notifier.lock().unwrap_or_else(PoisonError::into_inner) = notifier;
    }
}

impl Wake for Wakeup {
    fn wake(self: Arc<Self>) {
        if let Some(notify) = &*self.notifier.lock().unwrap_or_else(PoisonError::into_inner) {
            notify();
        }
    }
}
