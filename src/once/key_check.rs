//! Rejects keys that can't tell orders apart, because a value is missing or was never filled in.
//!
//! Most languages silently format a missing value as a word, giving a key like `pay/undefined`. All
//! requests that lack the value then share that key, so the second customer gets the first one's
//! receipt and is never charged. The word often comes from another program, such as a browser or
//! `jq`, so we check for every language's words regardless of the caller's language.
//!
//! A variable that nothing expanded, as in `pay/{order}` or `pay/${ORDER}`, has the same effect.

use proto::types::error::{Error, ErrorKind, Result};

use crate::storage::key::unexpanded::{AZURE_CONTAINERS, Written, variables_in};

/// How Python, Rust, JavaScript, JSON, Java and Go print a missing value. `[object` is the start of
/// a JavaScript object's default string form.
const MISSING_VALUES: [&str; 6] = ["None", "undefined", "null", "NaN", "[object", "<nil>"];

/// Rejects a key with a variable that nothing expanded, such as `pay/{order}` or `pay/$(date)`.
///
/// [`Once`](crate::once::Once) does this automatically. This function is for the CLI, whose rule is
/// stricter, and for bindings that check a template instead of the finished key.
///
/// # Errors
/// Returns [`InvalidName`](ErrorKind::InvalidName), naming the variable.
#[doc(hidden)]
pub fn check_expanded(key: &str, written: Written) -> Result<()> {
    let Some(variable) = variables_in(key, written).find(|it| !AZURE_CONTAINERS.contains(it))
    else {
        return Ok(());
    };
    let message = format!(
        "the key {key:?} contains {variable:?}, which looks like a variable that nothing expanded, \
         so all callers could share one result"
    );
    let hint = "fill in the value with a shell (sh -c), format!, an f-string or a template literal; \
                to keep this very key and its records, use the option trust_key (--trust-key in \
                the CLI)";
    Err(Error::new(ErrorKind::InvalidName, message).with_hint(hint))
}

/// Rejects a key that appears to be built from a missing value, such as `pay/undefined`.
///
/// [`Once`](crate::once::Once) does this automatically. This function is for language bindings,
/// which pass their language's words for a missing value as `more_words`. Those are checked in
/// addition to `None`, `undefined`, `null`, `NaN`, `[object` and `<nil>`.
///
/// Matching is case-sensitive, and ignores a word inside a longer run of ASCII letters and digits,
/// as in `nullable`.
///
/// # Errors
/// Returns [`InvalidName`](ErrorKind::InvalidName) if the key contains one of the words.
#[doc(hidden)]
pub fn check_values(key: &str, more_words: &[&str]) -> Result<()> {
    let Some(word) = MISSING_VALUES.iter().chain(more_words).find(|word| has_word(key, word))
    else {
        return Ok(());
    };
    let message = format!(
        "the key {key:?} contains the word {word:?}, so all callers that lack a value could share \
         one result"
    );
    let hint = "check for the missing value before you build the key; if the word is intended, \
                use the option trust_key (--trust-key in the CLI)";
    Err(Error::new(ErrorKind::InvalidName, message).with_hint(hint))
}

/// Applies both checks to a key or a batch's prefix from a Rust program.
pub(crate) fn check_key(key: &str) -> Result<()> {
    check_expanded(key, Written::InCode)?;
    check_values(key, &[])
}

fn has_word(text: &str, word: &str) -> bool {
    let is_letter = |character: char| character.is_ascii_alphanumeric();
    let are_joined =
        |left: &str, right: &str| left.ends_with(is_letter) && right.starts_with(is_letter);
    text.match_indices(word).any(|(start, _)| {
        !are_joined(&text[..start], word) && !are_joined(word, &text[start + word.len()..])
    })
}
