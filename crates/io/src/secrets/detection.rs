//! Tells which names and words may be secrets.

use std::borrow::Cow;

use percent_encoding::percent_decode_str;

/// The placeholder shown instead of a possible secret.
pub const HIDDEN: &str = "(hidden)";

/// Name suffixes of the clouds' secrets, as used in options, connection strings and signed URLs.
pub(super) const SECRET_NAMES: [&str; 20] = [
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

/// The maximum length of a word in plain text, in bytes. This fits a Cloudflare account ID, but not
/// a Cloudflare secret key, which is twice as long.
const MAX_PLAIN_WORD: usize = 32;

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

pub(super) fn has_secret_option(text: &str) -> bool {
    let mut before_equals_signs = text.rsplit('=').skip(1);
    before_equals_signs.any(|before| ends_with_any(before.trim_end(), &SECRET_NAMES))
}

/// Whether `word` could be a cloud secret key. The shortest have about 30 characters.
#[cfg(feature = "__http")]
pub(crate) fn may_be_key(word: &str) -> bool {
    word.len() >= 24 && !is_plain(word)
}

pub(super) fn ends_with_any(name: &str, endings: &[&str]) -> bool {
    let name = name.to_ascii_lowercase();
    endings.iter().any(|ending| name.ends_with(ending))
}

/// Whether `text` looks like an ordinary path or address, such as
/// `http://store.example:9000/My-Locks`. No cloud key has only such short words and punctuation.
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
pub(super) fn is_plain_in_capitals(text: &str) -> bool {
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

pub(super) fn decoded(text: &str) -> Cow<'_, str> {
    percent_decode_str(text).decode_utf8_lossy()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn is_secret_goes_by_the_name() {
        for name in ["AWS_SESSION_TOKEN", "azure_storage_sas_key", "connection_string"] {
            assert!(is_secret(name), "{name}");
        }
        for name in ["aws_region", "aws_access_key_id", "azure_storage_account_name"] {
            assert!(!is_secret(name), "{name}");
        }
    }
}
