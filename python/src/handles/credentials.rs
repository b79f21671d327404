//! Fetches a store's credentials from a Python listener, whenever the library asks for them.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, Weak};
use std::time::{Duration, UNIX_EPOCH};

use futures::future::{BoxFuture, FutureExt};
use leaselock::credentials::{CallbackError, Credentials, RefreshReason};
use serde::Deserialize;

use crate::calls::events::Listener;
use crate::calls::queue::lock;

type Callback =
    dyn Fn(RefreshReason) -> BoxFuture<'static, Result<Credentials, CallbackError>> + Send + Sync;

/// Existing callbacks, keyed by the id of the program's function. Only threads that hold the GIL
/// lock this map, so it's never locked when Python forks.
static CALLBACKS: Mutex<BTreeMap<String, Weak<Callback>>> = Mutex::new(BTreeMap::new());

/// Returns the library callback for the Python function with this `id`.
///
/// The same function always gets the same callback, which is how the library knows that two stores
/// share credentials. A callback keeps its listener alive, and with it the function, so the id
/// can't be reused while the callback exists.
pub(super) fn callback_of(id: String, listener: Listener) -> Arc<Callback> {
    let mut callbacks = lock(&CALLBACKS);
    callbacks.retain(|_, callback| callback.strong_count() > 0);
    if let Some(callback) = callbacks.get(&id).and_then(Weak::upgrade) {
        return callback;
    }

    let callback: Arc<Callback> =
        Arc::new(move |_| listener.ask("null".to_owned()).map(|json| parse(&json?)).boxed());
    callbacks.insert(id, Arc::downgrade(&callback));
    callback
}

/// The secret in a reply from `leaselock/_credentials.py`. The reply also has the expiry, in
/// seconds since 1970.
#[derive(Deserialize)]
#[serde(rename_all = "snake_case")]
enum Secret {
    AwsKeys(String, String, Option<String>),
    SasToken(String),
    AccountKey(String),
    Token(String),
}

fn parse(json: &str) -> Result<Credentials, CallbackError> {
    let (secret, expires): (Secret, Option<f64>) = serde_json::from_str(json)?;
    let credentials = match secret {
        Secret::AwsKeys(id, key, token) => Credentials::aws_keys(id, key, token),
        Secret::SasToken(signature) => Credentials::azure_sas(signature),
        Secret::AccountKey(key) => Credentials::azure_account_key(key),
        Secret::Token(token) => Credentials::bearer_token(token),
    };

    // Treat an expiry that the system can't represent as "never".
    let since_1970 = expires.and_then(|seconds| Duration::try_from_secs_f64(seconds).ok());
    Ok(match since_1970.and_then(|time| UNIX_EPOCH.checked_add(time)) {
        Some(end) => credentials.expires_at(end),
        None => credentials,
    })
}
