//! What all of the CLI's messages share: escaping, the prefix, plurals and colour.

pub(crate) use leaselock::text::printable;

use crate::output::stderr;

/// Prints a [`printable`] line to stderr. Unlike `eprintln!`, this doesn't hang or panic if nothing
/// is reading stderr.
pub(crate) fn print_status(text: &str) {
    stderr::write_message(format!("leaselock: {}\n", printable(text)));
}

/// Formats a count with its noun, such as `1 warning` or `2 warnings`.
pub(crate) fn counted(count: usize, one: &str, many: &str) -> String {
    let noun = if count == 1 { one } else { many };
    format!("{count} {noun}")
}

/// Whether `NO_COLOR` is unset or empty (see no-color.org). The caller must still check that it's
/// writing to a terminal.
pub(crate) fn wants_colour() -> bool {
    std::env::var_os("NO_COLOR").is_none_or(|value| value.is_empty())
}
