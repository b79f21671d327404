//! Hides the secrets of a request in the response that refuses it.
//!
//! A service, or a gateway before it, may quote the request in any format. A token need not
//! look like one, and Google's federation lets the user name the headers. So we do not look for known
//! forms in the response, but for what we have sent.

use std::cmp::Reverse;

use http::header::AUTHORIZATION;
use object_store::client::HttpRequest;
use url::form_urlencoded;

use crate::storage::config::redact::{HIDDEN, is_secret, may_be_key};

/// Any other header may authenticate.
const PUBLIC_HEADERS: [&str; 5] =
    ["accept", "content-type", "host", "metadata-flavor", "x-amz-date"];

/// The headers of a request to the store whose whole value is a secret.
const SECRET_HEADERS: [&str; 4] = [
    "x-amz-s3session-token",
    "x-amz-security-token",
    "x-amz-server-side-encryption-customer-key",
    "x-ms-encryption-key",
];
/// A shorter token is a dummy for an emulator. Hiding it could garble a phrase that we recognise.
const MIN_TOKEN_LEN: usize = 16;
/// The stores' error codes are shorter than this, and the clouds' tokens are longer or have
/// punctuation.
const MAX_CODE_LEN: usize = 64;

/// Like [`hide`], but keeps the store's error code even if a secret contains it. The code decides
/// whether an object is absent (hazard H30), and whether we retry.
pub(super) fn hide_around_code(secrets: &[String], body: &str) -> String {
    if let Some((before, rest)) = body.split_once("<Code>")
        && let Some((code, after)) = rest.split_once("</Code>")
        && code.len() <= MAX_CODE_LEN
        && code.chars().all(|letter| letter.is_ascii_alphanumeric() || letter == '.')
    {
        return format!("{}<Code>{code}</Code>{}", hide(secrets, before), hide(secrets, after));
    }
    hide(secrets, body)
}

/// Returns `text` without these `secrets`, however it has escaped them.
pub(in crate::storage::cloud) fn hide(secrets: &[String], text: &str) -> String {
    let mut pieces = Vec::new();
    for secret in secrets {
        // Of a header such as `Basic SECRET`, the service may quote only the last word.
        let last_word = secret.split_whitespace().next_back().unwrap_or_default();
        for whole in [secret.trim(), last_word] {
            if !is_ordinary_word(whole) {
                pieces.push(whole.to_owned());
                pieces.push(form_urlencoded::byte_serialize(whole.as_bytes()).collect());
            }
        }
        // In the place of a region, it becomes a part of a host name.
        if may_be_key(secret) {
            pieces.push(secret.to_lowercase());
        }
        // Each format escapes punctuation in its own way, but none changes letters and digits.
        let parts = secret.split(|sign: char| !sign.is_ascii_alphanumeric());
        pieces.extend(parts.filter(|part| looks_random(part)).map(str::to_owned));
    }

    // If one piece is a part of another, replacing it first would leave the rest of the other.
    pieces.sort_by_key(|piece| Reverse(piece.len()));
    let mut text = text.to_owned();
    for piece in pieces {
        text = text.replace(&piece, HIDDEN);
    }
    text
}

/// The values in the headers, the query and the body that may authenticate a request for credentials.
pub(in crate::storage::cloud) fn of_login(request: &HttpRequest) -> Vec<String> {
    let mut secrets = Vec::new();
    for (name, value) in request.headers() {
        if !PUBLIC_HEADERS.contains(&name.as_str()) {
            secrets.push(String::from_utf8_lossy(value.as_bytes()).into_owned());
        }
    }

    let query = request.uri().query().unwrap_or_default();
    let mut fields: Vec<_> = form_urlencoded::parse(query.as_bytes()).into_owned().collect();
    let body = request.body().as_bytes().map_or(&[][..], |body| body);
    if let Ok(serde_json::Value::Object(object)) = serde_json::from_slice(body) {
        let texts = object.iter().filter_map(|(name, value)| Some((name, value.as_str()?)));
        fields.extend(texts.map(|(name, text)| (name.clone(), text.to_owned())));
    } else {
        fields.extend(form_urlencoded::parse(body).into_owned());
    }
    // The other fields, such as the role or the client's id, help to understand the refusal.
    for (name, value) in fields {
        if (is_secret(&name) || name == "client_assertion") && !name.ends_with("_type") {
            secrets.push(value);
        }
    }
    secrets
}

/// The secrets in a request to the store: its tokens, its encryption key, the signature of its SAS,
/// and a misplaced secret key.
pub(super) fn of_store_request(request: &HttpRequest) -> Vec<String> {
    let header = |name: &str| request.headers().get(name)?.to_str().ok();
    let bearer = header(AUTHORIZATION.as_str()).and_then(|value| value.strip_prefix("Bearer "));
    let in_headers = SECRET_HEADERS.into_iter().filter_map(header).chain(bearer);
    let mut secrets: Vec<_> = in_headers.map(str::to_owned).collect();

    let query = form_urlencoded::parse(request.uri().query().unwrap_or_default().as_bytes());
    secrets.extend(query.filter(|(name, _)| name == "sig").map(|(_, value)| value.into_owned()));
    secrets.retain(|secret| secret.len() >= MIN_TOKEN_LEN);

    secrets.extend(in_credential_scope(request));
    secrets
}

/// The access key ID and the region of a request to S3, if a secret key seems to have taken their place.
/// Stores quote both when they refuse them.
fn in_credential_scope(request: &HttpRequest) -> Vec<String> {
    let header = request.headers().get(AUTHORIZATION).and_then(|value| value.to_str().ok());
    let Some((_, rest)) = header.unwrap_or_default().split_once("Credential=") else {
        return Vec::new();
    };
    // It is ID/DATE/REGION/SERVICE/aws4_request, and a secret in place of the ID may have slashes.
    let scope = rest.split(',').next().unwrap_or_default();
    scope.rsplitn(5, '/').filter(|part| may_be_key(part)).map(str::to_owned).collect()
}

/// Whether `text` is like `0` or `true`. To hide that would only garble the service's explanation.
fn is_ordinary_word(text: &str) -> bool {
    text.len() < 4 || (text.len() < 8 && text.chars().all(|letter| letter.is_ascii_lowercase()))
}

/// Whether a run of letters and digits is no word, as `Signature` in the header `Authorization` is.
fn looks_random(part: &str) -> bool {
    let mut after_first = part.chars().skip(1);
    part.len() >= 16 || (part.len() >= 4 && !after_first.all(|letter| letter.is_ascii_lowercase()))
}
