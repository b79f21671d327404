//! Refuses keys that were made from a missing value.
//!
//! Most languages turn a missing value into a word without complaint, as in `pay/undefined`. All
//! requests that lack the value then share one key, so the second customer gets the receipt of the
//! first and is never charged. The word often comes from another program, such as a browser or
//! `jq`, so every language looks for the words of all.

use proto::types::error::{Error, ErrorKind, Result};

/// What Python and Rust, JavaScript, JSON, Java and Go print. `[object` begins the text of any
/// JavaScript object that has none of its own.
const MISSING_VALUES: [&str; 6] = ["None", "undefined", "null", "NaN", "[object", "<nil>"];

/// Refuses a key that looks as if it was made from a missing value, such as `pay/undefined`.
///
/// [`Once`](crate::once::Once) does this by itself. The function is for a binding to another language,
/// which passes that language's words for a missing value as `more_words`, beside `None`,
/// `undefined`, `null`, `NaN`, `[object` and `<nil>`. Case matters, and a word does not count inside
/// a longer run of ASCII letters and digits, as in `nullable`.
///
/// # Errors
/// [`InvalidName`](ErrorKind::InvalidName): the key has one of the words.
#[doc(hidden)]
pub fn check_key(key: &str, more_words: &[&str]) -> Result<()> {
    let Some(word) = MISSING_VALUES.iter().chain(more_words).find(|word| has_word(key, word))
    else {
        return Ok(());
    };
    let message = format!(
        "the key {key:?} has the word {word:?}, so all callers that lack a value could share one \
         result"
    );
    let hint = "check for the missing value before you make the key; if the word is meant, use the \
                option trust_key (--trust-key in the CLI)";
    Err(Error::new(ErrorKind::InvalidName, message).with_hint(hint))
}

fn has_word(text: &str, word: &str) -> bool {
    let is_letter = |character: char| character.is_ascii_alphanumeric();
    let are_joined =
        |left: &str, right: &str| left.ends_with(is_letter) && right.starts_with(is_letter);
    text.match_indices(word).any(|(start, _)| {
        !are_joined(&text[..start], word) && !are_joined(word, &text[start + word.len()..])
    })
}
