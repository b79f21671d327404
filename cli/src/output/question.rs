//! Asks for confirmation before `break` and `forget`, which cannot be undone.

use std::io::{self, IsTerminal, Write};

use crate::output::exit::{self, CliError};
use crate::output::format;

/// Fails unless a person can see the question and answer it. In a script, we would otherwise hang,
/// or take a line of the script's input for the answer.
pub(crate) fn require_terminal() -> Result<(), CliError> {
    if io::stdin().is_terminal() && io::stderr().is_terminal() {
        return Ok(());
    }
    Err(CliError::new(exit::USAGE, "cannot ask for confirmation without a terminal")
        .hint("pass the token with --expect-token (see `leaselock show`), or --force"))
}

/// Shows `facts`, asks, and blocks until the answer. Anything but `y` or `yes` means no. That
/// includes the end of the input, so a slip changes nothing. After a no we say so here, and the
/// caller only has to stop.
pub(crate) fn ask(facts: &[String], question: &str) -> Result<bool, CliError> {
    // We bypass the queue of `output::stderr`, which may drop text. Nobody should answer a question
    // that they have not seen.
    let mut terminal = io::stderr().lock();
    let mut answer = String::new();
    write!(terminal, "{}\n{question} [y/N] ", facts.join("\n"))
        .and_then(|()| terminal.flush())
        .and_then(|()| io::stdin().read_line(&mut answer))
        .map_err(|error| CliError::new(exit::INTERNAL, format!("cannot ask: {error}")))?;

    let yes = matches!(answer.trim().to_ascii_lowercase().as_str(), "y" | "yes");
    if !yes {
        format::print_status("nothing was changed");
    }
    Ok(yes)
}
