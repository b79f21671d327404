//! Keeps secrets out of messages, logs and variables.

/// Removes query and user from every URL in `text`, and the query from words that only resemble a URL. They may
/// contain credentials, and errors often contain the whole URL.
pub(crate) fn redact(text: &str) -> String {
    text.split_inclusive(is_no_part_of_a_url).map(redact_word).collect()
}

fn redact_word(word: &str) -> String {
    let (body, end) = word.split_at(word.trim_end_matches(is_url_end).len());
    let (scheme, rest) = match body.find("://") {
        Some(at) => body.split_at(at + 3),
        None => ("", body),
    };
    let (place, query) = rest.split_at(rest.find(['?', '#']).unwrap_or(rest.len()));
    if scheme.is_empty() && !query.contains('=') {
        return word.to_owned();
    }
    let authority = place.find('/').unwrap_or(place.len());
    let user = place[..authority].rfind('@').filter(|_| !scheme.is_empty());
    let place = user.map_or(place, |at| &place[at + 1..]);
    let query = if query.is_empty() { "" } else { "?…" };
    format!("{scheme}{place}{query}{end}")
}

/// Punctuation after a URL that belongs to the sentence.
fn is_url_end(c: char) -> bool {
    is_no_part_of_a_url(c) || matches!(c, '\'' | '(' | ')')
}

fn is_no_part_of_a_url(c: char) -> bool {
    c.is_whitespace() || matches!(c, '"' | '`' | '>' | '<')
}

/// Replaces a secret.
const HIDDEN: &str = "(hidden)";

/// Whether the value of this store option is a secret. In doubt it is: its source still has the value.
pub(crate) fn is_secret(option: &str) -> bool {
    let name = option.to_ascii_lowercase();
    let words = ["secret", "password", "token", "key", "credential", "signature", "sas"];
    let is_whole = |word: &str| ["sig", "pass", "auth", "authorization"].contains(&word);
    // An escaped name may be one of these.
    let suspect = name.contains('%')
        || words.iter().any(|word| name.contains(word))
        || name.split(['_', '-', '.']).any(is_whole);
    // The id of an access key is no secret, and helps if access is denied.
    suspect && !name.ends_with("_id")
}

/// The value of a store option without secrets.
pub(crate) fn shown_option<'a>(name: &str, value: &'a str) -> &'a str {
    if is_secret(name) || has_user(value) { HIDDEN } else { value }
}

/// The URL of a store without user and secret options.
pub(crate) fn shown_url(url: &str) -> String {
    // Any part of another text may be a secret.
    let Some((scheme, rest)) = url.split_once("://") else { return HIDDEN.to_owned() };
    // Stores ignore the fragment.
    let (rest, _) = rest.split_once('#').unwrap_or((rest, ""));
    let (place, query) = rest.split_once('?').unwrap_or((rest, ""));
    let (authority, path) = place.split_at(place.find('/').unwrap_or(place.len()));
    let place = match authority.rsplit_once('@') {
        Some((user, host)) if !is_container(scheme, user) => {
            format!("{scheme}://{HIDDEN}@{host}{path}")
        }
        _ => format!("{scheme}://{place}"),
    };
    let options = query.split('&').map(|option| match option.split_once('=') {
        // Perhaps a secret without its name.
        None | Some(("", _)) => HIDDEN.to_owned(),
        Some((name, value)) => format!("{name}={}", shown_option(name, value)),
    });
    let options = options.collect::<Vec<_>>().join("&");
    if query.is_empty() { place } else { format!("{place}?{options}") }
}

/// `abfs://container@account` has no user.
fn is_container(scheme: &str, user: &str) -> bool {
    matches!(scheme, "abfs" | "abfss") && !user.contains(':')
}

/// Whether an endpoint has a user, and perhaps a password, before its host.
fn has_user(value: &str) -> bool {
    value.contains('@') || value.to_ascii_lowercase().contains("%40")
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
    fn is_secret_goes_by_the_name() {
        for name in [
            "aws_secret_access_key",
            "AWS_SESSION_TOKEN",
            "azure_storage_account_key",
            "azure_storage_sas_key",
            "azure_client_secret",
            "google_service_account_key",
            "aws_secrt_acces_key",
            "sig",
            "my_password",
        ] {
            assert!(is_secret(name), "{name}");
        }
        for name in
            ["aws_region", "aws_access_key_id", "aws_endpoint", "azure_storage_account_name"]
        {
            assert!(!is_secret(name), "{name}");
        }
    }

    #[test]
    fn shown_url_hides_only_secrets() {
        for (url, shown) in [
            (
                "s3://b/p?aws_region=r&aws_secret_access_key=S",
                "s3://b/p?aws_region=r&aws_secret_access_key=(hidden)",
            ),
            ("s3://user:S@b/p@q", "s3://(hidden)@b/p@q"),
            ("s3://S@b", "s3://(hidden)@b"),
            ("s3://b?aws_endpoint=http://u:S@h", "s3://b?aws_endpoint=(hidden)"),
            ("s3://b?S", "s3://b?(hidden)"),
            ("s3://b#S", "s3://b"),
            ("s3://b?a=b#S", "s3://b?a=b"),
            ("S", "(hidden)"),
            ("s3://b?%73ecret=S", "s3://b?%73ecret=(hidden)"),
        ] {
            assert_eq!(shown_url(url), shown, "{url}");
        }
        for url in
            ["abfss://c@account.dfs.core.windows.net/p", "file:///a/b", "s3://b?aws_region=r"]
        {
            assert_eq!(shown_url(url), url);
        }
        assert_eq!(shown_url("abfs://c:S@a"), "abfs://(hidden)@a");
    }
}
