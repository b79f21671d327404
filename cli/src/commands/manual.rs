//! `leaselock completions` and `leaselock man`, both generated from the clap definitions.

use std::io;

use clap::{Command, CommandFactory};
use clap_mangen::Man;
use clap_mangen::roff::{Roff, roman};

use crate::args::{Cli, CompletionsArgs, ManualArgs};
use crate::output::exit::{self, CliError};
use crate::output::stdout;

/// Prints the completion script for the given shell.
///
/// We generate it into a buffer because `generate` panics if a write fails, for example on a closed
/// pipe.
pub(crate) fn completions(args: &CompletionsArgs) -> Result<u8, CliError> {
    let mut script = Vec::new();
    clap_complete::generate(args.shell, &mut Cli::command(), "leaselock", &mut script);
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
    for line in text.lines() {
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
