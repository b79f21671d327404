//! Keeps the threads that an exiting interpreter ends from crashing the process.
//!
//! Once Python has begun to finalise, it calls `pthread_exit` on every other thread that asks for
//! the GIL. Any Python code can ask for it, also code that we have called, such as `json.loads` on a
//! daemon thread, or a callback that outlasts the exit. glibc then unwinds the thread's stack. That
//! is not allowed through Rust frames, so a program that has done its work would end with SIGABRT or
//! SIGSEGV. Other C libraries end the thread without unwinding.
//!
//! Python 3.14 lets such a thread hang instead (<https://github.com/python/cpython/issues/87135>).
//! PyO3 does that for older versions, but only where it takes the GIL itself. Elsewhere, a cleanup
//! handler of ours makes the thread wait for the end of the process. This module can go when Python
//! 3.14 is our oldest version.

/// Lets the interpreter exit safely while this thread is in Python code that we have called.
///
/// PyO3 has no hook for the entry into native code. So `gil.rs` calls this where our threads take
/// the GIL, and `imports.rs` where any thread looks up the Python code that it will call. A thread is
/// still unprotected:
///
/// - before its first lookup, for example in the `__float__` of an argument;
/// - between a `longjmp` and its next lookup;
/// - while C code has a cleanup handler of its own on that thread.
pub(super) fn protect_current_thread() {
    #[cfg(all(target_os = "linux", target_env = "gnu"))]
    {
        thread_local!(static HANDLER: glibc::CleanupHandler = glibc::CleanupHandler::new());
        // This fails only if the thread is ending already.
        let _ = HANDLER.try_with(glibc::CleanupHandler::register);
    }
}

#[cfg(all(target_os = "linux", target_env = "gnu"))]
#[allow(unsafe_code, reason = "cleanup handlers and return addresses have no safe interface")]
mod glibc {
    use std::ffi::{c_int, c_void};
    use std::time::Duration;
    use std::{mem, ptr, thread};

    /// How long an ending thread waits for the end of the process, before it crashes after all.
    /// Without a limit, a C library that joins this thread at the exit would hang forever.
    const PROCESS_EXIT_TIMEOUT: Duration = Duration::from_secs(60);

    /// Enough native frames for Python's default limit of 1,000 nested calls.
    const MAX_FRAMES: u16 = 16_000;

    /// `struct _pthread_cleanup_buffer` of `<pthread.h>`: an element of a thread's list of handlers.
    #[repr(C)]
    #[derive(Default)]
    struct Buffer {
        handler: usize,
        argument: usize,
        cancel_type: c_int,
        previous: usize,
    }

    // `pthread_cleanup_push` and `pthread_cleanup_pop` are macros of C. The Linux Standard Base
    // specifies these functions for the same purpose.
    unsafe extern "C" {
        fn _pthread_cleanup_push(
            buffer: *mut Buffer,
            handler: extern "C" fn(*mut c_void),
            argument: *mut c_void,
        );
        fn _pthread_cleanup_pop(buffer: *mut Buffer, execute: c_int);
    }

    /// Makes `pthread_exit` on this thread call [`before_unwinding`].
    pub(super) struct CleanupHandler {
        /// A buffer is usually a local variable, and glibc runs its handler when that frame has been
        /// unwound, which is too late for us. It goes by the buffer's address, and takes one on the
        /// heap for a frame that is gone already, so our handler runs first. That is not documented
        /// (see `unwind_stop` in glibc's `nptl/unwind.c`), but `tests/test_process.py` checks it.
        buffer: *mut Buffer,
    }

    impl CleanupHandler {
        pub(super) fn new() -> Self {
            Self { buffer: Box::into_raw(Box::default()) }
        }

        /// Registering once is not enough, because a `longjmp` makes glibc forget a buffer on the
        /// heap. Pillow, for example, makes one to report an error.
        pub(super) fn register(&self) {
            if !has_cleanup_handler() {
                // SAFETY: the buffer is not in the list, and lives until `drop` has emptied the list.
                unsafe { _pthread_cleanup_push(self.buffer, before_unwinding, ptr::null_mut()) };
            }
        }
    }

    impl Drop for CleanupHandler {
        fn drop(&mut self) {
            // SAFETY: the buffer comes from the box in `new`, on this thread, because the type is not
            // `Send`. It need not be in the list: the pop only sets the list's head to `previous`,
            // which is always null here.
            unsafe {
                _pthread_cleanup_pop(self.buffer, 0);
                drop(Box::from_raw(self.buffer));
            }
        }
    }

    /// Whether the list has anybody's handler. glibc shows that only by linking a new buffer to it.
    fn has_cleanup_handler() -> bool {
        let mut probe = Buffer::default();
        // SAFETY: the probe leaves the list before it goes out of scope.
        unsafe {
            _pthread_cleanup_push(&raw mut probe, before_unwinding, ptr::null_mut());
            _pthread_cleanup_pop(&raw mut probe, 0);
        }
        probe.previous != 0
    }

    extern "C" fn before_unwinding(_: *mut c_void) {
        // A program that is still running can also get here, even from a signal handler. It must not
        // wait, nor take the locks of the allocator and the dynamic loader, as the search below does.
        // SAFETY: this function may be called at any time, and without the GIL.
        if unsafe { pyo3::ffi::Py_IsInitialized() } != 0 {
            return;
        }

        // A thread without our frames must end at once, because somebody may be joining it.
        if would_unwind_our_frames() {
            thread::sleep(PROCESS_EXIT_TIMEOUT);
        }
    }

    fn would_unwind_our_frames() -> bool {
        let mut frames = vec![ptr::null_mut(); MAX_FRAMES.into()];
        // SAFETY: the vector has room for that many return addresses.
        let count = unsafe { libc::backtrace(frames.as_mut_ptr(), MAX_FRAMES.into()) };
        frames.truncate(count.try_into().unwrap_or(0));

        let ours = shared_object_of(before_unwinding as *mut c_void);
        let objects = frames.into_iter().map(shared_object_of);
        // The innermost frames are those of this handler.
        objects.skip_while(|object| *object == ours).any(|object| object == ours)
    }

    /// The base address of the shared object that contains `code`.
    fn shared_object_of(code: *mut c_void) -> Option<*mut c_void> {
        // SAFETY: `Dl_info` consists of pointers, which may be null, and `dladdr` takes any address.
        unsafe {
            let mut info: libc::Dl_info = mem::zeroed();
            let is_found = libc::dladdr(code, &raw mut info) != 0;
            is_found.then_some(info.dli_fbase)
        }
    }
}
