//! Rejects keys that can't tell orders apart, because a value is missing or was never filled in.
//!
//! Most languages silently format a missing value as a word, giving a key like `pay/undefined`. All
//! requests that lack the value then share that key, so the second customer gets the first one's
//! receipt and is never charged. The word often comes from another program, such as a browser or
//! `jq`, so we check for every language's words regardless of the caller's language.
//!
//! Forgetting to format the string at all, as in `"pay/{order}"`, has the same effect.

use proto::types::error::{Error, ErrorKind, Result};

/// How Python, Rust, JavaScript, JSON, Java and Go print a missing value. `[object` is the start of
/// a JavaScript object's default string form.
const MISSING_VALUES: [&str; 6] = ["None", "undefined", "null", "NaN", "[object", "<nil>"];

/// Rejects a key that appears to be built from a missing value, such as `pay/undefined`, or that
/// has an unfilled placeholder, such as `pay/{order}`.
///
/// [`Once`](crate::once::Once) does this automatically. This function is for language bindings,
/// which pass their language's words for a missing value as `more_words`. Those are checked in
/// addition to `None`, `undefined`, `null`, `NaN`, `[object` and `<nil>`.
///
/// Matching is case-sensitive, and ignores a word inside a longer run of ASCII letters and digits,
/// as in `nullable`.
///
/// # Errors
/// Returns [`InvalidName`](ErrorKind::InvalidName) if the key contains one of the words, or a
/// placeholder.
#[doc(hidden)]
pub fn check_key(key: &str, more_words: &[&str]) -> Result<()> {
    if let Some(content) = placeholder_in(key) {
        let message = format!(
            "the key {key:?} has the unfilled placeholder {{{}}}, so all callers would share one \
             result",
            content.escape_debug()
        );
        let hint = "build the key with format!, an f-string or a template literal; if the braces \
                    are intended, use the option trust_key (--trust-key in the CLI)";
        return Err(Error::new(ErrorKind::InvalidName, message).with_hint(hint));
    }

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

/// Returns the text in the first pair of braces that looks like a variable, as in `{order}`,
/// `${order.id}`, `{n:04}`, `{$order}` or `{{ order }}`.
fn placeholder_in(key: &str) -> Option<&str> {
    let mut contents = key.split('{').skip(1).filter_map(|rest| Some(rest.split_once('}')?.0));
    contents.find(|content| {
        let name = content.trim_start_matches([' ', '$']);
        name.starts_with(|first: char| first.is_alphabetic() || first == '_') && !is_guid(content)
    })
}

/// Whether `text` is a GUID, which Windows and .NET print in braces.
fn is_guid(text: &str) -> bool {
    let digits = text.replace('-', "");
    digits.len() == 32 && digits.chars().all(|digit| digit.is_ascii_hexdigit())
}

fn has_word(text: &str, word: &str) -> bool {
    let is_letter = |character: char| character.is_ascii_alphanumeric();
    let are_joined =
        |left: &str, right: &str| left.ends_with(is_letter) && right.starts_with(is_letter);
    text.match_indices(word).any(|(start, _)| {
        !are_joined(&text[..start], word) && !are_joined(word, &text[start + word.len()..])
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn braces_around_a_variable_are_refused() {
        for key in [
            "pay/{order}",
            "pay/${order.id}",
            "pay/{n:04}",
            "pay/{_id!r}/x",
            "pay/{order[0]}",
            "pay/#{order}",
            "pay/{$order}",
            "pay/${{ github.sha }}",
            "pay/{größe}",
            "{a3bb189e-8bf9-3888-9912-ace4e6543002}/{order}",
        ] {
            assert_eq!(check_key(key, &[]).unwrap_err().kind(), ErrorKind::InvalidName, "{key}");
        }
    }

    #[test]
    fn braces_around_a_value_are_accepted() {
        for key in [
            "pay/{a3bb189e-8bf9-3888-9912-ace4e6543002}",
            "pay/{A3BB189E8BF938889912ACE4E6543002}",
            "pay/{3f2504e0-4f89-11d3-9a0c-0305e82c3301}",
            "pay/{42}",
            r#"pay/{"order":42}"#,
            "pay/{order",
            "pay/order}",
        ] {
            assert!(check_key(key, &[]).is_ok(), "{key}");
        }
    }
}
