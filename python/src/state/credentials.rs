//! Gets the credentials of a store from a Python function, the option `credential_provider`.
//!
//! The library decides when the function is called. `leaselock/_credentials.py` makes the call, and
//! brings the formats of boto3, polars and obstore into one.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError, Weak};
use std::time::{Duration, UNIX_EPOCH};

use futures::future::{BoxFuture, FutureExt};
use leaselock::credentials::{CallbackError, Credentials, Occasion};
use pyo3::exceptions::PyValueError;
use pyo3::prelude::*;

use crate::interpreter::imports::import;
use crate::interpreter::{callbacks, gil, threads};

type Callback =
    dyn Fn(Occasion) -> BoxFuture<'static, Result<Credentials, CallbackError>> + Send + Sync;

/// The callbacks that exist, by their functions. Only threads with the GIL lock the map, so it is
/// never locked when Python forks.
static CALLBACKS: Mutex<BTreeMap<FunctionId, Weak<Callback>>> = Mutex::new(BTreeMap::new());

/// The library's callback for `function`. The same function gets the same callback, which is how the
/// library knows that two stores have the same credentials.
pub(super) fn callback_of(py: Python<'_>, function: &Arc<Py<PyAny>>) -> PyResult<Arc<Callback>> {
    let id = FunctionId::of(function.bind(py))?;

    let mut callbacks = CALLBACKS.lock().unwrap_or_else(PoisonError::into_inner);
    callbacks.retain(|_, callback| callback.strong_count() > 0);
    if let Some(callback) = callbacks.get(&id).and_then(Weak::upgrade) {
        return Ok(callback);
    }

    let function = Arc::clone(function);
    let callback: Arc<Callback> =
        Arc::new(move |_| fetch_on_own_thread(Arc::clone(&function)).boxed());
    callbacks.insert(id, Arc::downgrade(&callback));
    Ok(callback)
}

/// Tells functions apart by their addresses. A callback keeps these objects alive, so no other
/// function can get its id while it exists.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct FunctionId {
    function: usize,
    /// The object of a bound method.
    object: Option<usize>,
}

impl FunctionId {
    fn of(function: &Bound<'_, PyAny>) -> PyResult<Self> {
        // Python makes a new method object each time that it evaluates `session.get_credentials`.
        let method_type = import(function.py(), "types")?.getattr("MethodType")?;
        if function.get_type().is(&method_type) {
            let object = function.getattr("__self__")?.as_ptr().addr();
            let function = function.getattr("__func__")?.as_ptr().addr();
            return Ok(Self { function, object: Some(object) });
        }
        Ok(Self { function: function.as_ptr().addr(), object: None })
    }
}

/// We are polled by the thread that renews the leases of all stores. It must wait neither for the
/// GIL nor for the function, which may send requests of its own.
async fn fetch_on_own_thread(function: Arc<Py<PyAny>>) -> Result<Credentials, CallbackError> {
    let fetching =
        async move { gil::attach(|py| fetch(py, &function).map_err(|it| it.to_string())) };
    match threads::on_own_thread(fetching).await.flatten() {
        Some(fetched) => Ok(fetched?),
        None => Err("the interpreter has ended".into()),
    }
}

fn fetch(py: Python<'_>, function: &Py<PyAny>) -> PyResult<Credentials> {
    let fetched = callbacks::fetch_credentials(py)?.call1((function,))?;
    let (mut values, expires): (BTreeMap<String, String>, Option<f64>) = fetched.extract()?;

    let token = values.remove("token");
    let credentials = if let Some(key_id) = values.remove("access_key_id")
        && let Some(secret_key) = values.remove("secret_access_key")
    {
        Credentials::aws_keys(key_id, secret_key, token)
    } else if let Some(signature) = values.remove("sas_token") {
        Credentials::azure_sas(signature)
    } else if let Some(key) = values.remove("account_key") {
        Credentials::azure_account_key(key)
    } else if let Some(token) = token {
        Credentials::bearer_token(token)
    } else {
        let message = "the credential provider returned neither keys nor a token";
        return Err(PyValueError::new_err(message));
    };

    let Some(seconds) = expires else { return Ok(credentials) };
    let since_1970 = Duration::try_from_secs_f64(seconds).ok();
    match since_1970.and_then(|time| UNIX_EPOCH.checked_add(time)) {
        Some(end) => Ok(credentials.expires_at(end)),
        None => Err(PyValueError::new_err(format!(
            "the credential provider returned the expiry {seconds}: expected seconds since 1970, \
             or None"
        ))),
    }
}
