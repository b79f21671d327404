//! Options of locks and stores.

use std::sync::Arc;

use futures::future::{BoxFuture, FutureExt};
use leaselock::HolderInfo;
use pyo3::exceptions::PyTypeError;
use pyo3::prelude::*;
use pyo3::types::{PyDict, PyType};

use crate::convert::{self, Json, Seconds};
use crate::limit::Timeout;
use crate::pickle::{self, Recipe};
use crate::{callbacks, gil};

/// The keyword arguments of a call.
pub(crate) type Keywords<'py> = Bound<'py, PyDict>;

/// Defines [`Options`].
macro_rules! options {
    ($($type:ty: $($name:ident)+;)+) => {
        /// Keyword arguments of the methods that make or break a lock. The library has the defaults.
        #[derive(Clone, Debug, Default)]
        pub(crate) struct Options {
            $($(pub(crate) $name: Option<$type>,)+)+
            /// `None` waits without a limit.
            pub(crate) timeout: Option<Seconds>,
            /// The keyword arguments as they were given, for pickles.
            given: Option<Arc<Py<PyDict>>>,
        }

        impl Options {
            fn set(&mut self, name: &str, value: &Bound<'_, PyAny>) -> PyResult<()> {
                match name {
                    $($(stringify!($name) => self.$name = value.extract()?,)+)+
                    "timeout" => {
                        self.timeout = value.extract::<Option<Timeout>>()?.and_then(|timeout| timeout.0);
                    }
                    // These stay Python objects, in `given`.
                    "fingerprint" => {}
                    "dead_if" | "encode" | "decode" if value.is_callable() || value.is_none() => {}
                    "dead_if" | "encode" | "decode" => return Err(PyTypeError::new_err("expected a function")),
                    _ => return Err(PyTypeError::new_err(format!("unknown option {name:?}"))),
                }
                Ok(())
            }
        }
    };
}

options! {
    Seconds: ttl renew_every max_hold min_hold heartbeat_every retention;
    String: owner note identity reason by;
    u32: permits;
    u64: expect;
    Json: payload;
    Polling: polling;
    bool: fair auto_renew store_clock local_handoff queue_after_lost_race force now;
}

impl Options {
    /// Reads the keyword arguments of a method that accepts the names in `accepted`. None means the default.
    ///
    /// # Errors
    /// The method does not accept a name, or a value has the wrong type.
    pub(crate) fn parse(given: Option<&Keywords<'_>>, accepted: &str) -> PyResult<Self> {
        let copy = given.map(|given| given.copy()).transpose()?;
        let given_copy = copy.map(|copy| Arc::new(copy.unbind()));
        let mut options = Self { given: given_copy, ..Self::default() };
        for (name, value) in given.into_iter().flatten() {
            let name: String = name.extract()?;
            if !accepted.split(' ').any(|accepted| accepted == name) {
                let known = accepted.replace(' ', ", ");
                let message = format!("unknown option {name:?}: expected one of {known}");
                return Err(PyTypeError::new_err(message));
            }
            options.set(&name, &value).inspect_err(|error| {
                // Python has notes since 3.11.
                let note = format!("while processing {name:?}");
                drop(error.value(value.py()).call_method1("add_note", (note,)));
            })?;
        }
        Ok(options)
    }

    /// The keyword arguments that [`parse`](Self::parse) has read.
    pub(crate) fn given<'py>(&self, py: Python<'py>) -> PyResult<Bound<'py, PyDict>> {
        self.given.as_ref().map_or_else(|| Ok(PyDict::new(py)), |given| given.bind(py).copy())
    }

    /// A keyword argument that stays a Python object, unless it is absent or None.
    pub(crate) fn object<'py>(
        &self,
        py: Python<'py>,
        name: &str,
    ) -> PyResult<Option<Bound<'py, PyAny>>> {
        Ok(self.given(py)?.get_item(name)?.filter(|given| !given.is_none()))
    }

    /// The function `dead_if`, for the library. Each question has a thread of its own.
    pub(crate) fn dead_if(
        &self,
        py: Python<'_>,
    ) -> PyResult<Option<impl Fn(HolderInfo) -> BoxFuture<'static, bool> + use<>>> {
        let Some(function) = self.object(py, "dead_if")? else { return Ok(None) };
        let ask = py.import("leaselock._asyncio")?.call_method1("blocking_check", (function,))?;
        let ask = Arc::new(ask.unbind());
        Ok(Some(move |holder: HolderInfo| {
            let ask = Arc::clone(&ask);
            let answer = callbacks::on_own_thread(async move {
                gil::attach(|py| {
                    let answer = convert::value(py, holder).and_then(|it| ask.call1(py, (it,)));
                    answer.map_err(|error| error.write_unraisable(py, None)).ok()?.extract(py).ok()
                })?
            });
            answer.map(|answer| answer.flatten() == Some(true)).boxed()
        }))
    }
}

/// Sets the named options on a builder, if they were given: first those whose type wraps one of the library.
macro_rules! with {
    ($builder:expr, $options:expr; $($wrapped:ident)*; $($plain:ident)* $(; dead_if($py:expr))?) => {{
        let mut builder = $builder;
        $(if let Some(wrapped) = $options.$wrapped.clone() {
            builder = builder.$wrapped(wrapped.0);
        })*
        $(if let Some(plain) = $options.$plain.clone() {
            builder = builder.$plain(plain);
        })*
        $(if let Some(is_dead) = $options.dead_if($py)? {
            builder = builder.dead_if(is_dead);
        })?
        builder
    }};
}

pub(crate) use with;

/// How often a waiter polls a lock. A poll is one conditional read. Pauses
/// grow from `shortest` to `longest` seconds. `reads_in_first_minute`
/// limits the reads in the first minute of a wait; None removes the limit.
#[pyclass(frozen, from_py_object, weakref, module = "leaselock")]
#[derive(Clone, Copy, Debug)]
pub(crate) struct Polling(pub(crate) leaselock::PollPolicy);

#[pymethods]
impl Polling {
    #[new]
    #[pyo3(
        signature = (*, shortest = None, longest = None, reads_in_first_minute = Some(30)),
        text_signature = "(*, shortest=None, longest=None, reads_in_first_minute=30)",
    )]
    fn new(
        shortest: Option<Seconds>,
        longest: Option<Seconds>,
        reads_in_first_minute: Option<u32>,
    ) -> Self {
        let polling = leaselock::PollPolicy::new().reads_in_first_minute(reads_in_first_minute);
        let polling = shortest.map_or(polling, |pause| polling.shortest(pause.0));
        Self(longest.map_or(polling, |pause| polling.longest(pause.0)))
    }

    /// For locks that are held for milliseconds. A waiter notices a release
    /// within about 3 ms, at the cost of about 200 reads a second.
    #[classmethod]
    fn fast(_class: &Bound<'_, PyType>) -> Self {
        Self(leaselock::PollPolicy::fast())
    }

    fn __reduce__<'py>(&self, py: Python<'py>) -> PyResult<Recipe<'py>> {
        let (shortest, longest, reads) = self.0.bounds();
        let options = PyDict::new(py);
        options.set_item("shortest", shortest.as_secs_f64())?;
        options.set_item("longest", longest.as_secs_f64())?;
        options.set_item("reads_in_first_minute", reads)?;
        pickle::recipe(py.get_type::<Self>().into_any(), (), Some(&options))
    }

    fn __repr__(&self) -> String {
        format!("leaselock.{:?}", self.0).replace("PollPolicy", "Polling")
    }
}
