//! Rewrites requests and responses, so that an emulator appears to follow a profile's rules for
//! keys and dates.

use std::io;
use std::time::SystemTime;

use chrono::{DateTime, SecondsFormat, Utc};
use object_store::azure::{AzureAccessKey, AzureAuthorizer, AzureCredential};
use object_store::client::HttpRequestBody;
use percent_encoding::percent_decode_str;

use super::canned::coded_response;
use super::http::{Request, Response, header, malformed};
use super::{RequestView, http_date, now};
use crate::bucket::{Dates, Keys};

/// Azurite's account name, and the well-known key that Microsoft publishes for it.
const AZURITE_ACCOUNT: &str = "devstoreaccount1";
const AZURITE_KEY: &str =
    "Eby8vdM02xNOcqFlqUwJPLlmEtlCDXJ1OUzFT50uSRZ6IFsuFq2UVErCz4I6tq/K1SZFPTOtr/KBHBeksoGMGw==";

/// Returns an error response if the request's key exceeds the limits, or `None` otherwise.
pub(super) fn refuse_key(keys: Keys, request: &Request) -> Option<Response> {
    let key = percent_decode_str(encoded_key(request)?).decode_utf8_lossy();
    if keys.accepts(&key) { None } else { Some(coded_response(400, keys.refusal)) }
}

/// Returns the response to a throttled request.
pub(super) fn throttle(status: u16, request: &Request) -> Response {
    coded_response(status, if is_for_azure(request) { "ServerBusy" } else { "SlowDown" })
}

/// Rewrites the request to use the key under which the cloud would store the object.
pub(super) fn change_key(keys: Keys, request: &mut Request) -> io::Result<()> {
    let (path, query) = split_target(request);
    let stored = keys.stored(path);
    if stored == path {
        return Ok(());
    }
    request.target = stored + query;

    // Sign again, because the signature covers the path and Azurite checks it.
    let authorization = header(&request.headers, "authorization").unwrap_or_default();
    if authorization.starts_with("SharedKey ") {
        sign_for_azurite(request).map_err(malformed)?;
    }
    Ok(())
}

/// Rewrites all dates in the response. See [`Dates::of_response`] for `share_of_lag`.
pub(super) fn change_dates(
    dates: Dates,
    request: &Request,
    view: &RequestView,
    response: &mut Response,
    share_of_lag: f64,
) {
    for (name, value) in &mut response.headers {
        if name.eq_ignore_ascii_case("date") {
            *value = http_date(dates.of_response(now(), response.status, share_of_lag));
        } else if name.eq_ignore_ascii_case("last-modified")
            && let Ok(written) = httpdate::parse_http_date(value)
        {
            // The library trusts a `Date` only as far as its time probe confirms it. A test may
            // have shifted the proxy's clock but not the emulator's, so the proxy dates both.
            let written = if view.is_time_probe() { now() } else { written };
            *value = http_date(dates.of_object(written));
        }
    }

    if encoded_key(request).is_none()
        && let Ok(listing) = str::from_utf8(&response.body)
    {
        response.body = with_listed_dates(dates, listing).into_bytes();
    }
}

/// Rewrites the dates in an S3 or Google listing. Azure's listings use a different tag, and need no
/// change.
fn with_listed_dates(dates: Dates, listing: &str) -> String {
    const TAG: &str = "<LastModified>";
    let mut parts: Vec<_> = listing.split(TAG).map(str::to_owned).collect();
    for part in &mut parts[1..] {
        let end = part.find('<').unwrap_or_default();
        if let Ok(written) = DateTime::parse_from_rfc3339(&part[..end]) {
            let shown = DateTime::<Utc>::from(dates.of_listed_object(SystemTime::from(written)));
            part.replace_range(..end, &shown.to_rfc3339_opts(SecondsFormat::Millis, true));
        }
    }
    parts.join(TAG)
}

fn is_for_azure(request: &Request) -> bool {
    header(&request.headers, "x-ms-version").is_some()
}

/// Splits the target into its path and its query. The query keeps its question mark.
fn split_target(request: &Request) -> (&str, &str) {
    let target = &request.target;
    target.split_at(target.find('?').unwrap_or(target.len()))
}

/// Returns the key, still percent-encoded, or `None` if the request is for the whole bucket.
///
/// An emulator's paths start with the bucket. Azurite's have the account before that.
fn encoded_key(request: &Request) -> Option<&str> {
    let slashes = if is_for_azure(request) { 3 } else { 2 };
    let key = split_target(request).0.splitn(slashes + 1, '/').nth(slashes)?;
    if key.is_empty() { None } else { Some(key) }
}

fn sign_for_azurite(request: &mut Request) -> Result<(), Box<dyn std::error::Error>> {
    let url = format!("http://azurite{}", request.target);
    let mut builder = http::Request::builder().method(request.method.as_str()).uri(url);
    for (name, value) in &request.headers {
        if !name.eq_ignore_ascii_case("authorization") {
            builder = builder.header(name, value);
        }
    }
    let mut signed = builder.body(HttpRequestBody::empty())?;

    let key = AzureCredential::AccessKey(AzureAccessKey::try_new(AZURITE_KEY)?);
    AzureAuthorizer::new(&key, AZURITE_ACCOUNT).try_authorize(&mut signed)?;

    request.headers.clear();
    for (name, value) in signed.headers() {
        request.headers.push((name.to_string(), value.to_str()?.to_owned()));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::bucket::Cloud;
    use crate::proxy::http::parse_request;

    fn get(target: &str, headers: &str) -> Request {
        parse_request(format!("GET {target} HTTP/1.1\r\n{headers}\r\n").as_bytes()).unwrap()
    }

    #[test]
    fn limit_counts_the_decoded_key_without_bucket_and_account() {
        for (cloud, bucket, headers) in [
            (Cloud::S3, "/locks", ""),
            (Cloud::Azure, "/account/locks", "x-ms-version: 2023-11-03\r\n"),
        ] {
            let keys = cloud.profile().keys.unwrap();
            let refusal = |bytes| {
                let request = get(&format!("{bucket}/{}?a=b", "%25".repeat(bytes)), headers);
                refuse_key(keys, &request).map(|response| response.status)
            };
            assert_eq!((refusal(1024), refusal(1025)), (None, Some(400)), "{cloud:?}");
        }
    }

    #[test]
    fn dots_leave_the_path_but_not_the_query() {
        let mut request = get("/account/locks/a../b.c.?prefix=a./", "");
        change_key(Cloud::Azure.profile().keys.unwrap(), &mut request).unwrap();
        assert_eq!(request.target, "/account/locks/a/b.c?prefix=a./");
    }

    #[test]
    fn listed_dates_are_rounded_up_on_s3_and_exact_at_google() {
        let listing = |time| format!("<A><LastModified>2026-06-02T18:{time}Z</LastModified></A>");
        for (cloud, shown) in [(Cloud::S3, "31:00.000"), (Cloud::Google, "30:59.250")] {
            let dates = cloud.profile().dates.unwrap();
            let changed = with_listed_dates(dates, &listing("30:59.250").repeat(2));
            assert_eq!(changed, listing(shown).repeat(2));
        }
    }
}
