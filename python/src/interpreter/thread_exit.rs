//! Keeps the threads that an exiting interpreter ends from crashing the process.
//!
//! Once Python has begun to finalise, it calls `pthread_exit` on every other thread that asks for
//! the GIL. Any Python code can ask for it, also code that we have called, such as `json.loads` on a
//! daemon thread, or a callback that outlasts the exit. glibc then unwinds the thread's stack. That
//! is not allowed through Rust frames, so a program that has done its work would end with SIGABRT or
//! SIGSEGV. Other C libraries end the thread without unwinding.
//!
//! Python 3.14 lets such a thread hang instead (<https://github.com/python/cpython/issues/87135>).
//! PyO3 does that for older versions, but only where it takes the GIL itself. We do it for the rest,
//! in a cleanup handler of the thread. This module can go when Python 3.14 is our oldest version.

/// Makes it safe for the current thread to be inside Python code that we have called when the
/// interpreter exits. This lasts for the life of the thread, and repeating it does nothing.
///
/// PyO3 has no hook for the entry into native code. So we call this on the two ways by which we
/// reach Python code: where our threads take the GIL, and where any thread looks up a module.
pub(super) fn protect_current_thread() {
    #[cfg(all(target_os = "linux", target_env = "gnu"))]
    {
        thread_local!(static HANDLER: glibc::CleanupHandler = glibc::CleanupHandler::push());
        // This fails only if the thread is ending already.
        let _ = HANDLER.try_with(|_| ());
    }
}

#[cfg(all(target_os = "linux", target_env = "gnu"))]
#[allow(unsafe_code, reason = "the cleanup handlers of threads have no safe interface")]
mod glibc {
    use std::ffi::{c_int, c_void};
    use std::time::Duration;
    use std::{ptr, thread};

    /// How long an ending thread waits for the end of the process. Without a limit, a program that
    /// embeds Python, and joins its own threads after the interpreter's exit, could hang forever.
    const PROCESS_EXIT_TIMEOUT: Duration = Duration::from_secs(60);

    /// Room for the four fields of `struct _pthread_cleanup_buffer`, which only glibc uses.
    type Buffer = [usize; 4];

    // `pthread_cleanup_push` and its twin are macros. The Linux Standard Base has them as these
    // functions.
    unsafe extern "C" {
        fn _pthread_cleanup_push(
            buffer: *mut Buffer,
            handler: extern "C" fn(*mut c_void),
            argument: *mut c_void,
        );
        fn _pthread_cleanup_pop(buffer: *mut Buffer, execute: c_int);
    }

    /// While this exists, `pthread_exit` on its thread first calls [`wait_if_python_exits`].
    pub(super) struct CleanupHandler {
        /// This must be on the heap. glibc runs a handler when the unwinding has passed its buffer,
        /// and counts any address outside the stack as passed (`unwind_stop` in `nptl/unwind.c`). So
        /// ours runs before the first frame is unwound.
        buffer: *mut Buffer,
    }

    impl CleanupHandler {
        pub(super) fn push() -> Self {
            let buffer = Box::into_raw(Box::default());
            // SAFETY: the buffer stays in place until `drop` has taken it out of glibc's list.
            unsafe { _pthread_cleanup_push(buffer, wait_if_python_exits, ptr::null_mut()) };
            Self { buffer }
        }
    }

    impl Drop for CleanupHandler {
        fn drop(&mut self) {
            // SAFETY: the buffer comes from the box in `push`, on this thread, because the type is
            // not `Send`. The thread is ending, so it needs no handler that was pushed later.
            unsafe {
                _pthread_cleanup_pop(self.buffer, 0);
                drop(Box::from_raw(self.buffer));
            }
        }
    }

    extern "C" fn wait_if_python_exits(_: *mut c_void) {
        // SAFETY: this function may be called at any time, and without the GIL.
        let is_python_exiting = unsafe { pyo3::ffi::Py_IsInitialized() } == 0;
        // Otherwise the thread ends of its own accord, and somebody may be waiting for that.
        if is_python_exiting {
            thread::sleep(PROCESS_EXIT_TIMEOUT);
        }
    }
}
