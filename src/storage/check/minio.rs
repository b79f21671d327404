//! Asks a server whether it's a MinIO with several drives (hazard H40).
//!
//! Every release ignores a write's condition while too few drives have the object. No check can
//! provoke that, so we recognise the server instead: its health endpoint reports how many drives
//! must accept a write. `leaselock_check` decides what follows from the answer.
//!
//! We miss such a server if a proxy doesn't forward that endpoint, or replaces the `Server` header
//! of a release from September 2025 or later. A fork that has the fix, but still calls itself MinIO
//! there, needs `--no-check`.

use std::sync::Arc;
use std::time::Duration;

use http::{Extensions, HeaderMap, Uri};
use leaselock_check::{Failure, RequestResult};
use leaselock_io::runtime::clock;
use leaselock_io::transport::response::{ObservedResponse, SharedExchange};
use leaselock_io::transport::{Transport, providers};
use proto::types::error::{Error, ErrorKind};

pub(super) const HINT: &str = "keep your locks in another store, or on a MinIO with one drive \
     that is mounted with `dirsync`, because no release has the fix for minio/minio#21603: see \
     docs/operate/stores.md#minio-with-several-drives";

const HEALTH_PATH: &str = "/minio/health/cluster";
/// By default, MinIO waits 10 s for its nodes before it responds.
const TIMEOUT: Duration = Duration::from_secs(15);
/// How other stores' `Server` headers begin. Any other name may be a proxy's, in front of MinIO.
const OTHER_STORES: [&str; 3] = ["AmazonS3", "Ceph", "SeaweedFS"];

/// Whether `response` could have come from MinIO.
pub(super) fn may_have_sent(transport: &Transport, response: &ObservedResponse) -> bool {
    transport.unsigned().is_some()
        && !providers::is_own_endpoint(transport.backend(), response)
        && !OTHER_STORES.iter().any(|name| response.server.starts_with(name))
}

/// Returns the address of the health endpoint, on the server that has the `object`.
pub(super) fn health_uri(object: &Uri) -> Option<Uri> {
    Uri::builder()
        .scheme(object.scheme()?.clone())
        .authority(object.authority()?.clone())
        .path_and_query(HEALTH_PATH)
        .build()
        .ok()
}

/// Implements [`leaselock_check::Subject::minio_write_quorum`], with one request to `health`.
pub(super) async fn write_quorum(
    transport: &Transport,
    health: Uri,
) -> RequestResult<Option<u32>, Error> {
    let Some(client) = transport.unsigned() else { return Ok(None) };
    let mut extensions = Extensions::new();
    let exchange = Arc::clone(extensions.get_or_insert_default::<SharedExchange>());
    let request = client.headers_of(health, extensions);
    let headers = match clock::timeout(&**transport.clock(), TIMEOUT, request).await {
        Ok(Ok(headers)) => headers,
        // The connector also turns some responses into errors, such as a redirect.
        Ok(Err(_)) | Err(_) => HeaderMap::new(),
    };

    // MinIO also reports the quorum with a 503, while too few drives are online.
    if let Some(quorum) = headers.get("x-minio-write-quorum") {
        return Ok(quorum.to_str().ok().and_then(|quorum| quorum.parse().ok()));
    }
    let unavailable = |message| Error::new(ErrorKind::Unavailable, message);
    if headers.contains_key("x-minio-server-status") {
        return Err(Failure::Unreachable(unavailable("MinIO is not ready yet")));
    }
    let status = exchange.lock().response.as_ref().map(|response| response.status);
    match status {
        None | Some(429 | 500..) => Err(Failure::Unclear(unavailable("the health check failed"))),
        Some(_) => Ok(None),
    }
}
