//! Parses keyword arguments such as `ttl=30` into the library's options.
//!
//! Every primitive takes the same `**options`, and the library refuses those that do not apply to
//! it. An option that is absent or `None` keeps its default, so the defaults and the valid ranges
//! exist only in the library.

use std::env;
use std::ffi::OsString;
use std::path::Path;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use leaselock::inspect::{HolderInfo, Owner};
use leaselock::{LockOptions, Payload, PollPolicy};
use pyo3::exceptions::PyTypeError;
use pyo3::prelude::*;
use pyo3::types::{PyBool, PyDict};

use crate::convert::errors;
use crate::convert::polling::Polling;
use crate::convert::timeout::Timeout;
use crate::convert::values::{self, Json, Seconds};
use crate::interpreter::imports::import;
use crate::interpreter::{callbacks, gil, threads};

/// The keyword arguments of a call.
pub(crate) type Keywords<'py> = Bound<'py, PyDict>;

/// The names of the library's options, which the docstring of `Store.lock` explains.
const LOCK_OPTIONS: &[&str] = &[
    "ttl",
    "renew_every",
    "auto_renew",
    "max_hold",
    "owner",
    "note",
    "payload",
    "fair",
    "store_clock",
    "local_handoff",
    "polling",
    "dead_if",
];

/// Parsed keyword arguments, which never change afterwards.
#[derive(Clone, Debug, Default)]
pub(crate) struct Options {
    /// It lacks `dead_if`, which [`for_library`](Self::for_library) adds.
    pub(crate) lock: LockOptions,

    // What the library takes in other ways. Without a timeout, an acquisition waits forever.
    pub(crate) timeout: Option<Duration>,
    pub(crate) permits: Option<u32>,
    pub(crate) retention: Option<Duration>,
    pub(crate) max_attempts: Option<u32>,
    pub(crate) max_failures: Option<u32>,
    pub(crate) retry_after: Option<Duration>,
    pub(crate) record_timeout: Option<Duration>,
    pub(crate) keeps_output: bool,

    /// The arguments as they were given, for pickles and for the options that stay Python objects.
    /// The `Arc` lets us clone them without the GIL.
    keywords: Option<Arc<Py<PyDict>>>,
}

impl Options {
    /// Parses the keyword arguments of a method that accepts the library's options, and the names
    /// in `further`.
    ///
    /// # Errors
    /// The method does not accept a name, or a value has the wrong type.
    pub(crate) fn parse(keywords: Option<&Keywords<'_>>, further: &[&str]) -> PyResult<Self> {
        let Some(keywords) = keywords else { return Ok(Self::default()) };
        let copy = Arc::new(keywords.copy()?.unbind());
        let mut options = Self { keywords: Some(copy), ..Self::default() };

        for (name, value) in keywords {
            let name: String = name.extract()?;
            // Python does not check the names in `**options`, so a misspelt one would be ignored.
            if !LOCK_OPTIONS.contains(&name.as_str()) && !further.contains(&name.as_str()) {
                let accepted = [LOCK_OPTIONS, further].concat().join(", ");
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
        if value.is_none() {
            return Ok(());
        }
        let duration = || -> PyResult<Duration> { Ok(value.extract::<Seconds>()?.into()) };
        let lock = &mut self.lock;

        match name {
            "ttl" => lock.ttl = Some(duration()?),
            "renew_every" => lock.renew_every = Some(duration()?),
            "auto_renew" => lock.auto_renew = value.extract()?,
            "max_hold" => lock.max_hold = Some(duration()?),
            "owner" => lock.owner = value.extract()?,
            "note" => lock.note = value.extract()?,
            "payload" => lock.payload = Some(Payload::from(value.extract::<Json>()?)),
            "fair" => lock.fair = value.extract()?,
            "store_clock" => lock.store_clock = value.extract()?,
            "local_handoff" => lock.local_handoff = value.extract()?,
            "polling" => lock.polling = PollPolicy::from(value.extract::<Polling>()?),

            "timeout" => self.timeout = value.extract::<Timeout>()?.duration(),
            "permits" => self.permits = value.extract()?,
            "retention" => self.retention = Some(duration()?),
            "max_attempts" => self.max_attempts = Some(limit(name, value)?),
            "max_failures" => self.max_failures = Some(limit(name, value)?),
            "retry_after" => self.retry_after = Some(duration()?),
            "keep_output" => self.keeps_output = value.extract()?,
            "record_timeout" => self.record_timeout = Some(duration()?),

            // The others stay Python objects in `keywords`. They are used much later, so we check
            // their types now, while the program can still be told.
            "fingerprint" => {}
            "trust_key" => {
                value.extract::<bool>()?;
            }
            "dead_if" | "encode" | "decode" => {
                if !value.is_callable() {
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

    /// The options for one acquisition.
    ///
    /// Call this on the thread that acquires, because a `dead_if` that is a coroutine function will
    /// run in the event loop that is running now.
    pub(crate) fn for_library(&self, py: Python<'_>) -> PyResult<LockOptions> {
        let mut options = self.lock.clone();
        if options.owner.is_none() {
            options.owner = Some(default_owner(py)?.to_owned());
        }
        let Some(function) = self.python_object(py, "dead_if")? else { return Ok(options) };

        let check = callbacks::blocking_check(py)?.call1((function,))?;
        let check = Arc::new(check.unbind());
        Ok(options.dead_if(move |holder| is_dead(Arc::clone(&check), holder)))
    }
}

/// Converts the option `name`, which is a number of attempts.
fn limit(name: &str, value: &Bound<'_, PyAny>) -> PyResult<u32> {
    // A bool is a number to Python, so `max_attempts=True` would silently mean one.
    if value.is_instance_of::<PyBool>() {
        return Err(PyTypeError::new_err(format!("{name} is a number, not a bool")));
    }
    let limit: i64 = value.extract()?;
    u32::try_from(limit).ok().filter(|limit| *limit > 0).ok_or_else(|| {
        let message = format!("{name} must be 1 to {}, or None, not {limit}", u32::MAX);
        errors::named("InvalidOptions", &message)
    })
}

/// The user and the program, such as `ana:report.py`, by which an operator knows a holder that has
/// not named itself. The arguments stay out of the store, because they may contain secrets.
fn default_owner(py: Python<'_>) -> PyResult<&'static str> {
    static OWNER: OnceLock<String> = OnceLock::new();
    if let Some(owner) = OWNER.get() {
        return Ok(owner);
    }

    // An embedded interpreter may have no `argv`, and a program may have put anything there.
    let argv = import(py, "sys")?.getattr_opt("argv")?;
    let argv = argv.and_then(|argv| argv.extract::<Vec<OsString>>().ok()).unwrap_or_default();
    let mut path = argv.first().map_or(Path::new(""), Path::new);
    // `python -m package` runs this file of the package's folder.
    if path.ends_with("__main__.py") {
        path = path.parent().unwrap_or(path);
    }
    // Without a file, it is empty or an option such as `-c`.
    let program = path.file_name().map(|name| name.to_string_lossy());
    let program = program.filter(|name| !name.starts_with('-')).unwrap_or("python".into());

    let mut names = ["USER", "LOGNAME", "USERNAME"].iter().filter_map(|it| env::var(it).ok());
    let mut owner = match names.find(|name| !name.is_empty()) {
        Some(user) => format!("{user}:{program}"),
        None => program.into_owned(),
    };
    while owner.len() > Owner::MAX_LABEL {
        owner.pop();
    }
    Ok(OWNER.get_or_init(|| owner))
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
