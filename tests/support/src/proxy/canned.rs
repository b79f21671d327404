//! Responses that the proxy makes up instead of asking the store.

use super::http::Response;
use super::{http_date, now};

/// Builds a response that comes from the proxy itself, worded as S3 would word it.
pub(super) fn synthetic_response(status: u16, date: Option<String>, resource: &str) -> Response {
    let (reason, code, message) = match status {
        200 => ("OK", "", ""),
        204 => ("No Content", "", ""),
        304 => ("Not Modified", "", ""),
        400 => ("Bad Request", "InvalidRequest", "The request is not valid."),
        401 => ("Unauthorized", "AccessDenied", "The request is not signed."),
        403 => ("Forbidden", "AccessDenied", "Access Denied"),
        404 => ("Not Found", "NoSuchKey", "The specified key does not exist."),
        408 => ("Request Timeout", "RequestTimeout", "The request was not read in time."),
        409 => (
            "Conflict",
            "ConditionalRequestConflict",
            "The conditional request cannot succeed due to a conflicting operation against this \
             resource.",
        ),
        412 => (
            "Precondition Failed",
            "PreconditionFailed",
            "At least one of the pre-conditions you specified did not hold",
        ),
        429 => ("Too Many Requests", "TooManyRequests", "Please reduce your request rate."),
        500 => (
            "Internal Server Error",
            "InternalError",
            "We encountered an internal error. Please try again.",
        ),
        501 => ("Not Implemented", "NotImplemented", "This is not implemented."),
        502 => ("Bad Gateway", "InternalError", "The store behind the gateway did not answer."),
        503 => ("Service Unavailable", "SlowDown", "Please reduce your request rate."),
        504 => ("Gateway Timeout", "InternalError", "The store did not answer in time."),
        _ => ("Fault", "InternalError", "This is an injected fault."),
    };
    let mut headers = vec![("Date".to_owned(), date.unwrap_or_else(|| http_date(now())))];
    let mut body = Vec::new();
    if !code.is_empty() {
        headers.push(("Content-Type".into(), "application/xml".into()));
        let resource = resource.replace('&', "&amp;").replace('<', "&lt;");
        body = format!(
            "<?xml version=\"1.0\" encoding=\"UTF-8\"?>\n<Error><Code>{code}</Code>\
             <Message>{message}</Message><Resource>{resource}</Resource>\
             <RequestId>fault-proxy</RequestId></Error>"
        )
        .into_bytes();
    }
    Response { status, reason: reason.into(), headers, body }
}

/// Builds an error response in the XML format that S3, Azure and Google share.
pub(super) fn coded_response(status: u16, code: &str) -> Response {
    let body = format!("<Error><Code>{code}</Code><Message>It&#39;s injected.</Message></Error>");
    Response { body: body.into_bytes(), ..synthetic_response(status, None, "") }
}

/// Builds a gateway's 404, with Traefik's text and a request id like the one Kong adds. It has no
/// error code, and isn't a web page.
pub(super) fn no_route() -> Response {
    let headers = vec![
        ("Date".to_owned(), http_date(now())),
        ("Content-Type".to_owned(), "text/plain; charset=utf-8".to_owned()),
        ("X-Kong-Request-Id".to_owned(), "1".to_owned()),
    ];
    let body = b"404 page not found\n".to_vec();
    Response { status: 404, reason: "Not Found".into(), headers, body }
}

/// Builds a captive portal's page, with every header that a client might expect from a store.
pub(super) fn page(status: u16) -> Response {
    let headers = [
        ("Date", http_date(now())),
        ("Last-Modified", http_date(now())),
        ("Content-Type", "text/html; charset=utf-8".to_owned()),
        ("ETag", "\"5f3c\"".to_owned()),
        ("x-goog-generation", "1".to_owned()),
    ];
    Response {
        status,
        reason: "Welcome".into(),
        headers: headers.map(|(name, value)| (name.to_owned(), value)).into(),
        body: b"<!DOCTYPE html><title>Log in</title><h1>Log in to continue</h1>".to_vec(),
    }
}
