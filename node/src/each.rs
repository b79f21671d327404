//! [`Each`]: a list of items that several workers share. `ts/each.ts` calls the program's work.

use std::rc::Rc;

use futures::lock::Mutex;
use napi::bindgen_prelude::Either;
use napi_derive::napi;

use crate::call::Call;
use crate::once::{Attempt, AttemptOptions};
use crate::store::Store;
use crate::{errors, options};

/// The prefix of a batch, with its options.
#[napi]
pub struct Each {
    each: leaselock::each::Each,
}

#[napi]
impl Each {
    /// `options` is the JSON text of `EachOptions`.
    #[napi(constructor, catch_unwind)]
    pub fn new(store: &Store, prefix: String, options: String) -> napi::Result<Self> {
        let given: AttemptOptions = options::parse(&options)?;
        let each = store.inner.each(prefix);
        let mut each = each.options(options::lease_options(&options)?).trust_key(given.trust_key);
        if let Some(ms) = given.retention_ms {
            each = each.retention(options::duration(ms));
        }
        if let Some(limit) = given.max_attempts {
            each = each.max_attempts(limit);
        }
        if let Some(ms) = given.retry_after_ms {
            each = each.retry_after(options::duration(ms));
        }
        if let Some(ms) = given.record_timeout_ms {
            each = each.record_timeout(options::duration(ms));
        }
        Ok(Self { each })
    }

    /// Makes a worker for these items. It sends no request.
    #[napi(catch_unwind)]
    pub fn start(&self, items: Vec<String>) -> napi::Result<Batch> {
        let batch = self.each.start(items).map_err(errors::from_library)?;
        Ok(Batch { batch: Rc::new(Mutex::new(batch)) })
    }
}

/// An item that the caller is to run.
#[napi(object, object_from_js = false)]
pub struct Claim {
    pub item: String,
    pub attempt: Attempt,
}

/// One worker's way through a list. It holds no lock between two calls.
#[napi]
pub struct Batch {
    batch: Rc<Mutex<leaselock::each::Batch>>,
}

#[napi]
impl Batch {
    /// Results in a `Claim`, or at the end in the JSON text of the report.
    #[napi(catch_unwind)]
    pub fn claim(&self) -> Call {
        let batch = Rc::clone(&self.batch);
        Call::new(async move {
            let mut batch = batch.lock().await;
            Ok(match batch.next().await.map_err(errors::from_library)? {
                Some(next) => Either::A(Claim { item: next.item, attempt: Attempt::new(next.run) }),
                None => Either::B(errors::to_json(&batch.report())?),
            })
        })
    }
}
