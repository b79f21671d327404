//! Decides which parts of a user's settings may be shown, and finds secrets in the wrong place.
//!
//! A typo can put a secret anywhere in a setting, so it isn't enough to hide the places where
//! secrets belong. Instead, we show a setting only if we could parse it or if it's *plain*. Hiding
//! too much does little harm, because the user can look up the value where it was set.

use std::path::Path;

use crate::secrets::detection::{
    HIDDEN, SECRET_NAMES, decoded, ends_with_any, has_secret_option, is_plain, is_plain_in_capitals,
};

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

/// Values that set a boolean or unset an option. They're safe to show under any option name.
const SWITCH_VALUES: [&str; 9] = ["", "0", "1", "false", "no", "off", "on", "true", "yes"];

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

fn is_public(option: &str) -> bool {
    ends_with_any(option, &PUBLIC_OPTIONS)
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
    let user = before_at.trim_prefix("://");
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

/// Whether `name` is a non-secret option whose `value` accidentally includes a secret option.
pub fn has_swallowed_secret(name: &str, value: &str) -> bool {
    is_public(name) && has_secret_option(value)
}

/// Returns the part of a URL before its query or fragment. This removes the options, but not a
/// password before the host.
pub fn before_query(text: &str) -> &str {
    text.split(['?', '#']).next().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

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
