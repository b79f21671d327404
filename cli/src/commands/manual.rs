//! `leaselock completions` and `leaselock man`, both generated from the clap definitions.
//!
//! The man pages also include sections of the manual's page on the CLI.

use std::io;

use clap::{Command, CommandFactory};
use clap_complete::Shell;
use clap_mangen::Man;
use clap_mangen::roff::{Roff, roman};

use crate::args::{Cli, CompletionsArgs, ManualArgs};
use crate::output::exit::{self, CliError};
use crate::output::stdout;

/// The manual's page on the CLI, in Markdown. The file is a symbolic link, which `cargo package`
/// replaces with a copy, so the published crate builds without `docs/`.
const PAGE: &str = include_str!("manual.txt");

/// Completes the words after `--` as a command line of their own. clap's script doesn't.
const PROGRAM_IN_BASH: &str = r#"
_leaselock_or_program() {
    local i
    for ((i = 1; i < COMP_CWORD; i++)); do
        [[ ${COMP_WORDS[i]} == -- ]] || continue
        if declare -F _command_offset >/dev/null; then
            _command_offset $((i + 1))
        elif ((i + 1 == COMP_CWORD)); then
            COMPREPLY=($(compgen -c -- "$2"))
        fi
        return
    done
    _leaselock "$@"
}
complete -F _leaselock_or_program -o bashdefault -o default leaselock
"#;

/// Like [`PROGRAM_IN_BASH`].
const PROGRAM_IN_FISH: &str = r#"
function __fish_leaselock_program
    set -l words (commandline -opc)
    set -e words[1..(contains -i -- -- $words)]
    set words (string escape -- $words) (commandline -ct)
    complete -C "$words"
end
complete -c leaselock -n 'contains -- -- (commandline -opc)' -f -a '(__fish_leaselock_program)'
"#;

/// Prints the completion script for the given shell.
///
/// We generate it into a buffer because `generate` panics if a write fails, for example on a closed
/// pipe.
pub(crate) fn completions(args: &CompletionsArgs) -> Result<u8, CliError> {
    let mut script = Vec::new();
    clap_complete::generate(args.shell, &mut Cli::command(), "leaselock", &mut script);
    match args.shell {
        Shell::Bash => script.extend(PROGRAM_IN_BASH.bytes()),
        Shell::Fish => script.extend(PROGRAM_IN_FISH.bytes()),
        _ => {}
    }
    stdout::write(&script)?;
    Ok(0)
}

/// Prints the man page for `leaselock`, or for a subcommand such as `run`, in roff format.
pub(crate) fn manual(args: &ManualArgs) -> Result<u8, CliError> {
    let mut page = Cli::command();
    // Adds the global options and the full name to each subcommand.
    page.build();
    if let Some(name) = &args.command {
        page = page.find_subcommand(name).cloned().ok_or_else(|| {
            let message = format!("there is no command {name:?}");
            CliError::new(exit::USAGE, message).hint("`leaselock --help` lists all commands")
        })?;
    }
    let text = render(page).map_err(|error| {
        CliError::new(exit::INTERNAL, format!("cannot create the man page: {error}"))
    })?;
    stdout::write(&text)?;
    Ok(0)
}

fn render(page: Command) -> io::Result<Vec<u8>> {
    // Otherwise clap_mangen prints no text for a single-paragraph option that is hidden from `-h`.
    let page = page.mut_args(|option| option.hide_short_help(false));
    let man = Man::new(page.clone());

    let mut text = Vec::new();
    man.render_title(&mut text)?;
    // Turn off hyphenation and justification, or `man` would split variable names and stretch the
    // surrounding lines.
    Roff::new().control("nh", []).control("ad", ["l"]).to_writer(&mut text)?;
    man.render_name_section(&mut text)?;
    man.render_synopsis_section(&mut text)?;
    man.render_description_section(&mut text)?;
    man.render_options_section(&mut text)?;
    if page.has_subcommands() {
        man.render_subcommands_section(&mut text)?;
    }
    if let Some(end_of_help) = page.get_after_long_help() {
        sections(&end_of_help.to_string()).to_writer(&mut text)?;
    }
    sections_of_manual(page.get_name()).to_writer(&mut text)?;
    if page.get_version().is_some() {
        man.render_version_section(&mut text)?;
    }
    Ok(text)
}

/// Converts the help text that follows the options into one section per heading.
///
/// clap_mangen would put it all under "EXTRA", where `man` rewraps the lines of its tables.
fn sections(text: &str) -> Roff {
    let mut roff = Roff::new();
    // The last section only points to the man page.
    for line in text.lines().take_while(|line| *line != "More help:") {
        match line.strip_suffix(':') {
            Some(heading) if !line.starts_with(' ') => {
                roff.control("SH", [heading.to_uppercase().as_str()]);
                // The text is already wrapped and indented for 80 columns.
                roff.control("nf", []).control("in", ["0"]);
            }
            _ => {
                roff.text([roman(line)]);
            }
        }
    }
    roff
}

/// Converts the sections of [`PAGE`] that belong in the man page of `command`.
fn sections_of_manual(command: &str) -> Roff {
    let mut roff = Roff::new();
    for section in PAGE.split("\n## ").skip(1) {
        let (heading, body) = section.split_once("\n\n").unwrap_or_default();
        let commands: &[&str] = match heading {
            "Exit codes" => &["leaselock", "run"],
            // `config --help` covers the file.
            "The configuration file" => &[],
            _ if heading.contains("`each`") => &["each"],
            _ => &["run"],
        };
        if commands.contains(&command) {
            roff.control("SH", [heading.to_uppercase().as_str()]).control("fi", []);
            for block in body.trim().split("\n\n") {
                add_block(&mut roff, &plain_text(block));
            }
        }
    }
    roff
}

/// Converts a Markdown table, list or paragraph. Transcripts are left to the manual.
fn add_block(roff: &mut Roff, block: &str) {
    if block.starts_with("| ") {
        let mut rows = block.lines().map(|row| row.trim_matches('|').split('|').map(str::trim));
        let titles: Vec<_> = rows.next().into_iter().flatten().collect();
        // The second row only underlines the titles.
        for row in rows.skip(1) {
            for (column, (title, cell)) in titles.iter().zip(row).enumerate() {
                match column {
                    0 => roff.control("TP", []).text([roman(cell)]),
                    _ if cell.is_empty() => continue,
                    _ if titles.len() == 2 => roff.text([roman(cell)]),
                    _ => roff.text([roman(format!("{title}: {cell}"))]).control("br", []),
                };
            }
        }
    } else if let Some(items) = block.strip_prefix("- ") {
        for item in items.split("\n- ") {
            roff.control("IP", ["-", "2"]).text([roman(item.replace("\n  ", " "))]);
        }
    } else if !block.contains("```") {
        roff.control("PP", []).text([roman(block.replace('\n', " "))]);
    }
}

/// Removes the marks for bold, and the targets of links.
fn plain_text(markdown: &str) -> String {
    let mut text = markdown.replace("**", "");
    while let Some((before, after)) = text.split_once("](")
        && let Some((start, label)) = before.rsplit_once('[')
        && let Some((_target, rest)) = after.split_once(')')
    {
        text = format!("{start}{label}{rest}");
    }
    text
}
