//! Credentials that a Python function provides.

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use leaselock::clock::{BootTime, Clock, SystemClock};
use object_store::CredentialProvider;
use object_store::aws::AwsCredential;
use object_store::azure::{AzureAccessKey, AzureCredential};
use object_store::gcp::GcpCredential;
use pyo3::prelude::*;
use tokio::sync::Mutex;

use crate::{callbacks, gil};

/// What the function has returned: values by name, a shared access signature, and how many seconds to use
/// them.
type Fetched = (BTreeMap<String, String>, Vec<(String, String)>, f64);

/// The credentials of one kind of store. They stay in memory, so that requests do not wait for the GIL.
#[derive(Debug)]
pub(crate) struct PythonCredentials<C> {
    provider: Arc<Py<PyAny>>,
    convert: fn(&mut Fetched) -> Option<C>,
    /// The last ones, and when to fetch them again.
    last: Mutex<Option<(Arc<C>, BootTime)>>,
}

impl<C> PythonCredentials<C> {
    fn new(provider: &Arc<Py<PyAny>>, convert: fn(&mut Fetched) -> Option<C>) -> Arc<Self> {
        Arc::new(Self { provider: Arc::clone(provider), convert, last: Mutex::default() })
    }
}

/// Adds the function to a builder, for all kinds of stores.
pub(crate) fn provide(
    builder: leaselock::StoreBuilder,
    provider: &Arc<Py<PyAny>>,
) -> leaselock::StoreBuilder {
    builder
        .aws_credentials(PythonCredentials::new(provider, |(values, ..)| {
            let key_id = values.remove("access_key_id")?;
            let secret_key = values.remove("secret_access_key")?;
            Some(AwsCredential { key_id, secret_key, token: values.remove("token") })
        }))
        .azure_credentials(PythonCredentials::new(provider, |(values, signature, _)| {
            if !signature.is_empty() {
                return Some(AzureCredential::SASToken(std::mem::take(signature)));
            }
            let key =
                values.remove("account_key").and_then(|key| AzureAccessKey::try_new(&key).ok());
            let token = || values.remove("token").map(AzureCredential::BearerToken);
            key.map(AzureCredential::AccessKey).or_else(token)
        }))
        .gcp_credentials(PythonCredentials::new(provider, |(values, ..)| {
            Some(GcpCredential { bearer: values.remove("token")? })
        }))
}

#[async_trait]
impl<C: Debug + Send + Sync + 'static> CredentialProvider for PythonCredentials<C> {
    type Credential = C;

    async fn get_credential(&self) -> object_store::Result<Arc<C>> {
        let mut last = self.last.lock().await;
        if let Some((credentials, refetch_at)) = &*last
            && SystemClock.now().boot < *refetch_at
        {
            return Ok(Arc::clone(credentials));
        }
        let provider = Arc::clone(&self.provider);
        let fetched = callbacks::on_own_thread(async move {
            gil::attach(|py| {
                let module = py.import("leaselock._credentials")?;
                module.call_method1("fetch", (&*provider,))?.extract::<Fetched>()
            })
        });
        let fetched =
            fetched.await.flatten().ok_or_else(|| failure("the interpreter has ended"))?;
        let mut fetched = fetched.map_err(|error| failure(error.to_string()))?;
        let credentials = (self.convert)(&mut fetched).map(Arc::new);
        let credentials = credentials.ok_or_else(|| {
            failure("the credential provider returned none for this kind of store")
        })?;
        let use_for = Duration::try_from_secs_f64(fetched.2).unwrap_or_default();
        *last = Some((Arc::clone(&credentials), SystemClock.now().boot.plus(use_for)));
        Ok(credentials)
    }
}

fn failure(reason: impl Into<Box<dyn std::error::Error + Send + Sync>>) -> object_store::Error {
    object_store::Error::Generic { store: "credentials", source: reason.into() }
}
