//! The job log's columns, and how each of its two formats spells a cell.

use leaselock::text::is_control;

/// The item comes first, because a spreadsheet that expects another separator would honour its
/// quotes nowhere else. The batch comes last, so that only a whole row ends with it.
pub(super) const HEADING: [&str; 8] =
    ["item", "host", "start", "seconds", "attempt", "exit_code", "outcome", "batch"];

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Format {
    /// For scripts. Nothing is quoted.
    Tabs,
    /// For spreadsheets.
    Csv,
}

impl Format {
    pub(super) fn separator(self) -> &'static str {
        match self {
            Self::Tabs => "\t",
            Self::Csv => ",",
        }
    }

    pub(super) fn item_cell(self, item: &str) -> String {
        match self {
            Self::Tabs => self.cell(item),
            // Quotes alone don't stop a spreadsheet from converting `00123` and `MARCH1`. What it
            // converts depends on its language, so mark every item as text.
            Self::Csv => in_quotes(&format!("'{item}")),
        }
    }

    /// Returns `text` unchanged, unless it would break the row or act as a command.
    pub(super) fn cell(self, text: &str) -> String {
        let text = if may_run_as_formula(text) { format!("'{text}") } else { text.to_owned() };
        match self {
            Self::Tabs => escape_controls(&text),
            Self::Csv if text.contains([',', '\t', '\n', '\r', '"']) => in_quotes(&text),
            Self::Csv => text,
        }
    }
}

/// Whether a spreadsheet could run `text`. After a sign, that takes a function call, a DDE link or
/// a reference to another sheet, so `-1` and `@scope/pkg` are safe.
fn may_run_as_formula(text: &str) -> bool {
    // A spreadsheet removes the quotes around a cell before it looks for a formula.
    let text = text.trim_start_matches('"');
    text.starts_with('=') || (text.starts_with(['+', '-', '@']) && text.contains(['(', '|', '!']))
}

/// Spells each control character like `\t` or `\u{1b}`.
fn escape_controls(text: &str) -> String {
    let mut escaped = String::with_capacity(text.len());
    for character in text.chars() {
        if is_control(character) {
            escaped.extend(character.escape_default());
        } else {
            escaped.push(character);
        }
    }
    escaped
}

/// Quotes `text` as in RFC 4180.
fn in_quotes(text: &str) -> String {
    format!("\"{}\"", text.replace('"', "\"\""))
}
