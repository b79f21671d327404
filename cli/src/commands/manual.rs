//! `leaselock completions` and `leaselock man`, generated from the command line's definition.

use clap::CommandFactory;

use crate::args::{Cli, CompletionsArgs, ManualArgs};
use crate::output::exit::{self, CliError};
use crate::output::stdout;

/// Prints the script that lets the given shell complete our arguments. We generate it into a
/// buffer, because `generate` panics if a write fails, as it does on a closed pipe.
pub(crate) fn completions(args: &CompletionsArgs) -> Result<u8, CliError> {
    let mut script = Vec::new();
    clap_complete::generate(args.shell, &mut Cli::command(), "leaselock", &mut script);
    stdout::write(&script)?;
    Ok(0)
}

/// Prints the manual page of `leaselock`, or of a subcommand such as `latch wait`, as roff.
pub(crate) fn manual(args: &ManualArgs) -> Result<u8, CliError> {
    let mut page = Cli::command();
    // Adds the global options and the full name to each subcommand.
    page.build();
    for word in &args.command {
        page = page.find_subcommand(word).cloned().ok_or_else(|| {
            let message = format!("there is no command {:?}", args.command.join(" "));
            CliError::new(exit::USAGE, message).hint("`leaselock --help` lists all commands")
        })?;
    }
    let mut text = Vec::new();
    clap_mangen::Man::new(page).render(&mut text).map_err(|error| {
        CliError::new(exit::INTERNAL, format!("cannot create the manual page: {error}"))
    })?;
    stdout::write(&text)?;
    Ok(0)
}
