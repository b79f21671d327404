//! Help layout shared by all subcommands.
//!
//! `-h` must fit on one screen. It shows only the first paragraph of each doc comment, which must
//! fit on one line, and omits options marked `hide_short_help`. `--help` and the man page show
//! everything.
//!
//! The text after the options comes from a file in `help/`. The file's first paragraph holds the
//! examples, which `-h` also shows. Only headings may start in the first column, because the man
//! page turns such lines into sections.

use clap::{Arg, ArgAction};

// Headings of the option groups.
pub(super) const BUSY: &str = "If the lock is busy";
pub(super) const KINDS: &str = "Kinds of locks";
pub(super) const ONCE: &str = "Work that must succeed only once";
pub(super) const DEAD: &str = "Dead holders";
pub(super) const STOP: &str = "Stopping CMD";
pub(super) const GLOBAL: &str = "Global options";

const LAST_LINE: &str = "For all options and the details, use --help instead of -h.";

/// Concatenates the named files in `help/` into the text that ends `--help`.
macro_rules! long {
    ($first:literal $(, $more:literal)*) => {
        concat!(
            include_str!(concat!("help/", $first, ".txt"))
            $(, "\n", include_str!(concat!("help/", $more, ".txt")))*
        )
    };
}

/// Builds the text that ends `-h` from the examples in the named file in `help/`.
macro_rules! short {
    ($name:literal) => {
        $crate::args::help::end_of_short_help($crate::args::help::long!($name))
    };
}

pub(super) use {long, short};

pub(super) fn end_of_short_help(text: &str) -> String {
    let examples: Vec<_> = text.lines().take_while(|line| !line.is_empty()).collect();
    format!("{}\n\n{LAST_LINE}", examples.join("\n"))
}

/// Returns replacements for clap's built-in `--help` and `--version`. The built-in flags can't be
/// hidden from `-h`, where they would take up to four lines.
pub(super) fn flags() -> [Arg; 2] {
    let help = Arg::new("help").short('h').long("help").action(ArgAction::Help);
    let version = Arg::new("version").short('V').long("version").action(ArgAction::Version);
    [help.help("Print a summary (-h) or the full help (--help)"), version.help("Print the version")]
        .map(|flag| flag.global(true).help_heading(GLOBAL).hide_short_help(true))
}

#[cfg(test)]
mod tests {
    use std::path::Path;
    use std::{fs, mem};

    use clap::CommandFactory;
    use clap::error::ErrorKind;

    use super::*;
    use crate::args::{Cli, check_dependencies};

    const SCREEN_LINES: usize = 40;
    const SCREEN_COLUMNS: usize = 80;
    /// The terminal width that turns off clap's wrapping.
    const UNLIMITED: usize = 0;

    /// Returns `leaselock`, `leaselock run`, and so on for every subcommand.
    fn all_commands() -> Vec<String> {
        let mut lines = vec!["leaselock".to_owned()];
        for subcommand in Cli::command().get_subcommands() {
            lines.push(format!("leaselock {}", subcommand.get_name()));
        }
        lines
    }

    fn help(command: &str, flag: &str, columns: usize) -> String {
        let words = command.split(' ').chain([flag]);
        let error = Cli::command().term_width(columns).try_get_matches_from(words).unwrap_err();
        assert_eq!(error.kind(), ErrorKind::DisplayHelp, "{command} {flag}");
        error.to_string()
    }

    /// Extracts the `leaselock` invocations from the "Examples" section and from `$` prompt lines.
    fn examples(help: &str) -> Vec<&str> {
        let section = help.lines().skip_while(|line| *line != "Examples:").skip(1);
        let section = section.take_while(|line| line.is_empty() || line.starts_with(' '));
        let prompts = help.lines().filter(|line| line.starts_with("  $ "));
        section.chain(prompts).filter_map(|line| Some(&line[line.find("leaselock ")?..])).collect()
    }

    /// Splits `call` into words as a shell would, stopping at a pipe, redirection, comment or
    /// similar.
    fn words(call: &str) -> Vec<String> {
        let mut words = Vec::new();
        let mut word = String::new();
        let mut is_quoted = false;
        for character in call.chars() {
            match character {
                '\'' | '"' => is_quoted = !is_quoted,
                '|' | '>' | '#' | ')' | '\\' if !is_quoted => break,
                ' ' if !is_quoted => words.push(mem::take(&mut word)),
                _ => word.push(character),
            }
        }
        words.push(word);
        words.retain(|word| !word.is_empty());
        words
    }

    #[test]
    fn short_help_fits_a_screen_with_one_line_for_each_option() {
        for command in all_commands() {
            let text = help(&command, "-h", SCREEN_COLUMNS);
            assert!(text.lines().count() <= SCREEN_LINES, "too many lines:\n{text}");
            assert_eq!(text, help(&command, "-h", UNLIMITED), "a line is wrapped:\n{text}");
            let fits = |line: &str| line.chars().count() <= SCREEN_COLUMNS;
            assert!(text.lines().all(fits), "a line is too long:\n{text}");
            assert_eq!(text.lines().last(), Some(LAST_LINE), "{command}");
        }
    }

    #[test]
    fn every_command_has_an_example_of_itself() {
        for command in all_commands() {
            for flag in ["-h", "--help"] {
                let text = help(&command, flag, UNLIMITED);
                assert!(examples(&text).iter().any(|call| call.starts_with(&command)), "{text}");
            }
        }
    }

    #[test]
    fn examples_are_valid_command_lines() {
        for command in all_commands() {
            for call in examples(&help(&command, "--help", UNLIMITED)) {
                let call = call.replace("$holder", "b3ededbc-3f0d-482b-b7a0-204ff4db74f8");
                let matches = Cli::command().try_get_matches_from(words(&call));
                let matches = matches.unwrap_or_else(|error| panic!("{call}: {error}"));
                assert!(check_dependencies(&matches).is_ok(), "{call}");
            }
        }
    }

    #[test]
    fn help_texts_fit_a_terminal_and_indent_all_but_headings() {
        let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("src/args/help");
        for entry in fs::read_dir(folder).unwrap() {
            for line in fs::read_to_string(entry.unwrap().path()).unwrap().lines() {
                assert!(line.chars().count() <= SCREEN_COLUMNS, "clap would wrap {line:?}");
                let is_text = line.is_empty() || line.starts_with("  ");
                assert!(is_text || line.ends_with(':'), "{line:?} is no heading");
            }
        }
    }
}
