//! Keeps secrets out of messages, logs and variables. Used by both the library and the CLI.
//!
//! A typo can put a secret anywhere in a setting, so it isn't enough to hide the places where
//! secrets belong. Instead, we show a setting only if we could parse it or if it's *plain*. Plain
//! text consists of the short words and limited punctuation of an ordinary path, which no cloud key
//! does. Hiding too much does little harm, because the user can look up the value where it was set.
//!
//! Third-party text, such as an HTTP client's error, has to stay readable. There, [`redact`] only
//! removes the parts that could contain a secret.

use std::borrow::Cow;
use std::path::Path;

use percent_encoding::percent_decode_str;

/// The placeholder shown instead of a possible secret.
pub const HIDDEN: &str = "(hidden)";

/// The URL schemes that can name a store.
const SCHEMES: [&str; 11] =
    ["s3", "s3a", "gs", "az", "adl", "azure", "abfs", "abfss", "https", "file", "memory"];

/// Name suffixes of options that only ever contain a secret by mistake.
const PUBLIC_OPTIONS: [&str; 27] = [
    "_arn",
    "_file",
    "_id",
    "account_name",
    "acl",
    "algorithm",
    "application_credentials",
    "bucket",
    "container_name",
    "credential_type",
    "endpoint",
    "excludes",
    "host",
    "interval",
    "max_requests",
    "payer",
    "per_host",
    "profile",
    "region",
    "server_side_encryption",
    "service_account",
    "session_name",
    "storage_class",
    "timeout",
    "url",
    "url_s3",
    "user_agent",
];

/// Name suffixes of the clouds' secrets, as used in options, connection strings and signed URLs.
const SECRET_NAMES: [&str; 20] = [
    "access_key",
    "access_token",
    "account_key",
    "accountkey",
    "aws_token",
    "bearer_token",
    "connection_string",
    "encryption_key",
    "key_base64",
    "master_key",
    "password",
    "private_key",
    "sas_key",
    "sas_token",
    "secret",
    "security-token",
    "session_token",
    "sig",
    "signature",
    "storage_token",
];

/// Values that set a boolean or unset an option. They're safe to show under any option name.
const SWITCH_VALUES: [&str; 9] = ["", "0", "1", "false", "no", "off", "on", "true", "yes"];

/// The maximum length of a word in plain text, in bytes. This fits a Cloudflare account ID, but not
/// a Cloudflare secret key, which is twice as long.
const MAX_PLAIN_WORD: usize = 32;

// Settings

/// Returns a store URL, including its options, with possible secrets hidden.
pub fn shown_url(url: &str) -> String {
    let location = shown_location(url);
    // Drop the fragment, which may be the tail of a secret that contains a `#`.
    let without_fragment = url.split('#').next().unwrap_or_default();
    let query = without_fragment.split_once('?').map_or("", |(_, query)| query);
    // If we can't tell where a secret ends, omit the options too: they may really be its tail.
    if query.is_empty() || location.ends_with(HIDDEN) {
        return location;
    }

    let options = query.split('&').map(|option| match option.split_once('=') {
        Some((name, value)) if shown_name(name, value) != HIDDEN => {
            format!("{name}={}", shown_option(name, value))
        }
        _ => HIDDEN.to_owned(),
    });
    format!("{location}?{}", options.collect::<Vec<_>>().join("&"))
}

/// Returns a store URL without its options, and with possible secrets hidden. `url` doesn't have to
/// be a valid URL.
pub fn shown_location(url: &str) -> String {
    if let Some(location) = understood_location(url) {
        return location;
    }
    let location = before_query(url);
    // Look for `@` in the whole URL. If a password contains `?` or `#`, `location` ends before the
    // `@`.
    if is_plain(location) && !url.contains('@') {
        return location.to_owned();
    }
    match url.split_once("://") {
        Some((scheme, _)) if SCHEMES.contains(&scheme) => format!("{scheme}://{HIDDEN}"),
        _ => HIDDEN.to_owned(),
    }
}

/// Returns `url` without its options and with its userinfo hidden, or `None` if it isn't a
/// well-formed store URL.
fn understood_location(url: &str) -> Option<String> {
    let (scheme, rest) = before_query(url).split_once("://")?;
    let (authority, path) = rest.split_at(rest.find('/').unwrap_or(rest.len()));
    let (user, host) = authority.rsplit_once('@').unwrap_or(("", authority));
    let is_host = host.chars().all(|it| it.is_ascii_alphanumeric() || "-_.${}".contains(it));
    if !SCHEMES.contains(&scheme) || !is_host || misplaced_secret(url).is_some() {
        return None;
    }

    // In abfs://CONTAINER@ACCOUNT, the username is really the container, which identifies the
    // store.
    let is_container = matches!(scheme, "abfs" | "abfss") && !user.contains(':') && is_plain(user);
    if user.is_empty() || is_container {
        Some(format!("{scheme}://{rest}"))
    } else {
        Some(format!("{scheme}://{HIDDEN}@{host}{path}"))
    }
}

/// Returns the name of a store option, or [`HIDDEN`] if the name may really be a secret that was
/// given without an option name.
pub fn shown_name<'a>(name: &'a str, value: &str) -> &'a str {
    // A Base64 key can end in `=`, which makes it parse as a name with an empty value. But real
    // options can be empty too, to cancel a variable, so familiar names are still shown.
    let has_value = !value.trim_matches('=').is_empty();
    let is_familiar = is_public(name) || ends_with_any(name, &SECRET_NAMES);
    // Users also write options in uppercase, like the corresponding environment variables.
    let is_variable = name.contains('_')
        && name.split('_').all(|part| is_plain(part) || is_plain_in_capitals(part));
    if (has_value || is_familiar) && (is_plain(name) || is_variable) { name } else { HIDDEN }
}

/// Returns the value of a store option if both the option's name and the value look harmless, and
/// [`HIDDEN`] otherwise.
pub fn shown_option<'a>(name: &str, value: &'a str) -> &'a str {
    // The value may be percent-encoded if it came from a URL. A colon could precede a password,
    // except in AWS names such as `aws:kms` and role ARNs.
    let mut text = decoded(value).into_owned();
    if text.starts_with("arn:") || text.starts_with("aws:") {
        text = text.replace(':', "/");
    }
    let is_harmless = is_public(name) && (is_plain(&text) || is_plain_in_capitals(&text));
    let is_switch = SWITCH_VALUES.contains(&value.to_ascii_lowercase().as_str());
    if is_harmless || is_switch { value } else { HIDDEN }
}

/// Truncates a program name at its first whitespace or `=`, unless that is clearly part of a path.
///
/// Users sometimes pass a variable assignment or a whole shell command as the program, and those
/// can contain secrets.
pub fn shown_program(program: &str) -> String {
    let is_plain = program.chars().all(|sign| sign.is_alphanumeric() || "/._-+={}".contains(sign));
    if is_plain && program.split_once('=').is_some_and(|(before, _)| before.contains('/')) {
        return program.to_owned();
    }

    // Only the file system can tell `/opt/my app/x` from `/bin/login user/password`.
    let existing = Path::new(program).ancestors().find(|path| path.exists());
    let (existing, rest) = program.split_at(existing.map_or(0, |path| path.as_os_str().len()));
    match rest.split_once(|sign: char| sign == '=' || sign.is_whitespace()) {
        Some((kept, _)) => format!("{existing}{kept}..."),
        None => program.to_owned(),
    }
}

/// Whether an option's name suggests that its value is a secret. This is only reliable for options
/// that a store has accepted, since others may be misspelt.
pub fn is_secret(option: &str) -> bool {
    let name = option.to_ascii_lowercase();
    // Azure connection strings contain a key.
    let parts =
        ["secret", "password", "token", "key", "credential", "signature", "sas", "connection"];
    // An access key ID isn't secret, and helps to diagnose "access denied" errors.
    parts.iter().any(|part| name.contains(part)) && !name.ends_with("_id")
}

fn is_public(option: &str) -> bool {
    ends_with_any(option, &PUBLIC_OPTIONS)
}

fn ends_with_any(name: &str, endings: &[&str]) -> bool {
    let name = name.to_ascii_lowercase();
    endings.iter().any(|ending| name.ends_with(ending))
}

/// Whether `text` looks like an ordinary path or address, such as
/// `http://store.example:9000/My-Locks`.
pub fn is_plain(text: &str) -> bool {
    let text = text.replacen("://", "/", 1);
    text.split('/').all(|part| {
        // Only allow a colon before a port number. Any other colon could precede a password.
        let without_port = match part.split_once(':') {
            Some((host, port)) if port.parse::<u16>().is_ok() => host,
            _ => part,
        };
        without_port.split(['.', '-', '_', '~', ',', ' ']).all(is_plain_word)
    })
}

/// Like [`is_plain`], but for text with no lowercase letters, such as `STANDARD_IA` or a key ID.
fn is_plain_in_capitals(text: &str) -> bool {
    !text.contains(char::is_lowercase) && is_plain(&text.to_lowercase())
}

/// Whether `word` is short and alphanumeric, and each uppercase letter is followed by a lowercase
/// one. Keys have uppercase letters in random positions.
fn is_plain_word(word: &str) -> bool {
    let mut after_capitals = word.split(char::is_uppercase).skip(1);
    word.len() <= MAX_PLAIN_WORD
        && word.chars().all(char::is_alphanumeric)
        && after_capitals.all(|rest| rest.starts_with(char::is_lowercase))
}

// Secrets in the wrong place

/// Returns an explanation if the bucket or prefix of `url` appears to contain a secret.
///
/// Such a store must not be opened, because the secret would become part of every key and report.
pub fn misplaced_secret(url: &str) -> Option<&'static str> {
    let location = before_query(url);
    let (scheme, rest) = location.split_once(':').unwrap_or(("", location));
    if has_option(&decoded(rest)) {
        return Some("it has an option in its bucket or prefix; write a ? before the first option");
    }
    if scheme.eq_ignore_ascii_case("file") {
        return None;
    }

    // A `/`, `?` or `#` in a password ends the authority early, so the `@` appears later in the
    // URL. To tell this from a path like `Users/ana@team`, look for signs of a key: a colon before
    // it, or uppercase letters in the middle of a word.
    let first_value = url[location.len()..].find('=').map_or(url.len(), |at| location.len() + at);
    let before_at = url[scheme.len()..first_value].rsplit_once('@').map_or("", |(text, _)| text);
    let user = before_at.strip_prefix("://").unwrap_or(before_at);
    let has_capitals = user.contains(|it: char| it.is_ascii_uppercase());
    let may_have_key = user.contains(':') || (has_capitals && !user.split('@').all(is_plain));
    let is_cut_password = may_have_key && user.contains(['/', '?', '#']);
    // `s3://ID:/SECRET` would parse with the ID as the bucket and an empty port.
    let authority = rest.strip_prefix("//").and_then(|rest| rest.split('/').next());
    if is_cut_password || authority.is_some_and(|authority| authority.ends_with(':')) {
        return Some(
            "it seems to have a password, which no store reads; pass credentials as environment \
             variables or options, and write an @ in a prefix as %40",
        );
    }
    None
}

/// Whether `text` appears to contain options: `&name=`, a provider prefix like `&aws_`, or a
/// secret's name followed by `=`. A folder name like `year=2027` doesn't match.
pub fn has_option(text: &str) -> bool {
    let is_option = |text: &str| {
        let is_in_name = |it: char| it.is_ascii_alphanumeric() || "_-.".contains(it);
        let after_name = text.trim_start_matches(is_in_name);
        let has_provider = ["aws_", "azure_", "google_"].iter().any(|it| text.starts_with(it));
        has_provider || (after_name.len() < text.len() && after_name.starts_with('='))
    };
    has_secret_option(text) || text.split(['&', '?', ';']).skip(1).any(is_option)
}

/// Whether `word` could be a cloud secret key. The shortest have about 30 characters.
#[cfg(feature = "__http")]
pub(crate) fn may_be_key(word: &str) -> bool {
    word.len() >= 24 && !is_plain(word)
}

/// Whether `name` is a non-secret option whose `value` accidentally includes a secret option.
pub fn has_swallowed_secret(name: &str, value: &str) -> bool {
    is_public(name) && has_secret_option(value)
}

fn has_secret_option(text: &str) -> bool {
    let mut before_equals_signs = text.rsplit('=').skip(1);
    before_equals_signs.any(|before| ends_with_any(before.trim_end(), &SECRET_NAMES))
}

/// Returns the part of a URL before its query or fragment. This removes the options, but not a
/// password before the host.
pub fn before_query(text: &str) -> &str {
    text.split(['?', '#']).next().unwrap_or_default()
}

fn decoded(text: &str) -> Cow<'_, str> {
    percent_decode_str(text).decode_utf8_lossy()
}

// Third-party text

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

    #[test]
    fn is_secret_goes_by_the_name() {
        for name in ["AWS_SESSION_TOKEN", "azure_storage_sas_key", "connection_string"] {
            assert!(is_secret(name), "{name}");
        }
        for name in ["aws_region", "aws_access_key_id", "azure_storage_account_name"] {
            assert!(!is_secret(name), "{name}");
        }
    }

    #[test]
    fn what_is_neither_understood_nor_plain_is_hidden() {
        for (url, shown) in [
            (
                "s3://b/p?aws_region=r&aws_secret_access_key=s",
                "s3://b/p?aws_region=r&aws_secret_access_key=(hidden)",
            ),
            ("s3://user:s@b/p", "s3://(hidden)@b/p"),
            ("s3://user:a/s@b/p?aws_region=r", "s3://(hidden)"),
            ("s3://user:1?s@b", "s3://(hidden)"),
            ("s3://user/wJalrXUtnFEMI@b", "s3://(hidden)"),
            ("abfs://c:s@a", "abfs://(hidden)@a"),
            ("s3://b?aws_endpoint=http://u:s@h", "s3://b?aws_endpoint=(hidden)"),
            ("s3://b?aws_region=r?secret=s", "s3://b?aws_region=(hidden)"),
            ("s3://b?pwd=s", "s3://b?pwd=(hidden)"),
            ("s3://b?s", "s3://b?(hidden)"),
            ("s3://b?s==", "s3://b?(hidden)"),
            ("s3://b#s", "s3://b"),
            ("s3://b/p,aws_token=s", "s3://(hidden)"),
            ("az://c/p,master_key=s", "az://(hidden)"),
            ("AccountName=a;AccountKey=s", "(hidden)"),
            ("wJalrXUtnFEMI/K7MDENG/bPxRfiCYEXAMPLEKEY", "(hidden)"),
            (&"0a".repeat(32), "(hidden)"),
        ] {
            assert_eq!(shown_url(url), shown, "{url}");
        }
    }

    #[test]
    fn what_helps_to_find_a_mistake_is_shown() {
        for url in [
            "abfss://c@account.dfs.core.windows.net/p",
            "file:///home/ANA@corp/a%20b",
            "s3://b/PROD/year=2027/key=7/R&D/ana",
            "abfss://c@account.dfs.core.windows.net/Users/ana@team",
            "gs://b?google_service_account=/etc/key.json&allow_http=1",
            "s3://${BUCKET}/locks",
            "s3://b/Users/ana@team",
            "s3://b/users/ana@team",
            "s3://b?AWS_REGION=eu-west-1&aws_endpoint=http://127.0.0.1:9000&allow_http=true",
            "s3://b?aws_access_key_id=AKIAIOSFODNN7EXAMPLE&aws_session_token=",
            "s3://b?aws_role_arn=arn:aws:iam::123456789012:role/LockHolder",
            "s3://store.example:9000/lake",
            "s4://b?aws_region=r",
            "/Users/Ana/locks",
        ] {
            assert_eq!(shown_url(url), url);
        }
    }
}
