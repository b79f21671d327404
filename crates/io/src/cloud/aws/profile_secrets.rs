//! Finds the words in a profile that must be redacted from error messages.
//!
//! A secret can end up in another key's value if its line is accidentally indented, if a line break
//! is lost, or if it's pasted after the wrong key. boto3 may still work with such a profile, so we
//! use the value as is. However, our error messages quote values, and so do STS and a
//! `credential_process` when they reject one.

use std::path::Path;

use crate::config::redact::is_plain;

/// Suffixes that mark a profile key, environment variable or option as holding a secret.
const SECRET_ENDINGS: [&str; 4] = ["key", "password", "secret", "token"];

/// Returns the words in `value` that may be secrets. `key` is the key that the value belongs to.
pub(super) fn in_value(key: &str, value: &str) -> Vec<String> {
    let mut secrets = Vec::new();
    let mut previous = key;
    for (index, line) in value.lines().enumerate() {
        let is_separator = |sign: char| sign.is_whitespace() || matches!(sign, '=' | '"' | '\'');
        for word in line.split(is_separator).filter(|word| !word.is_empty()) {
            // A password can look like any other word, so we also go by its position.
            let is_alone_on_continued_line = index > 0 && word == line;
            if names_secret(previous) || is_alone_on_continued_line || !looks_harmless(word) {
                secrets.push(word.to_owned());
            }
            previous = word;
        }
    }
    secrets
}

fn names_secret(word: &str) -> bool {
    let name = word.trim_end_matches(':').to_ascii_lowercase();
    SECRET_ENDINGS.iter().any(|ending| name.ends_with(ending))
}

/// Whether `word` looks like ordinary text, a role ARN, a variable name or a file path.
fn looks_harmless(word: &str) -> bool {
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
