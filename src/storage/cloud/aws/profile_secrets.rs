//! Finds the words in a profile that no error may quote.
//!
//! A secret gets into the value of another key if its line is indented or has lost its line break, or if it
//! is pasted behind the wrong key. boto3 may work with such a profile, so we use the value as it is. But
//! our messages quote values, and so do STS and a `credential_process` when they refuse one.

use std::path::Path;

use crate::storage::config::redact::is_plain;

/// How the name of a secret ends, be it a key of a profile, an environment variable or an option.
const SECRET_ENDINGS: [&str; 4] = ["key", "password", "secret", "token"];

/// The words in the `value` of a `key` that may be secrets.
pub(super) fn in_value(key: &str, value: &str) -> Vec<String> {
    let mut secrets = Vec::new();
    let mut previous = key;
    for (index, line) in value.lines().enumerate() {
        let is_separator = |sign: char| sign.is_whitespace() || matches!(sign, '=' | '"' | '\'');
        for word in line.split(is_separator).filter(|word| !word.is_empty()) {
            // A password can look like any other word, so its place has to give it away.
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

/// Whether `word` is plain, or the name of a role, a setting or a file.
fn looks_harmless(word: &str) -> bool {
    let is_in_name = |sign: char| sign.is_ascii_uppercase() || sign == '_';
    let is_variable = word.contains('_') && word.chars().all(is_in_name);
    // A secret key may have slashes too, but they lead to no directory below the root.
    let is_directory = |path: &Path| path.parent().is_some() && path.is_dir();

    is_plain(word)
        || is_variable
        || word.starts_with("arn:")
        || Path::new(word).ancestors().any(is_directory)
}
