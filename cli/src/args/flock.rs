//! Detects command lines that were written for util-linux's `flock`.
//!
//! Many users take a line from their crontab and just replace the word `flock`. That fails, because
//! our locks aren't files, so we point them to the page that translates `flock`'s options.

use crate::args::hints::with_missing_dashes;
use crate::args::run::RunArgs;
use crate::output::exit::{self, CliError};
use crate::output::format;

const HINT: &str = "instead of flock, write `leaselock run NAME -- CMD`; \
                    docs/tasks/migrating.md translates its options";

/// Arguments that are common in `flock` command lines, but that leaselock doesn't accept.
const FLOCK_WORDS: [&str; 6] = ["flock", "-x", "-xn", "-nx", "--nb", "--nonblock"];

/// Rejects a `run` whose lock name is a file path. The library would reject the name too, but
/// couldn't add the hint about `flock`.
pub(crate) fn check_lock_is_no_file(run: &RunArgs) -> Result<(), CliError> {
    // A path used as a `--once` key just needs escaping, and the library's hint already says so.
    if !run.once
        && let Some(path) = run.locks.iter().find(|lock| is_path(lock))
    {
        let message = format!("{path:?} is a file, but a lock needs a name such as etl/nightly");
        return Err(CliError::new(exit::USAGE, message).hint(HINT));
    }
    Ok(())
}

/// Prints a hint if the command line that clap rejected looks like one for `flock`. This is only a
/// guess, so the hint follows clap's error instead of replacing it.
pub(crate) fn print_hint_if_suspected() {
    let is_lock_file =
        |word: &str| is_path(word) && (word.contains(".lock") || word.contains("/lock/"));
    let words = super::words();
    // In `run job sh -c true`, the `-c` isn't `flock`'s. The user has just forgotten the `--`.
    let is_command_option =
        |word: &str| matches!(word, "-c" | "--command") && with_missing_dashes(&words).is_none();
    let is_for_flock =
        |word: &str| is_lock_file(word) || is_command_option(word) || FLOCK_WORDS.contains(&word);
    if words.iter().skip(1).take_while(|word| *word != "--").any(|word| is_for_flock(word)) {
        format::print_status(&format!("hint: {HINT}"));
    }
}

/// Whether `name` looks like a file path. No valid lock name does.
fn is_path(name: &str) -> bool {
    ["/", "./", "../"].iter().any(|start| name.starts_with(start))
}
