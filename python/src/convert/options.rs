//! Parses keyword arguments such as `ttl=30`, and passes them to the library's builders.
//!
//! Many methods take overlapping sets of options. They all declare `**options` and share one
//! parser, to which each passes the names that it accepts. An option that is absent or `None` is
//! never set on a builder, so the defaults and the valid ranges exist only in the library.

use std::sync::Arc;
use std::time::Duration;

use futures::future::{BoxFuture, FutureExt};
use leaselock::inspect::HolderInfo;
use leaselock::{Payload, PollPolicy};
use pyo3::exceptions::PyTypeError;
use pyo3::prelude::*;
use pyo3::types::PyDict;

use crate::convert::polling::Polling;
use crate::convert::timeout::Timeout;
use crate::convert::values::{self, Json, Seconds};
use crate::interpreter::{gil, threads};

/// The keyword arguments of a call.
pub(crate) type Keywords<'py> = Bound<'py, PyDict>;

/// Parsed keyword arguments, which never change afterwards.
///
/// Each field has the name of its keyword, which is usually also that of the builder's method. The
/// docstrings of `Store.lock`, `Store.once` and `Lock.break_lease` say what they mean.
#[derive(Clone, Debug, Default)]
pub(crate) struct Options {
    // The lease.
    pub(crate) ttl: Option<Duration>,
    pub(crate) renew_every: Option<Duration>,
    pub(crate) auto_renew: Option<bool>,
    pub(crate) max_hold: Option<Duration>,
    pub(crate) min_hold: Option<Duration>,
    pub(crate) heartbeat_every: Option<Duration>,

    // What the record says about the holder.
    pub(crate) owner: Option<String>,
    pub(crate) note: Option<String>,
    pub(crate) identity: Option<String>,
    pub(crate) payload: Option<Payload>,

    // The acquisition. Without a timeout, it waits forever.
    pub(crate) timeout: Option<Duration>,
    pub(crate) permits: Option<u32>,
    pub(crate) polling: Option<PollPolicy>,
    pub(crate) fair: Option<bool>,
    pub(crate) store_clock: Option<bool>,
    pub(crate) local_handoff: Option<bool>,

    // Work that runs once.
    pub(crate) retention: Option<Duration>,
    pub(crate) trust_key: Option<bool>,
    pub(crate) record_timeout: Option<Duration>,

    // `break_lease` and `forget`.
    pub(crate) expect: Option<u64>,
    pub(crate) force: Option<bool>,
    pub(crate) now: Option<bool>,
    pub(crate) reason: Option<String>,
    pub(crate) by: Option<String>,

    /// The arguments as they were given, for pickles and for the options that stay Python objects.
    /// The `Arc` lets us clone them without the GIL.
    keywords: Option<Arc<Py<PyDict>>>,
}

impl Options {
    /// Parses the keyword arguments of a method that accepts the names in `accepted`.
    ///
    /// # Errors
    /// The method does not accept a name, or a value has the wrong type.
    pub(crate) fn parse(keywords: Option<&Keywords<'_>>, accepted: &[&str]) -> PyResult<Self> {
        let Some(keywords) = keywords else { return Ok(Self::default()) };
        let copy = Arc::new(keywords.copy()?.unbind());
        let mut options = Self { keywords: Some(copy), ..Self::default() };

        for (name, value) in keywords {
            let name: String = name.extract()?;
            // Python does not check the names in `**options`. A misspelt option, or one that this
            // kind of lock does not have, would be ignored silently.
            if !accepted.contains(&name.as_str()) {
                let accepted = accepted.join(", ");
                let message = format!("unknown option {name:?}: expected one of {accepted}");
                return Err(PyTypeError::new_err(message));
            }

            if let Err(error) = options.set(&name, &value) {
                // Before Python 3.11 there is no `add_note`, and the error goes without the note.
                let note = format!("while processing {name:?}");
                let _ = error.value(value.py()).call_method1("add_note", (note,));
                return Err(error);
            }
        }
        Ok(options)
    }

    fn set(&mut self, name: &str, value: &Bound<'_, PyAny>) -> PyResult<()> {
        let duration = || -> PyResult<Option<Duration>> {
            Ok(value.extract::<Option<Seconds>>()?.map(Duration::from))
        };
        match name {
            "ttl" => self.ttl = duration()?,
            "renew_every" => self.renew_every = duration()?,
            "auto_renew" => self.auto_renew = value.extract()?,
            "max_hold" => self.max_hold = duration()?,
            "min_hold" => self.min_hold = duration()?,
            "heartbeat_every" => self.heartbeat_every = duration()?,

            "owner" => self.owner = value.extract()?,
            "note" => self.note = value.extract()?,
            "identity" => self.identity = value.extract()?,
            "payload" => self.payload = value.extract::<Option<Json>>()?.map(Payload::from),

            "timeout" => {
                self.timeout = value.extract::<Option<Timeout>>()?.and_then(Timeout::duration);
            }
            "permits" => self.permits = value.extract()?,
            "polling" => self.polling = value.extract::<Option<Polling>>()?.map(PollPolicy::from),
            "fair" => self.fair = value.extract()?,
            "store_clock" => self.store_clock = value.extract()?,
            "local_handoff" => self.local_handoff = value.extract()?,

            "retention" => self.retention = duration()?,
            "trust_key" => self.trust_key = value.extract()?,
            "record_timeout" => self.record_timeout = duration()?,

            "expect" => self.expect = value.extract()?,
            "force" => self.force = value.extract()?,
            "now" => self.now = value.extract()?,
            "reason" => self.reason = value.extract()?,
            "by" => self.by = value.extract()?,

            // The others stay Python objects in `keywords`. The functions are called much later,
            // so we check now that they are functions, while the program can still be told.
            "fingerprint" => {}
            "dead_if" | "encode" | "decode" => {
                if !value.is_callable() && !value.is_none() {
                    return Err(PyTypeError::new_err("expected a function"));
                }
            }
            _ => return Err(PyTypeError::new_err(format!("unknown option {name:?}"))),
        }
        Ok(())
    }

    /// A copy of the keyword arguments as they were given.
    pub(crate) fn keywords<'py>(&self, py: Python<'py>) -> PyResult<Keywords<'py>> {
        match &self.keywords {
            Some(keywords) => keywords.bind(py).copy(),
            None => Ok(PyDict::new(py)),
        }
    }

    /// An option that stays a Python object, unless it is absent or `None`.
    pub(crate) fn python_object<'py>(
        &self,
        py: Python<'py>,
        name: &str,
    ) -> PyResult<Option<Bound<'py, PyAny>>> {
        Ok(self.keywords(py)?.get_item(name)?.filter(|value| !value.is_none()))
    }

    /// The option `dead_if` as a callback for the library, which asks it whether the holder of a
    /// busy lock has certainly died.
    ///
    /// Call this on the thread that acquires, because a coroutine function will run in the event
    /// loop that is running now.
    pub(crate) fn dead_if(
        &self,
        py: Python<'_>,
    ) -> PyResult<Option<impl Fn(HolderInfo) -> BoxFuture<'static, bool> + use<>>> {
        let Some(function) = self.python_object(py, "dead_if")? else { return Ok(None) };
        let asyncio_support = py.import("leaselock._asyncio")?;
        let check = asyncio_support.call_method1("blocking_check", (function,))?;
        let check = Arc::new(check.unbind());
        Ok(Some(move |holder| is_dead(Arc::clone(&check), holder).boxed()))
    }
}

/// Asks the program's function `check` about `holder`.
///
/// "Dead" ends the holder's lease at once, so a wrong "dead" gives the lock two holders. Only
/// `True` therefore counts. Any other value, an exception, or no answer at all means "alive".
async fn is_dead(check: Arc<Py<PyAny>>, holder: HolderInfo) -> bool {
    let ask = move |py: Python<'_>| {
        let answer = values::to_python(py, holder).and_then(|holder| check.call1(py, (holder,)));
        match answer {
            Ok(answer) => answer.extract::<bool>(py).unwrap_or(false),
            Err(error) => {
                error.write_unraisable(py, None);
                false
            }
        }
    };

    // The function needs the GIL and may hang. On a thread of its own, it delays neither renewals
    // nor the acquisition that asks.
    let answer = threads::on_own_thread(async move { gil::attach(ask) }).await;
    answer.flatten().unwrap_or(false)
}

/// Calls the builder's method for each listed option that was given, and returns the builder.
///
/// `apply_options!(lock, options, [ttl, owner], dead_if(py))` may call `lock.ttl(…)`,
/// `lock.owner(…)` and `lock.dead_if(…)`. The last argument is optional, and can return an error
/// from the calling function. This is a macro because the library's builders share no trait.
macro_rules! apply_options {
    ($builder:expr, $options:expr, [$($name:ident),+ $(,)?] $(, dead_if($py:expr))?) => {{
        let mut builder = $builder;
        $(if let Some(value) = $options.$name.clone() {
            builder = builder.$name(value);
        })+
        $(if let Some(is_dead) = $options.dead_if($py)? {
            builder = builder.dead_if(is_dead);
        })?
        builder
    }};
}

pub(crate) use apply_options;
