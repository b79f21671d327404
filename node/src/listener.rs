//! How any thread tells a JavaScript thread that there is something for it to fetch.

use napi::Status;
use napi::threadsafe_function::{ThreadsafeFunction, ThreadsafeFunctionCallMode};

/// A JavaScript function that any thread may call. Unless it is weak, it keeps the process alive.
pub(crate) type Listener<const IS_WEAK: bool> =
    ThreadsafeFunction<(), (), (), Status, false, IS_WEAK>;

pub(crate) type Notifier = Box<dyn Fn() + Send>;

pub(crate) fn notifier<const IS_WEAK: bool>(listener: Listener<IS_WEAK>) -> Notifier {
    // The call fails only if the JavaScript thread has ended.
    Box::new(move || {
        listener.call((), ThreadsafeFunctionCallMode::NonBlocking);
    })
}
