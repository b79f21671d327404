//! The user's command under `each`: how an item gets into it, and which habits from other tools would
//! do harm there.

use std::ffi::OsString;
use std::os::unix::ffi::{OsStrExt, OsStringExt};

use crate::output::exit::{self, CliError};
use crate::supervisor::job::PLACEHOLDER;

/// What GNU parallel and rush allow between braces, to stand for a part of the item. A number may
/// come first, or stand alone.
const PARTS_OF_ITEMS: [&str; 15] =
    [".", "..", "...", "/", "//", "/.", "/..", "/...", "+/", "+.", "+..", "+...", ":", "%.", "%:"];
/// Likewise for the numbers of jobs and their slots.
const NUMBERS_OF_JOBS: [&str; 5] = ["#", "##", "0#", "%", "0%"];
/// After these, GNU parallel expects items, or files of items.
const LIST_SEPARATORS: [&str; 4] = [":::", ":::+", "::::", "::::+"];

const SHELLS: [&str; 7] = ["sh", "ash", "bash", "dash", "fish", "ksh", "zsh"];

/// The words of the command for `item`. Without a placeholder, the item is the last argument.
pub(super) fn command_for(item: &str, template: &[OsString]) -> Vec<OsString> {
    if !template.iter().any(has_placeholder) {
        return [template, &[item.into()]].concat();
    }
    template.iter().map(|word| fill_in(item, word)).collect()
}

/// Refuses what other tools would replace, and we would pass on as text. The command might succeed with
/// it, and the corrected one would then find every item done.
pub(super) fn check_habits(template: &[OsString]) -> Result<(), CliError> {
    for word in template {
        if let Some(separator) = LIST_SEPARATORS.iter().find(|separator| word == *separator) {
            let message = format!("`each` reads its items from stdin, and not after {separator}");
            return Err(CliError::new(exit::USAGE, message).hint(
                "pipe them in, as in `printf '%s\\n' a b | leaselock each …`; if the colons are meant \
                 as text, put the command into a script",
            ));
        }
        if let Some(placeholder) = foreign_placeholder(&word.to_string_lossy()) {
            let message = format!("`each` knows only the placeholder {{}}, and not {placeholder}");
            return Err(CliError::new(exit::USAGE, message).hint(
                "let a shell work on the item, as in sh -c 'echo \"${LEASELOCK_ITEM%.*}\"'; if the \
                 braces are meant as text, put the command into a script",
            ));
        }
    }
    Ok(())
}

/// Whether the item would become a part of the script of `sh -c`, which reads it as code.
pub(super) fn puts_item_into_script(template: &[OsString]) -> bool {
    let words: Vec<_> = template.iter().map(|word| word.to_string_lossy()).collect();
    let is_shell = |word: &str| SHELLS.contains(&word.rsplit('/').next().unwrap_or(word));
    let Some(shell) = words.iter().position(|word| is_shell(word)) else { return false };

    let is_script_option =
        |word: &str| word.starts_with('-') && !word.starts_with("--") && word.contains('c');
    let from_option = words[shell..].iter().skip_while(|word| !is_script_option(word));
    let mut from_script = from_option.skip_while(|word| word.starts_with('-'));
    from_script.next().is_some_and(|script| script.contains(PLACEHOLDER))
}

fn foreign_placeholder(word: &str) -> Option<&str> {
    word.match_indices('{').find_map(|(start, _)| {
        let (before, rest) = word.split_at(start);
        // These are a variable of the shell, a template of Go, and an escaped brace.
        if before.ends_with(['$', '{', '\\']) {
            return None;
        }
        let inner = &rest[1..rest.find('}')?];
        let is_foreign = match inner.trim_start_matches(|it: char| it == '-' || it.is_ascii_digit())
        {
            "" => is_number_of_source(inner) && !may_be_repeated(before),
            part if PARTS_OF_ITEMS.contains(&part) => true,
            // An expression in Perl, such as `{= s/a/b/ =}`.
            part => {
                NUMBERS_OF_JOBS.contains(&inner) || (part.starts_with('=') && part.ends_with('='))
            }
        };
        is_foreign.then(|| &rest[..inner.len() + 2])
    })
}

/// GNU parallel counts its sources of input from 1, or from -1 backwards.
fn is_number_of_source(text: &str) -> bool {
    matches!(text.trim_start_matches('-').as_bytes(), [b'1'..=b'9'])
}

/// Whether `text` ends like `[0-9]` or `\d`, after which `{3}` belongs to a regular expression.
fn may_be_repeated(text: &str) -> bool {
    matches!(text.as_bytes(), [.., b']' | b')'] | [.., b'\\', _])
}

fn has_placeholder(word: &OsString) -> bool {
    word.to_string_lossy().contains(PLACEHOLDER)
}

/// A word need not be UTF-8, so we cannot use `str::replace`.
fn fill_in(item: &str, word: &OsString) -> OsString {
    let mut filled = Vec::new();
    let mut rest = word.as_bytes();
    while let [first, after_first @ ..] = rest {
        if let Some(after_placeholder) = rest.strip_prefix(PLACEHOLDER.as_bytes()) {
            filled.extend_from_slice(item.as_bytes());
            rest = after_placeholder;
        } else {
            filled.push(*first);
            rest = after_first;
        }
    }
    OsString::from_vec(filled)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn words(template: &[&str]) -> Vec<OsString> {
        template.iter().map(OsString::from).collect()
    }

    #[test]
    fn every_placeholder_is_replaced_once() {
        let command = command_for("{}x", &words(&["cp", "{}", "{{}}/{}"]));
        assert_eq!(command, ["cp", "{}x", "{{}x}/{}x"]);
        assert_eq!(command_for("a b", &words(&["gzip", "-9"])), ["gzip", "-9", "a b"]);
    }

    #[test]
    fn placeholders_of_other_tools_are_told_from_other_braces() {
        let foreign = "{.} {/} {//} {/.} {#} {%} {0#} {1} {-1} {2/.} {..} {+/} {=s/a/b/=} {1=uq=}";
        for placeholder in foreign.split(' ') {
            let word = format!("{{}} out/{placeholder}.png");
            assert_eq!(foreign_placeholder(&word), Some(placeholder));
        }
        let others = r#"{} { }{ ${1} ${#} {{.}} [0-9]{4} \d{2} a\{2\} {0} {100} {1..3} {,.bak} {print} {"a":1}"#;
        for word in others.split(' ') {
            assert_eq!(foreign_placeholder(word), None, "{word}");
        }
    }

    #[test]
    fn only_the_script_of_a_shell_is_code() {
        assert!(puts_item_into_script(&words(&["sh", "-c", "echo {}"])));
        assert!(puts_item_into_script(&words(&["nice", "/bin/bash", "-ec", "--", "cat '{}'"])));
        assert!(!puts_item_into_script(&words(&["sh", "-c", "echo \"$1\"", "sh", "{}"])));
        assert!(!puts_item_into_script(&words(&["sh", "load.sh", "{}"])));
        assert!(!puts_item_into_script(&words(&["wc", "-c", "{}"])));
    }
}
