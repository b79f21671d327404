//! Access to the user's own objects, including writes protected by a fencing token.
//!
//! Writes copy their data up front, because the caller may modify its buffer during the write.

use std::collections::BTreeMap;
use std::rc::Rc;

use bytes::Bytes;
use futures::TryFutureExt;
use futures::lock::Mutex;
use leaselock::{ErrorKind, fencing};
use napi::bindgen_prelude::{Buffer, Uint8ArraySlice};
use napi_derive::napi;
use serde::Deserialize;

use crate::call::Call;
use crate::guard::Guard;
use crate::store::Store;
use crate::{errors, options};

/// A handle for the user's objects in a store.
#[napi]
pub struct Objects {
    objects: fencing::Objects,
}

#[napi]
impl Objects {
    /// Creates the handle. Sends no requests.
    #[napi(constructor, catch_unwind)]
    pub fn new(store: &Store, allow_padding: bool) -> Self {
        Self { objects: store.inner.objects().allow_padding(allow_padding) }
    }

    /// Resolves to the object's content, or null if it doesn't exist.
    #[napi(catch_unwind)]
    pub fn read(&self, path: String) -> Call {
        let objects = self.objects.clone();
        Call::new(async move {
            let object = objects.read(path).await.map_err(errors::from_library)?;
            Ok(object.map(|object| to_buffer(object.bytes())))
        })
    }

    /// Creates a new object.
    #[napi(catch_unwind)]
    pub fn put_new(&self, path: String, data: Uint8ArraySlice<'_>) -> Call {
        let objects = self.objects.clone();
        let data = Bytes::copy_from_slice(&data);
        Call::new(async move { objects.put_new(path, data).await }.map_err(errors::from_library))
    }
}

#[derive(Deserialize)]
struct FenceOptions {
    name: Option<String>,
    #[serde(default)]
    headers: BTreeMap<String, String>,
    #[serde(default)]
    metadata: BTreeMap<String, String>,
}

/// Writes objects using one lock's fencing token.
#[napi]
pub struct Fence {
    fence: fencing::Fence,
}

#[napi]
impl Fence {
    /// Creates a fence for one of `guard`'s locks. `options` is `FenceOptions` as JSON.
    #[napi(constructor, catch_unwind)]
    pub fn new(guard: &Guard, objects: &Objects, options: String) -> napi::Result<Self> {
        let FenceOptions { name, headers, metadata } = options::parse(&options)?;
        let attributes = fencing::attributes(headers, metadata).map_err(errors::from_library)?;

        // Tokens from different locks aren't comparable, so never guess which lock the caller
        // means.
        let hold = guard.hold()?;
        let meant = match (hold.guards(), name) {
            (guards, Some(name)) => guards.iter().find(|guard| guard.name() == name),
            ([only], None) => Some(only),
            (_, None) => None,
        };
        let Some(meant) = meant else {
            let names: Vec<_> = hold.guards().iter().map(|guard| guard.name()).collect();
            let message = format!("the option name of fence() must be one of {names:?}");
            return Err(errors::new(ErrorKind::InvalidOptions, message));
        };
        Ok(Self { fence: meant.fence(&objects.objects).attributes(attributes) })
    }

    /// Returns the fencing token. Tokens stay below 2^53, so an `f64` holds them exactly.
    #[napi(catch_unwind)]
    pub fn token(&self) -> f64 {
        self.fence.token().get() as f64
    }

    /// Creates a new object.
    #[napi(catch_unwind)]
    pub fn put_new(&self, path: String, data: Uint8ArraySlice<'_>) -> Call {
        let fence = self.fence.clone();
        let data = Bytes::copy_from_slice(&data);
        Call::new(async move { fence.put_new(path, data).await }.map_err(errors::from_library))
    }

    /// Replaces an object, unless a later holder has written it.
    #[napi(catch_unwind)]
    pub fn put_fenced(&self, path: String, data: Uint8ArraySlice<'_>) -> Call {
        let fence = self.fence.clone();
        let data = Bytes::copy_from_slice(&data);
        Call::new(async move { fence.put_fenced(path, data).await }.map_err(errors::from_library))
    }

    /// Claims an object with our token, and resolves to a `ClaimedObject`.
    #[napi(catch_unwind)]
    pub fn claim(&self, path: String) -> Call {
        let fence = self.fence.clone();
        Call::new(async move {
            let claimed = fence.claim(path).await.map_err(errors::from_library)?;
            Ok(ClaimedObject {
                data: claimed.bytes().map(to_buffer),
                writer: Claimed { claimed: Rc::new(Mutex::new(claimed)) },
            })
        })
    }
}

/// The result of a claim: the object's current content, if any, and a handle for replacing it.
#[napi(object, object_from_js = false)]
pub struct ClaimedObject {
    pub data: Option<Buffer>,
    pub writer: Claimed,
}

/// An object that a holder has marked with its token.
#[napi]
pub struct Claimed {
    /// Locked during each write, because a write is conditional on the previous write's version.
    claimed: Rc<Mutex<fencing::Claimed>>,
}

#[napi]
impl Claimed {
    /// Replaces the content, unless a later holder has claimed the object.
    #[napi(catch_unwind)]
    pub fn put(&self, data: Uint8ArraySlice<'_>) -> Call {
        let claimed = Rc::clone(&self.claimed);
        let data = Bytes::copy_from_slice(&data);
        Call::new(async move { claimed.lock().await.put(data).await.map_err(errors::from_library) })
    }
}

fn to_buffer(bytes: &Bytes) -> Buffer {
    bytes.to_vec().into()
}
