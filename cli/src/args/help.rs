//! Help layout shared by all subcommands.
//!
//! `-h` must fit on one screen. It shows only the first paragraph of each doc comment, which must
//! fit on one line, and omits options marked `hide_short_help`. `--help` shows every option, in at
//! most 1,200 words. Longer passages belong in `docs/reference/run.md`, which the man page
//! includes.
//!
//! The text after the options comes from a file in `help/`. The file's first paragraph holds the
//! examples, which `-h` also shows. Only headings may start in the first column, because the man
//! page turns such lines into sections.

use clap::{Arg, ArgAction, Command};

// Headings of the option groups.
pub(super) const BUSY: &str = "If the lock is busy";
pub(super) const KINDS: &str = "Kinds of locks";
pub(super) const ONCE: &str = "Work that must succeed only once";
pub(super) const DEAD: &str = "Dead holders";
pub(super) const STOP: &str = "Stopping CMD";
pub(super) const GLOBAL: &str = "Global options";

/// The groups of subcommands in `leaselock --help`.
const GROUPS: [(&str, &[&str]); 5] = [
    ("Run work", &["run", "each", "elect"]),
    ("Look", &["status", "ls", "show", "history"]),
    ("Repair", &["break", "forget", "retire", "resize", "prune"]),
    ("Set up", &["init", "doctor", "config", "completions", "man"]),
    ("Advanced", &["hold", "acquire", "renew", "release", "escape"]),
];

/// How many of the groups get a line per subcommand in `-h`. The rest wouldn't fit on the screen.
const GROUPS_IN_SHORT_HELP: usize = 3;

/// The subcommands whose `--help` only summarises the options that they share with `run`, to leave
/// room for their own details.
const SUMMARISING: [&str; 2] = ["each", "hold"];

const LAST_LINE: &str = "For all options and the details, use --help instead of -h.";

/// Returns the named file in `help/`, which is the text that ends `--help`.
macro_rules! long {
    ($name:literal) => {
        include_str!(concat!("help/", $name, ".txt"))
    };
}

/// Builds the text that ends `-h` from the examples in the named file in `help/`.
macro_rules! short {
    ($name:literal) => {
        $crate::args::help::end_of_short_help($crate::args::help::long!($name))
    };
}

pub(super) use {long, short};

/// Groups the subcommands in the help of `root`, and explains shared options only once.
///
/// The man pages and the completions don't use this, since each of them must be complete.
pub(super) fn arrange(mut root: Command) -> Command {
    // Copies the global options into the subcommands, where we can then hide them.
    root.build();
    let run = root.find_subcommand("run").expect("`run` exists").clone();

    // clap can't group subcommands, so we pass our own list as the text "before" the help.
    let heading = *root.get_styles().get_header();
    let template = format!(
        "{{about-with-newline}}\n{{usage-heading}} {{usage}}\n\n\
         {{before-help}}{heading}{GLOBAL}:{heading:#}\n{{options}}{{after-help}}"
    );
    let short = list_subcommands(&root, GROUPS_IN_SHORT_HELP);
    let long = list_subcommands(&root, GROUPS.len());
    root.help_template(template)
        .before_help(short)
        .before_long_help(long)
        .mut_subcommands(|subcommand| without_repetitions(subcommand, &run))
}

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

/// Lists the subcommands of `root`, with summaries in the first `summarised` groups.
fn list_subcommands(root: &Command, summarised: usize) -> String {
    let (heading, literal) = (root.get_styles().get_header(), root.get_styles().get_literal());
    let mut groups = Vec::new();
    for (index, (title, names)) in GROUPS.into_iter().enumerate() {
        let mut text = format!("{heading}{title}:{heading:#}");
        if index < summarised {
            for name in names {
                let summary = root.find_subcommand(name).and_then(Command::get_about);
                let summary = summary.expect("each subcommand has a summary");
                text += &format!("\n  {literal}{name:11}{literal:#}  {summary}");
            }
        } else {
            text += &format!("\n  {literal}{}{literal:#}", names.join(", "));
        }
        groups.push(text);
    }
    groups.join("\n\n")
}

/// Replaces what the `--help` of `leaselock` or of `run` explains with a pointer to it.
fn without_repetitions(subcommand: Command, run: &Command) -> Command {
    let mut pointer =
        format!("{GLOBAL}:\n  `leaselock --help` explains --store, --config, -v, -q and others.\n");
    let is_summarising = SUMMARISING.contains(&subcommand.get_name());
    if is_summarising {
        pointer += "\nOptions shared with `run`:\n  `leaselock run --help` has their details.\n";
    }
    let end = subcommand.get_after_long_help().map_or_default(ToString::to_string);

    subcommand.after_long_help(format!("{pointer}\n{end}")).mut_args(|option| {
        let is_same = |other: &Arg| other.get_long_help() == option.get_long_help();
        if option.is_global_set() {
            option.hide_long_help(true)
        } else if is_summarising && run.get_arguments().any(is_same) {
            option.long_help(None)
        } else {
            option
        }
    })
}

#[cfg(test)]
mod tests {
    use std::path::Path;
    use std::{fs, mem};

    use clap::CommandFactory;
    use clap::error::ErrorKind;

    use super::*;
    use crate::args::{Cli, check_dependencies};

    const MAX_WORDS: usize = 1200;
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
        let root = arrange(Cli::command().term_width(columns));
        let error = root.try_get_matches_from(words).unwrap_err();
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
    fn long_help_has_a_limited_number_of_words() {
        for command in all_commands() {
            let words = help(&command, "--help", UNLIMITED).split_whitespace().count();
            assert!(words <= MAX_WORDS, "{command} has {words} words");
        }
    }

    #[test]
    fn option_has_at_most_two_sentences_after_its_summary() {
        for option in Cli::command().get_subcommands().flat_map(Command::get_arguments) {
            let text = option.get_long_help().map_or_default(ToString::to_string);
            let sentence_breaks = text.matches(". ").count() + text.matches(".\n").count();
            assert!(sentence_breaks <= 1, "{text}");
        }
    }

    #[test]
    fn every_subcommand_is_in_one_group() {
        let root = Cli::command();
        let mut all: Vec<_> = root.get_subcommands().map(Command::get_name).collect();
        let mut grouped = GROUPS.map(|(_, names)| names).concat();
        all.sort_unstable();
        grouped.sort_unstable();
        assert_eq!(grouped, all);
    }

    #[test]
    fn global_options_are_explained_once() {
        let mut explaining = all_commands();
        explaining
            .retain(|command| help(command, "--help", UNLIMITED).contains("--store-option <"));
        assert_eq!(explaining, ["leaselock"]);
    }

    #[test]
    fn short_help_of_each_has_the_way_to_see_why_an_item_failed() {
        assert!(help("leaselock each", "-h", UNLIMITED).contains("--keep-stderr"));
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
