//! Asks for confirmation before `break` and `forget`, which cannot be undone.

use std::io::{self, IsTerminal, Write};

use crate::output::exit::{self, CliError};
use crate::output::{format, stderr};

/// Fails unless stdin and stderr are both terminals, so that a person can see the prompt and answer
/// it. In a script we'd otherwise hang, or consume a line of its input as the answer.
pub(crate) fn require_terminal(hint: &str) -> Result<(), CliError> {
    if io::stdin().is_terminal() && io::stderr().is_terminal() {
        return Ok(());
    }
    Err(CliError::new(exit::USAGE, "cannot ask for confirmation without a terminal").hint(hint))
}

/// Shows `facts`, asks `question`, and blocks until the user answers.
///
/// Anything other than `y` or `yes` means no, including EOF, so a slip changes nothing. On a no,
/// this prints that nothing was changed, so the caller only has to stop.
pub(crate) fn ask(facts: &[String], question: &str) -> Result<bool, CliError> {
    let is_yes = |answer: &str| matches!(answer.to_ascii_lowercase().as_str(), "y" | "yes");
    prompt(facts, &format!("{question} [y/N]"), is_yes)
}

/// Like [`ask`], but the only yes is `number`, so that the user can't confirm out of habit.
pub(crate) fn ask_for_number(
    facts: &[String],
    question: &str,
    number: usize,
) -> Result<bool, CliError> {
    prompt(facts, question, |answer| answer.parse() == Ok(number))
}

fn prompt(
    facts: &[String],
    question: &str,
    is_yes: impl Fn(&str) -> bool,
) -> Result<bool, CliError> {
    // Let the spinner's line be erased first.
    stderr::flush();
    // Bypass the `output::stderr` queue, which may drop text. The user must not be left answering a
    // question that they haven't seen.
    let mut terminal = io::stderr().lock();
    let mut answer = String::new();
    write!(terminal, "{}\n{question} ", facts.join("\n"))
        .and_then(|()| terminal.flush())
        .and_then(|()| io::stdin().read_line(&mut answer))
        .map_err(|error| CliError::new(exit::INTERNAL, format!("cannot ask: {error}")))?;

    let yes = is_yes(answer.trim());
    if !yes {
        format::print_status("nothing was changed");
    }
    Ok(yes)
}
