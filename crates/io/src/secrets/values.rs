//! Finds the secrets in a request or a profile, and hides those values in a message about it.
//!
//! A service, or a gateway in front of it, may echo a request in any format. Searching for known
//! patterns wouldn't be enough: a token can look like anything, and Google's identity federation
//! lets the user choose the header names. Instead, we search the response for the values that we
//! sent.

use std::cmp::Reverse;

use base64::prelude::{BASE64_STANDARD, Engine};
use http::header::AUTHORIZATION;
use object_store::client::HttpRequest;
use url::form_urlencoded;

use crate::secrets::detection::{HIDDEN, ends_with_any, is_secret, may_be_key};

/// Headers that never carry credentials. Any other header might.
const PUBLIC_HEADERS: [&str; 5] =
    ["accept", "content-type", "host", "metadata-flavor", "x-amz-date"];

/// Suffixes of a store's headers and of a profile's keys whose entire value is a secret.
const SECRET_ENDINGS: [&str; 4] = ["key", "password", "secret", "token"];
/// Shorter tokens are dummy values for an emulator. They aren't redacted, because that could garble
/// a phrase by which we recognise an error.
const MIN_TOKEN_LEN: usize = 16;
/// Distinguishes error codes from tokens. Store error codes are shorter than this, while cloud
/// tokens are longer or contain punctuation.
const MAX_CODE_LEN: usize = 64;

/// Like [`hide`], but preserves the store's error code even if a secret contains it. We need the
/// code to decide whether an object is absent (hazard H30) and whether to retry.
pub(crate) fn hide_around_code(secrets: &[String], body: &str) -> String {
    if let Some((before, rest)) = body.split_once("<Code>")
        && let Some((code, after)) = rest.split_once("</Code>")
        && code.len() <= MAX_CODE_LEN
        && code.chars().all(|letter| letter.is_ascii_alphanumeric() || letter == '.')
    {
        return format!("{}<Code>{code}</Code>{}", hide(secrets, before), hide(secrets, after));
    }
    hide(secrets, body)
}

/// Redacts `secrets` from `text`, regardless of how they were escaped.
pub(crate) fn hide(secrets: &[String], text: &str) -> String {
    let mut pieces = Vec::new();
    for secret in secrets {
        // For a header value like `Basic SECRET`, the service may echo only the last word.
        let last_word = secret.split_whitespace().next_back().unwrap_or_default();
        for whole in [secret.trim(), last_word] {
            if !is_ordinary_word(whole) {
                pieces.push(whole.to_owned());
                pieces.push(form_urlencoded::byte_serialize(whole.as_bytes()).collect());
            }
        }
        // A key that was mistakenly set as the region ends up in a host name, in lowercase.
        if may_be_key(secret) {
            pieces.push(secret.to_lowercase());
        }
        // Formats escape punctuation differently, but they all leave letters and digits unchanged.
        let parts = secret.split(|sign: char| !sign.is_ascii_alphanumeric());
        pieces.extend(parts.filter(|part| looks_random(part)).map(str::to_owned));
    }

    // Replace the longest pieces first. If a substring of a longer piece went first, the rest of
    // the longer piece would stay visible.
    pieces.sort_by_key(|piece| Reverse(piece.len()));
    let mut text = text.to_owned();
    for piece in pieces {
        text = text.replace(&piece, HIDDEN);
    }
    text
}

/// Returns the possible secrets in the headers, query and body of a request for credentials.
pub(crate) fn of_login(request: &HttpRequest) -> Vec<String> {
    let mut secrets = Vec::new();
    for (name, value) in request.headers() {
        if !PUBLIC_HEADERS.contains(&name.as_str()) {
            secrets.push(String::from_utf8_lossy(value.as_bytes()).into_owned());
        }
    }
    secrets.extend(basic_password(request));

    let query = request.uri().query().unwrap_or_default();
    let mut fields: Vec<_> = form_urlencoded::parse(query.as_bytes()).into_owned().collect();
    let body = request.body().as_bytes().map_or(&[][..], |body| body);
    if let Ok(serde_json::Value::Object(object)) = serde_json::from_slice(body) {
        let texts = object.iter().filter_map(|(name, value)| Some((name, value.as_str()?)));
        fields.extend(texts.map(|(name, text)| (name.clone(), text.to_owned())));
    } else {
        fields.extend(form_urlencoded::parse(body).into_owned());
    }
    // Leave the other fields visible. The role or client ID, for example, helps to explain the
    // error.
    for (name, value) in fields {
        if (is_secret(&name) || name == "client_assertion") && !name.ends_with("_type") {
            secrets.push(value);
        }
    }
    secrets
}

/// Returns the password of a request with Basic authentication, which a service may echo decoded.
fn basic_password(request: &HttpRequest) -> Option<String> {
    let encoded = authorization(request).strip_prefix("Basic ")?;
    let pair = String::from_utf8(BASE64_STANDARD.decode(encoded).ok()?).ok()?;
    let (_, password) = pair.split_once(':')?;
    Some(password.to_owned())
}

/// Returns the secrets in a store request: tokens, the encryption key, the SAS signature, and any
/// secret key that was put in the wrong setting.
pub(crate) fn of_store_request(request: &HttpRequest) -> Vec<String> {
    let bearer = authorization(request).strip_prefix("Bearer ");
    let headers = request.headers().iter();
    let named = headers.filter(|(name, _)| ends_with_any(name.as_str(), &SECRET_ENDINGS));
    let values = named.filter_map(|(_, value)| value.to_str().ok());
    let mut secrets: Vec<_> = values.chain(bearer).map(str::to_owned).collect();

    let query = form_urlencoded::parse(request.uri().query().unwrap_or_default().as_bytes());
    secrets.extend(query.filter(|(name, _)| name == "sig").map(|(_, value)| value.into_owned()));
    secrets.retain(|secret| secret.len() >= MIN_TOKEN_LEN);

    secrets.extend(in_credential_scope(request));
    secrets
}

/// Returns the access key ID or region of an S3 request if it looks like a misplaced secret key.
/// Stores echo both values when they reject them.
fn in_credential_scope(request: &HttpRequest) -> Vec<String> {
    let Some((_, rest)) = authorization(request).split_once("Credential=") else {
        return Vec::new();
    };
    // The format is ID/DATE/REGION/SERVICE/aws4_request. Split from the right, because a secret key
    // used as the ID may contain slashes.
    let scope = rest.split(',').next().unwrap_or_default();
    scope.rsplitn(5, '/').filter(|part| may_be_key(part)).map(str::to_owned).collect()
}

fn authorization(request: &HttpRequest) -> &str {
    request.headers().get(AUTHORIZATION).and_then(|value| value.to_str().ok()).unwrap_or_default()
}

/// Returns the words in the `value` of a profile's `key` that may be secrets.
///
/// A secret can end up in another key's value if its line is indented, if a line break is lost, or
/// if it's pasted after the wrong key. boto3 may still work with such a profile, so we use the value
/// as is. But our errors quote values, and so do STS and a `credential_process`.
#[cfg(feature = "aws-base")]
pub(crate) fn of_profile_value(key: &str, value: &str) -> Vec<String> {
    let mut secrets = Vec::new();
    let mut previous = key;
    for (index, line) in value.lines().enumerate() {
        let is_separator = |sign: char| sign.is_whitespace() || matches!(sign, '=' | '"' | '\'');
        for word in line.split(is_separator).filter(|word| !word.is_empty()) {
            // A password can look like any other word, so we also go by its position.
            let is_alone_on_continued_line = index > 0 && word == line;
            let follows_name = ends_with_any(previous.trim_end_matches(':'), &SECRET_ENDINGS);
            if follows_name || is_alone_on_continued_line || !looks_harmless(word) {
                secrets.push(word.to_owned());
            }
            previous = word;
        }
    }
    secrets
}

/// Whether `word` looks like ordinary text, a role ARN, a variable name or a file path.
#[cfg(feature = "aws-base")]
fn looks_harmless(word: &str) -> bool {
    use std::path::Path;

    use crate::secrets::detection::is_plain;

    let is_in_name = |sign: char| sign.is_ascii_uppercase() || sign == '_';
    let is_variable = word.contains('_') && word.chars().all(is_in_name);
    // A secret key may contain slashes too, but unlike a path it won't start with an existing
    // directory (other than the root).
    let is_directory = |path: &Path| path.parent().is_some() && path.is_dir();

    is_plain(word)
        || is_variable
        || word.starts_with("arn:")
        || Path::new(word).ancestors().any(is_directory)
}

/// Whether `text` is a common value like `0` or `true`. Redacting those would only garble the
/// service's error message.
fn is_ordinary_word(text: &str) -> bool {
    text.len() < 4 || (text.len() < 8 && text.chars().all(|letter| letter.is_ascii_lowercase()))
}

/// Whether an alphanumeric string looks like part of a secret, rather than a word such as
/// `Signature` in the `Authorization` header.
fn looks_random(part: &str) -> bool {
    let mut after_first = part.chars().skip(1);
    part.len() >= 16 || (part.len() >= 4 && !after_first.all(|letter| letter.is_ascii_lowercase()))
}
