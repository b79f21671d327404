//! Substitutes an item into the command template of `each`, and rejects syntax from other tools
//! that would be harmful here.

use std::ffi::OsString;
use std::os::unix::ffi::{OsStrExt, OsStringExt};

use leaselock::text::is_plain;

use crate::output::exit::{self, CliError};
use crate::programs::scripts::{self, PLACEHOLDER};
use crate::programs::{ScriptRunner, with_words};

/// Placeholders that GNU parallel and rush replace with part of the item, without their braces.
/// Each may be preceded by a number, and a number alone is a placeholder too.
const PARTS_OF_ITEMS: [&str; 15] =
    [".", "..", "...", "/", "//", "/.", "/..", "/...", "+/", "+.", "+..", "+...", ":", "%.", "%:"];
/// Their placeholders for job numbers and job slots.
const NUMBERS_OF_JOBS: [&str; 5] = ["#", "##", "0#", "%", "0%"];
/// GNU parallel's separators, which are followed by items or by files of items.
const LIST_SEPARATORS: [&str; 4] = [":::", ":::+", "::::", "::::+"];

/// Builds the command for `item`. If the template has no placeholder, appends the item as the last
/// argument.
pub(super) fn command_for(item: &str, template: &[OsString]) -> Vec<OsString> {
    if !template.iter().any(has_placeholder) {
        return [template, &[item.into()]].concat();
    }
    template.iter().map(|word| fill_in(item, word)).collect()
}

/// Rejects syntax that other tools would expand but that we would pass through literally. The
/// command might succeed anyway, and the corrected command would then find every item already done.
///
/// Also rejects `{}` inside a shell script, where the shell would execute the item as code.
pub(super) fn check_common_mistakes(template: &[OsString]) -> Result<(), CliError> {
    for word in template {
        if let Some(separator) = LIST_SEPARATORS.iter().find(|separator| word == *separator) {
            let message = format!("`each` reads its items from stdin, and not after {separator}");
            return Err(CliError::new(exit::USAGE, message).hint(
                "pipe them in, as in `printf '%s\\n' a b | leaselock each …`; if the colons are literal, put the command in a script",
            ));
        }
        if let Some(placeholder) = foreign_placeholder(&word.to_string_lossy()) {
            let message =
                format!("`each` supports only the placeholder {{}}, and not {placeholder}");
            return Err(CliError::new(exit::USAGE, message).hint(
                "let a shell work on the item, as in sh -c 'echo \"${LEASELOCK_ITEM%.*}\"'; if the braces are literal, put the command in a script",
            ));
        }
    }
    if inspect(template, scripts::is_item_in_script_of_shell) {
        let message = "the item would become part of the shell script and be executed as code";
        return Err(CliError::new(exit::USAGE, message).hint(
            "write \"$LEASELOCK_ITEM\" in place of {}, and put the script in single quotes",
        ));
    }
    Ok(())
}

/// Rejects `echo` as the program. Users of xargs put it before a command to preview it, but here
/// its success would mark every item as done.
pub(super) fn check_not_echo(template: &[OsString]) -> Result<(), CliError> {
    let program = template.first().map_or_default(|word| word.to_string_lossy());
    if program != "echo" && !program.ends_with("/bin/echo") {
        return Ok(());
    }
    let message = "`echo` would mark every item as done, so a later command would skip them all";
    Err(CliError::new(exit::USAGE, message).hint(
        r"to preview the commands, use --dry-run; to print each new item once, use printf '%s\n'",
    ))
}

/// Returns the program, such as `su -c` or `ssh`, whose shell would split, expand or execute `item`.
///
/// An item that needs no quoting is safe there. We can't quote the others ourselves, because the
/// script may have its own quotes around the placeholder, and we don't know which shell reads it.
pub(super) fn misreader_of(item: &str, template: &[OsString]) -> Option<ScriptRunner> {
    if is_plain(item) {
        return None;
    }
    // `%` means nothing to a shell, but ssh expands it in a setting.
    if is_plain(&item.replace('%', "_")) && !inspect(template, scripts::is_item_in_setting_of_ssh) {
        return None;
    }
    inspect(template, ScriptRunner::find)
}

/// Calls `look` with the words of the command, with the placeholder wherever the item would be.
fn inspect<T>(template: &[OsString], look: impl FnOnce(&[&str]) -> T) -> T {
    with_words(&command_for(PLACEHOLDER, template), look)
}

fn foreign_placeholder(word: &str) -> Option<&str> {
    word.match_indices('{').find_map(|(start, _)| {
        let (before, rest) = word.split_at(start);
        // Skip shell variables, Go templates and escaped braces.
        if before.ends_with(['$', '{', '\\']) {
            return None;
        }
        let inner = &rest[1..rest.find('}')?];
        let is_foreign = match inner.trim_start_matches(|it: char| it == '-' || it.is_ascii_digit())
        {
            "" => is_number_of_source(inner) && !may_be_repeated(before),
            part if PARTS_OF_ITEMS.contains(&part) => true,
            // A job number, or a Perl expression such as `{= s/a/b/ =}`.
            part => {
                NUMBERS_OF_JOBS.contains(&inner) || (part.starts_with('=') && part.ends_with('='))
            }
        };
        is_foreign.then(|| &rest[..inner.len() + 2])
    })
}

/// Whether `text` numbers a GNU parallel input source. These count from 1, or backwards from -1.
fn is_number_of_source(text: &str) -> bool {
    matches!(text.trim_start_matches('-').as_bytes(), [b'1'..=b'9'])
}

/// Whether `text` ends with something like `[0-9]` or `\d`, so that a following `{3}` is a regex
/// quantifier.
fn may_be_repeated(text: &str) -> bool {
    matches!(text.as_bytes(), [.., b']' | b')'] | [.., b'\\', _])
}

fn has_placeholder(word: &OsString) -> bool {
    word.to_string_lossy().contains(PLACEHOLDER)
}

/// Replaces each placeholder in `word` with `item`. `word` may not be valid UTF-8, which rules out
/// `str::replace`.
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
    fn appended_item_may_be_code_too() {
        assert!(check_common_mistakes(&words(&["sh", "-c"])).is_err());
        assert_eq!(misreader_of("a b", &words(&["su", "-c"])), Some(ScriptRunner::Su));
        assert_eq!(misreader_of("a b", &words(&["ssh", "host", "rm"])), Some(ScriptRunner::Ssh));
        assert_eq!(misreader_of("a b", &words(&["su", "ana", "-c", "script"])), None);
    }

    #[test]
    fn only_an_item_that_needs_quoting_is_misread() {
        let template = words(&["ssh", "host", "rm", "{}"]);
        for item in ["a.csv", "in/2027-01-04T00:00+01:00", "day=1,b_c", "ana@host", "Zoë"] {
            assert_eq!(misreader_of(item, &template), None, "{item}");
        }
        for special in " \t\n;&|<>()$`\\\"'*?[]{}~#!".chars() {
            assert!(misreader_of(&format!("a{special}"), &template).is_some(), "{special}");
        }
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
}
