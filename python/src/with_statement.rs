//! Native `__enter__`, `__exit__` and `__aexit__` methods for locks, guards and runs.
//!
//! These can't be written in Python, which raises a pending Ctrl-C at a function's first
//! instruction, before any `try` takes effect. If a block ends with a long operation such as
//! `x in a_long_list`, any signal during that operation is raised at the start of `__exit__`, and
//! the lock would stay held.
//!
//! Each native method therefore acts as a `try` that's already in effect when the Python code
//! starts. `__exit__` is equivalent to:
//!
//! ```python
//! def __exit__(self, *arguments):
//!     progress = []  # Here the first method tells the second how far it has come.
//!     try:
//!         return self._exit(progress, arguments)
//!     except BaseException:
//!         self._exit_cut_short(progress, arguments)
//!         raise
//! ```
//!
//! This is the only place where Rust calls Python code. If the interpreter exits while that code is
//! running on another thread, such as a daemon thread, Python calls `pthread_exit` on that thread,
//! which unwinds its stack. Unwinding is harmless through C-like frames that have no destructors
//! and catch nothing. PyO3's safe interface has destructors and catches unwinds, so we use raw
//! pointers instead.

#![allow(unsafe_code, reason = "a frame without destructors cannot use PyO3's safe interface")]

use std::ffi::CStr;
use std::{mem, ptr};

use pyo3::ffi::{self, PyObject};
use pyo3::prelude::*;

/// Uses `"C-unwind"` because with `extern "C"`, Rust would abort the process when a thread is
/// unwound.
type Method = unsafe extern "C-unwind" fn(*mut PyObject, *mut PyObject) -> *mut PyObject;

/// Adds the three methods to `module`, so that any class can use them.
pub(crate) fn add_methods(module: &Bound<'_, PyModule>) -> PyResult<()> {
    // This docstring format gives `help()` the signature.
    let methods: [(_, _, _, Method); 3] = [
        ("enter_method", c"__enter__", c"__enter__($self, /)\n--\n\n", enter),
        ("exit_method", c"__exit__", c"__exit__($self, /, *exception)\n--\n\n", exit),
        ("aexit_method", c"__aexit__", c"__aexit__($self, /, *exception)\n--\n\n", aexit),
    ];
    for (attribute, name, docstring, method) in methods {
        // SAFETY: "C-unwind" and "C" pass arguments the same way. Python keeps the pointer to the
        // definition, so we leak it. The methods work on any object, and the result is a new
        // reference or null.
        let descriptor = unsafe {
            let function = mem::transmute::<Method, ffi::PyCFunction>(method);
            let definition = Box::leak(Box::new(ffi::PyMethodDef {
                ml_name: name.as_ptr(),
                ml_meth: ffi::PyMethodDefPointer { PyCFunction: function },
                ml_flags: ffi::METH_VARARGS,
                ml_doc: docstring.as_ptr(),
            }));
            let any_class = module.py().get_type::<PyAny>().as_type_ptr();
            Bound::from_owned_ptr_or_err(
                module.py(),
                ffi::PyDescr_NewMethod(any_class, definition),
            )?
        };
        module.add(attribute, descriptor)?;
    }
    Ok(())
}

unsafe extern "C-unwind" fn enter(this: *mut PyObject, arguments: *mut PyObject) -> *mut PyObject {
    // SAFETY: Python calls methods with the GIL held and with valid objects.
    unsafe { try_method(this, arguments, c"_enter", c"_enter_cut_short") }
}

unsafe extern "C-unwind" fn exit(this: *mut PyObject, arguments: *mut PyObject) -> *mut PyObject {
    // SAFETY: as in `enter`.
    unsafe { try_method(this, arguments, c"_exit", c"_exit_cut_short") }
}

unsafe extern "C-unwind" fn aexit(this: *mut PyObject, arguments: *mut PyObject) -> *mut PyObject {
    // SAFETY: as in `enter`.
    unsafe { try_method(this, arguments, c"_aexit", c"_exit_cut_short") }
}

/// Calls `method` on `this`, and then calls `cut_short` if `method` raised.
///
/// # Safety
/// The calling thread must hold the GIL, and both pointers must point to valid objects.
unsafe fn try_method(
    this: *mut PyObject,
    arguments: *mut PyObject,
    method: &CStr,
    cut_short: &CStr,
) -> *mut PyObject {
    let two_objects = c"OO".as_ptr();
    // SAFETY: each new reference is returned, passed to `PyErr_Restore` or released, exactly once.
    // `Py_DecRef` accepts null.
    unsafe {
        let progress = ffi::PyList_New(0);
        if progress.is_null() {
            return progress;
        }

        let result =
            ffi::PyObject_CallMethod(this, method.as_ptr(), two_objects, progress, arguments);
        if result.is_null() {
            let (mut class, mut value, mut traceback) =
                (ptr::null_mut(), ptr::null_mut(), ptr::null_mut());
            ffi::PyErr_Fetch(&raw mut class, &raw mut value, &raw mut traceback);

            let none = ffi::PyObject_CallMethod(
                this,
                cut_short.as_ptr(),
                two_objects,
                progress,
                arguments,
            );
            if none.is_null() {
                // The second exception replaces the first, since it may be a Ctrl-C that follows a
                // mere `Timeout`.
                ffi::Py_DecRef(class);
                ffi::Py_DecRef(value);
                ffi::Py_DecRef(traceback);
            } else {
                ffi::Py_DecRef(none);
                ffi::PyErr_Restore(class, value, traceback);
            }
        }
        ffi::Py_DecRef(progress);
        result
    }
}
