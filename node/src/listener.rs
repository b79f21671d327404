//! Lets any thread notify a JavaScript thread that something is ready for it to fetch.

use napi::Status;
use napi::threadsafe_function::{ThreadsafeFunction, ThreadsafeFunctionCallMode};

/// A JavaScript function that any thread can call. It keeps the process alive unless `IS_WEAK`.
pub(crate) type Listener<const IS_WEAK: bool> =
    ThreadsafeFunction<(), (), (), Status, false, IS_WEAK>;

pub(crate) type Notifier = Box<dyn Fn() + Send>;

pub(crate) fn notifier<const IS_WEAK: bool>(listener: Listener<IS_WEAK>) -> Notifier {
    // Ignore the status: the call only fails if the JavaScript thread has exited.
    Box::new(move || {
        listener.call((), ThreadsafeFunctionCallMode::NonBlocking);
    })
}
