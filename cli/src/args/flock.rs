//! Recognises a command line that was written for `flock` from util-linux.
//!
//! Many users come with a line from a crontab, and only replace the word `flock`. Such a line fails,
//! because a lock is no file here, and we tell them where to find the translation.

use crate::args::hints::with_missing_dashes;
use crate::args::run::RunArgs;
use crate::output::exit::{self, CliError};
use crate::output::format;

const HINT: &str = "instead of flock, write `leaselock run NAME -- CMD`; \
                    docs/tasks/from-filelock.md translates its options";

/// Words that are common in lines for `flock`, and that leaselock does not know.
const FLOCK_WORDS: [&str; 6] = ["flock", "-x", "-xn", "-nx", "--nb", "--nonblock"];

/// Refuses a `run` whose lock is the path of a file. The library would refuse the name too, but cannot
/// tell that the line was written for `flock`.
pub(crate) fn check_lock_is_no_file(run: &RunArgs) -> Result<(), CliError> {
    // A path that is the key of some work has to be escaped, which the library's hint says.
    if !run.once
        && let Some(path) = run.locks.iter().find(|lock| is_path(lock))
    {
        let message = format!("{path:?} is a file, but a lock needs a name such as etl/nightly");
        return Err(CliError::new(exit::USAGE, message).hint(HINT));
    }
    Ok(())
}

/// Prints a hint if our command line, which clap has refused, looks like one for `flock`. That is only
/// a guess, so the hint follows the error and does not replace it.
pub(crate) fn print_hint_if_suspected() {
    let is_lock_file =
        |word: &str| is_path(word) && (word.contains(".lock") || word.contains("/lock/"));
    let words = super::words();
    // In `run job sh -c true`, that option belongs to a command that lacks its `--`.
    let is_command_option =
        |word: &str| matches!(word, "-c" | "--command") && with_missing_dashes(&words).is_none();
    let is_for_flock =
        |word: &str| is_lock_file(word) || is_command_option(word) || FLOCK_WORDS.contains(&word);
    if words.iter().skip(1).take_while(|word| *word != "--").any(|word| is_for_flock(word)) {
        format::print_status(&format!("hint: {HINT}"));
    }
}

/// Whether `name` is meant as the path of a file. No lock can have such a name.
fn is_path(name: &str) -> bool {
    ["/", "./", "../"].iter().any(|start| name.starts_with(start))
}
