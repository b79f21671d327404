//! Reads a response's body into memory, up to a limit.

use bytes::Bytes;
use http_body_util::{BodyExt, Limited};
use object_store::client::{HttpError, HttpErrorKind, HttpResponseBody};
use proto::types::error::chain;

/// The size limit of a body, in bytes. Credentials and errors take a few KiB.
const MAX_SIZE: usize = 1 << 20;

/// Reads the body of a credential service's response, or of a store's error.
///
/// # Errors
/// Fails if the connection does, or if the body [is too large](is_too_large).
pub(in crate::cloud) async fn read(body: HttpResponseBody) -> Result<Bytes, HttpError> {
    match Limited::new(body, MAX_SIZE).collect().await {
        Ok(body) => Ok(body.to_bytes()),
        Err(error) => Err(match error.downcast::<HttpError>() {
            Ok(error) => *error,
            Err(_) => HttpError::new(HttpErrorKind::Decode, TooLarge),
        }),
    }
}

/// Whether [`read`] stopped at its limit.
pub(in crate::cloud) fn is_too_large(error: &HttpError) -> bool {
    chain(error).any(|cause| cause.is::<TooLarge>())
}

#[derive(Debug, thiserror::Error)]
#[error("the response is larger than {} MiB: check the service's address", MAX_SIZE >> 20)]
struct TooLarge;
