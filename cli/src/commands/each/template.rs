//! The user's command under `each`: how an item gets into it, and which habits from other tools would
//! do harm there.

use std::ffi::OsString;
use std::os::unix::ffi::{OsStrExt, OsStringExt};

use crate::output::exit::{self, CliError};
use crate::supervisor::job::PLACEHOLDER;
use crate::sys::shell::is_shell;

/// What GNU parallel and rush allow between braces, to stand for a part of the item. A number may
/// come first, or stand alone.
const PARTS_OF_ITEMS: [&str; 15] =
    [".", "..", "...", "/", "//", "/.", "/..", "/...", "+/", "+.", "+..", "+...", ":", "%.", "%:"];
/// Likewise for the numbers of jobs and their slots.
const NUMBERS_OF_JOBS: [&str; 5] = ["#", "##", "0#", "%", "0%"];
/// After these, GNU parallel expects items, or files of items.
const LIST_SEPARATORS: [&str; 4] = [":::", ":::+", "::::", "::::+"];

/// The words of the command for `item`. Without a placeholder, the item is the last argument.
pub(super) fn command_for(item: &str, template: &[OsString]) -> Vec<OsString> {
    if !template.iter().any(has_placeholder) {
        return [template, &[item.into()]].concat();
    }
    template.iter().map(|word| fill_in(item, word)).collect()
}

/// Refuses what other tools would replace, and we would pass on as text. The command might succeed with
/// it, and the corrected one would then find every item done.
///
/// Also refuses `{}` in the script of a shell, which would execute whatever an item contains.
pub(super) fn check_habits(template: &[OsString]) -> Result<(), CliError> {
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
    if puts_item_into_script(template) {
        let message = "the item would become part of the shell script and be executed as code";
        return Err(CliError::new(exit::USAGE, message).hint(
            "write \"$LEASELOCK_ITEM\" in place of {}, and put the script in single quotes",
        ));
    }
    Ok(())
}

/// Whether the item would become a part of the script of `sh -c`, which reads it as code. The shell
/// may stand anywhere, because programs such as `nice` and `docker run` start it.
fn puts_item_into_script(template: &[OsString]) -> bool {
    let command = command_for(PLACEHOLDER, template);
    let words: Vec<_> = command.iter().map(|word| word.to_string_lossy()).collect();
    let words: Vec<&str> = words.iter().map(AsRef::as_ref).collect();

    let shells = (0..words.len()).filter(|&position| is_shell(words[position]));
    let mut scripts = shells.filter_map(|position| script_among(&words[position + 1..]));
    scripts.any(|script| script.contains(PLACEHOLDER))
}

/// The script among the `arguments` of a shell. That is the first operand, if an option before it has
/// a `c`. Otherwise the operand names a file, and all later options are meant for that.
fn script_among<'a>(arguments: &[&'a str]) -> Option<&'a str> {
    let mut has_script = false;
    let mut arguments = arguments.iter().copied();
    let operand = loop {
        let argument = arguments.next()?;
        match argument {
            "-" | "--" => break arguments.next()?,
            // These two forms are those of fish.
            "--command" => has_script = true,
            _ if argument.starts_with("--command=") => return Some(argument),
            "--init-file" | "--rcfile" => {
                arguments.next();
            }
            _ if argument.starts_with("--") => {}
            _ if argument.starts_with(['-', '+']) => {
                has_script |= argument.contains('c');
                // Each of these takes the next word, as in `-euo pipefail`.
                for _ in argument.matches(['o', 'O']) {
                    arguments.next();
                }
            }
            _ => break argument,
        }
    };
    has_script.then_some(operand)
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
        let is_code = |line: &str| puts_item_into_script(&words(&Vec::from_iter(line.split(' '))));
        for line in [
            "sh -c {}",
            "sh -c",
            "nice /bin/bash -ec -- x{}",
            "bash -euo pipefail -c x{}",
            "bash -c -o pipefail +O extglob x{}",
            "bash --norc --rcfile file -lc x{}",
            "bash wrapper.sh sh -c x{}",
            "fish --command=x{}",
            "/bin/ksh93 -c x{}",
            "zsh-5.9 -c x{}",
        ] {
            assert!(is_code(line), "{line}");
        }
        for line in [
            "sh -c script",
            "sh -c script sh {}",
            "bash -euo pipefail -c script bash {}",
            "bash load.sh -c {}",
            "bash -o noclobber {}",
            "bash --norc -- -c {}",
            "wc -c {}",
            "sha256 -c {}",
        ] {
            assert!(!is_code(line), "{line}");
        }
    }
}
