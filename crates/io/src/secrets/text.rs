//! Removes whatever could be a secret from text that has to stay readable, such as a response.

use crate::secrets::detection::{HIDDEN, decoded, ends_with_any, has_secret_option};

/// Removes the userinfo, query and fragment from every URL in `text`.
///
/// A word without a scheme also loses its query if the query contains `=`, since the word may be a
/// mistyped URL.
///
/// Gateways can echo a request in other forms too, so this also hides:
///
/// - any word that still contains a secret option,
/// - the value of a header that carries a token,
/// - JSON Web Tokens.
pub fn redact(text: &str) -> String {
    let mut redacted = String::new();
    let mut is_token = false;
    for word in text.split_inclusive(is_separator) {
        let body = word.trim_end_matches(is_separator);
        let shown = redact_word(word);
        let has_secret = is_token || has_web_token(body) || has_secret_option(&decoded(&shown));
        if has_secret && !body.is_empty() {
            redacted.push_str(HIDDEN);
            redacted.push_str(&word[body.len()..]);
        } else {
            redacted.push_str(&shown);
        }
        if !body.is_empty() {
            is_token = body == "Bearer" || ends_with_any(body, &["security-token:"]);
        }
    }
    redacted
}

/// Whether `word` contains a JSON Web Token, recognised by its payload starting with `{"` in
/// Base64. Users sometimes pass the token itself instead of its file's path, and the error then
/// quotes that "path".
fn has_web_token(word: &str) -> bool {
    word.contains(".eyJ")
}

/// Redacts one word, which may include a trailing separator.
///
/// In a URL, the username and password are removed, and the query and fragment become `?…`.
/// Trailing quotes and parentheses are kept. Other words are returned unchanged.
fn redact_word(word: &str) -> String {
    let (body, punctuation) = word.split_at(word.trim_end_matches(is_url_end).len());
    let (scheme, rest) = match body.find("://") {
        Some(at) => body.split_at(at + "://".len()),
        None => ("", body),
    };
    let (mut location, query) = rest.split_at(rest.find(['?', '#']).unwrap_or(rest.len()));
    // Leave the question mark on an ordinary word. Without a scheme, we only treat the rest as a
    // query if it contains `=`.
    if scheme.is_empty() && !query.contains('=') {
        return word.to_owned();
    }

    // The userinfo ends at the last `@` before the path, since a password can contain `@` too.
    // Without a scheme, the `@` is more likely part of an address like `user@host`.
    let end_of_authority = location.find('/').unwrap_or(location.len());
    if !scheme.is_empty()
        && let Some(at) = location[..end_of_authority].rfind('@')
    {
        location = &location[at + 1..];
    }

    // Show that there was a query, so that users don't think their options were dropped.
    let query = if query.is_empty() { "" } else { "?…" };
    format!("{scheme}{location}{query}{punctuation}")
}

/// Whether a trailing `c` belongs to the surrounding sentence rather than the URL. Such characters
/// are restored after redaction. Otherwise the closing quote of `'s3://b?key=x'` would be removed
/// with the query.
fn is_url_end(c: char) -> bool {
    is_separator(c) || matches!(c, '\'' | '(' | ')')
}

/// Whether `c` can't occur in a URL. `'` and parentheses aren't separators, because a password can
/// contain them, and splitting there would print the rest of the password.
fn is_separator(c: char) -> bool {
    c.is_whitespace() || matches!(c, '"' | '`' | '>' | '<')
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn redact_removes_only_secrets() {
        assert_eq!(
            redact("cannot open s3://key:secret@host/b/p?aws_secret=abc (or x://y)"),
            "cannot open s3://host/b/p?… (or x://y)"
        );
        assert_eq!(redact("az://c/p#k?s: no, why?"), "az://c/p?… no, why?");
        assert_eq!(redact("the \"typo?key=abc\" is bad"), "the \"typo?…\" is bad");
        assert_eq!(redact("no url at all: 1/2, a@b?"), "no url at all: 1/2, a@b?");
        assert_eq!(redact("ends in ://"), "ends in ://");
        let quoted = "at 'http://u:a'b(c@host/p', s3://b?key=a'b";
        assert_eq!(redact(quoted), "at 'http://host/p', s3://b?…");
    }

    #[test]
    fn redact_hides_a_request_that_is_quoted_in_parts() {
        assert_eq!(redact("bad query <b>sv=1&amp;sig=abc</b>"), "bad query <b>(hidden)</b>");
        assert_eq!(redact("to %2Fc%3Fsv%3D1%26sig%3Dabc now"), "to (hidden) now");
        assert_eq!(redact("Authorization: Bearer  abc x"), "Authorization: Bearer  (hidden) x");
        assert_eq!(redact("X-Amz-Security-Token: abc"), "X-Amz-Security-Token: (hidden)");
    }
}
