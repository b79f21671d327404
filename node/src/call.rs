//! [`Call`]: a future of the library, which `ts/call.ts` turns into a promise.
//!
//! The library's futures only wait, while its own thread sends the requests and renews the leases.
//! So the JavaScript thread can poll them itself, and a future's waker merely asks it to poll again.
//! That saves a second runtime. It also lets an abort drop the future at once, so that no lock can
//! be granted between the abort and the rejection.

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

/// How long an aborted call waits for its cleanup, which goes on in the background after that.
const CLEANUP_TIMEOUT: Duration = Duration::from_secs(1);

/// Makes the JavaScript value of a result.
type Output = Box<dyn for<'env> FnOnce(&'env Env) -> napi::Result<Unknown<'env>>>;

type Work = LocalBoxFuture<'static, napi::Result<Output>>;

fn boxed<T: ToNapiValue + 'static>(work: impl Future<Output = napi::Result<T>> + 'static) -> Work {
    let to_output = |value: T| -> Output { Box::new(move |env| value.into_unknown(env)) };
    work.map(move |result| result.map(to_output)).boxed_local()
}

/// An asynchronous operation, which does nothing until it is polled.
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

    /// A read of the store that results in JSON text, for `fromJson` in `ts/info.ts`.
    pub(crate) fn reporting(
        read: impl Future<Output = leaselock::Result<impl Serialize>> + 'static,
    ) -> Self {
        Self::new(async move { errors::to_json(&read.await.map_err(errors::from_library)?) })
    }

    /// Lets an abort wait for `cleanup`, such as `Lock::flush`. A serverless function is frozen when
    /// it returns, and its place in a queue would then keep others from a free lock.
    pub(crate) fn with_cleanup(mut self, cleanup: impl Future<Output = ()> + 'static) -> Self {
        self.cleanup = Some(cleanup.boxed_local());
        self
    }
}

#[napi]
impl Call {
    /// Has `listener` called whenever it is time to poll, and keeps the process alive until `close`.
    #[napi(catch_unwind)]
    pub fn listen(&self, listener: Listener<false>) {
        self.wakeup.set(Some(notifier(listener)));
    }

    /// As `listen`, but lets the process end.
    #[napi(catch_unwind)]
    pub fn listen_weakly(&self, listener: Listener<true>) {
        self.wakeup.set(Some(notifier(listener)));
    }

    /// Returns null while the operation is pending, and then an array with its one result.
    #[napi(catch_unwind)]
    pub fn poll<'env>(&self, env: &'env Env) -> napi::Result<Option<Vec<Unknown<'env>>>> {
        let waker = Waker::from(Arc::clone(&self.wakeup));
        match self.work.with(|work| work.poll_unpin(&mut Context::from_waker(&waker))) {
            Some(Poll::Pending) => Ok(None),
            Some(Poll::Ready(output)) => Ok(Some(vec![output?(env)?])),
            None => Err(errors::new(ErrorKind::ShutDown, "the thread is ending")),
        }
    }

    /// Drops the operation. From now on, `poll` says whether its cleanup is over.
    #[napi(catch_unwind)]
    pub fn cancel(&mut self) {
        let cleanup = self.cleanup.take();
        let wait = boxed(async {
            if let Some(cleanup) = cleanup {
                thread::at_most(CLEANUP_TIMEOUT, cleanup).await;
            }
            Ok(())
        });
        self.work.with(|work| *work = wait);
    }

    /// Lets go of the operation and the listener, without waiting for the garbage collector.
    #[napi(catch_unwind)]
    pub fn close(&mut self) {
        self.wakeup.set(None);
        self.cleanup = None;
        drop(self.work.take());
    }
}

/// Waits for a turn of the event loop. Unlike `setImmediate`, the fake timers of tests do not affect it.
#[napi(catch_unwind)]
pub fn next_turn() -> Call {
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

/// The library may keep a waker long after the call. The listener can therefore be taken out of it,
/// or the process would stay alive.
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
