//! Fetches a store's credentials from the JavaScript function in the `credentials` option.
//!
//! The library caches credentials until they expire. That matters here, because the function can't
//! run while the event loop is blocked, and renewals must not wait for it.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::UNIX_EPOCH;

use futures::channel::oneshot;
use futures::future::{BoxFuture, FutureExt};
use leaselock::credentials::{CallbackError, Credentials, RefreshReason};
use napi::Status;
use napi::threadsafe_function::{ThreadsafeFunction, ThreadsafeFunctionCallMode};
use napi_derive::napi;
use serde::Deserialize;

use crate::options;

type Answer = Result<Credentials, CallbackError>;

type Callback = dyn Fn(RefreshReason) -> BoxFuture<'static, Answer> + Send + Sync;

/// The JavaScript function that answers a request asynchronously. The reference is weak, so it
/// doesn't keep the process alive.
pub(crate) type Provider =
    ThreadsafeFunction<CredentialsRequest, (), CredentialsRequest, Status, false, true>;

thread_local! {
    /// Live callbacks, keyed by the id that `ts/credentials.ts` assigns to each user function.
    static CALLBACKS: RefCell<BTreeMap<String, Weak<Callback>>> =
        const { RefCell::new(BTreeMap::new()) };
}

/// Returns the library callback for the JavaScript function with this `id`.
///
/// The same function always maps to the same callback. That's how the library knows that two stores
/// can share credentials and connections.
pub(crate) fn callback_of(id: String, provider: Provider) -> Arc<Callback> {
    CALLBACKS.with_borrow_mut(|callbacks| {
        callbacks.retain(|_, callback| callback.strong_count() > 0);
        if let Some(callback) = callbacks.get(&id).and_then(Weak::upgrade) {
            return callback;
        }

        let callback: Arc<Callback> = Arc::new(move |_| ask(&provider));
        callbacks.insert(id, Arc::downgrade(&callback));
        callback
    })
}

fn ask(provider: &Provider) -> BoxFuture<'static, Answer> {
    let (reply_to, reply) = oneshot::channel();
    // If the call fails, it drops the request, which closes the channel and wakes the receiver.
    let request = CredentialsRequest { reply_to: Some(reply_to) };
    provider.call(request, ThreadsafeFunctionCallMode::NonBlocking);

    let unanswered = |_| Err("the `credentials` function can no longer be called".into());
    reply.map(move |answer| answer.unwrap_or_else(unanswered)).boxed()
}

/// A request from the library for fresh credentials. Only the first answer is used.
#[napi]
pub struct CredentialsRequest {
    reply_to: Option<oneshot::Sender<Answer>>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct AwsKeys {
    access_key_id: String,
    secret_access_key: String,
    session_token: Option<String>,
    /// Milliseconds since the Unix epoch.
    expires_at: Option<f64>,
}

#[napi]
impl CredentialsRequest {
    /// Answers the request with `AwsKeys`, encoded as JSON.
    #[napi(catch_unwind)]
    pub fn resolve(&mut self, json: String) -> napi::Result<()> {
        let keys: AwsKeys = options::parse(&json)?;
        let mut credentials =
            Credentials::aws_keys(keys.access_key_id, keys.secret_access_key, keys.session_token);
        // An expiry too far away for the system to represent is treated as no expiry.
        if let Some(end) =
            keys.expires_at.and_then(|ms| UNIX_EPOCH.checked_add(options::duration(ms)))
        {
            credentials = credentials.expires_at(end);
        }
        self.answer(Ok(credentials));
        Ok(())
    }

    /// Fails the request. `message` explains why there are no credentials.
    #[napi(catch_unwind)]
    pub fn reject(&mut self, message: String) {
        self.answer(Err(message.into()));
    }
}

impl CredentialsRequest {
    fn answer(&mut self, answer: Answer) {
        if let Some(reply_to) = self.reply_to.take() {
            // The library may have stopped waiting.
            let _ = reply_to.send(answer);
        }
    }
}
