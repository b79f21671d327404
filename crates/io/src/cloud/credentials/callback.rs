//! Adapts the application's credential callback into a source for any of the clouds.

use std::sync::Arc;

use async_trait::async_trait;
use proto::types::error::with_causes;

use crate::cloud::credentials::{Expiry, Fetched, Source};
use crate::config::credentials::{Callback, RefreshReason, Secret};

#[async_trait]
impl<C: FromSecret + Send + Sync + 'static> Source<C> for Callback {
    async fn fetch(&self, refresh_reason: RefreshReason) -> Result<Fetched<C>, String> {
        let given = self.call(refresh_reason).await.map_err(|error| with_causes(&*error))?;
        let expiry = given.expires_at.map_or(Expiry::Unknown, |end| Expiry::At(end.into()));
        Ok(Fetched { credentials: Arc::new(C::from_secret(given.secret)?), expiry })
    }
}

/// Converts the callback's secret into `object_store`'s credential type for one cloud.
trait FromSecret: Sized {
    /// On failure, returns why this cloud can't use `secret`, without quoting the secret.
    fn from_secret(secret: Secret) -> Result<Self, String>;
}

#[cfg(feature = "aws-base")]
impl FromSecret for object_store::aws::AwsCredential {
    fn from_secret(secret: Secret) -> Result<Self, String> {
        let Secret::AwsKeys { key_id, secret_key, session_token } = secret else {
            return Err(for_another_cloud("an access key ID and a secret key"));
        };
        // Treat an empty token as absent, so that we don't send an empty header.
        let token = session_token.filter(|token| !token.is_empty()).map(for_header).transpose()?;
        Ok(Self { key_id: for_header(key_id)?, secret_key, token })
    }
}

#[cfg(feature = "azure-base")]
impl FromSecret for object_store::azure::AzureCredential {
    fn from_secret(secret: Secret) -> Result<Self, String> {
        use object_store::azure::{AzureAccessKey, split_sas};

        match secret {
            Secret::BearerToken(token) => for_header(token).map(Self::BearerToken),
            Secret::AzureAccountKey(key) => AzureAccessKey::try_new(&key)
                .map(Self::AccessKey)
                .map_err(|_| "the account key is not in Base64".to_owned()),
            Secret::AzureSignature(query) => split_sas(&query).map(Self::SASToken).map_err(|_| {
                "the shared access signature is not a query string with sv and sig".to_owned()
            }),
            Secret::AwsKeys { .. } => Err(for_another_cloud(
                "a bearer token, an account key or a shared access signature",
            )),
        }
    }
}

#[cfg(feature = "gcp-base")]
impl FromSecret for object_store::gcp::GcpCredential {
    fn from_secret(secret: Secret) -> Result<Self, String> {
        let Secret::BearerToken(token) = secret else {
            return Err(for_another_cloud("a bearer token"));
        };
        Ok(Self { bearer: for_header(token)? })
    }
}

fn for_another_cloud(needed: &str) -> String {
    format!(
        "the credential provider returned no credentials for this kind of store, which needs \
         {needed}"
    )
}

/// Rejects text that can't be sent in a header, such as a token read from a file with its trailing
/// newline.
fn for_header(text: String) -> Result<String, String> {
    if text.chars().all(|letter| letter.is_ascii_graphic()) {
        Ok(text)
    } else {
        Err("the access key ID or the token has whitespace or an unusual character".to_owned())
    }
}
