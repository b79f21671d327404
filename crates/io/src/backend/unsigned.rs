//! Requests to a bucket's server that aren't for an object, and need no credentials.

use std::error::Error;
use std::fmt;

use async_trait::async_trait;
use http::{Extensions, HeaderMap, Uri};

type Headers = Result<HeaderMap, Box<dyn Error + Send + Sync>>;

/// Sends unsigned requests through a store's own HTTP client, with its proxy and certificates.
#[async_trait]
pub trait UnsignedClient: fmt::Debug + Send + Sync {
    /// Sends a `GET`, and returns the response's headers, whatever its status. `extensions` are
    /// passed to our HTTP connector with the request.
    async fn headers_of(&self, uri: Uri, extensions: Extensions) -> Headers;
}

#[cfg(feature = "aws-base")]
#[async_trait]
impl UnsignedClient for object_store::client::HttpClient {
    async fn headers_of(&self, uri: Uri, extensions: Extensions) -> Headers {
        let body = object_store::client::HttpRequestBody::empty();
        let mut request = http::Request::get(uri).body(body)?;
        *request.extensions_mut() = extensions;
        Ok(self.execute(request).await?.into_parts().0.headers)
    }
}
