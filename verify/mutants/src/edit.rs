//! Injects bugs into source code, each behind a runtime switch.
//!
//! An edit locates its target by quoting it, and the quote must occur exactly once in the file. If
//! the quote needs surrounding text to be unique, mark the target itself with `«` and `»`. For
//! example, `replace(file, "renewals: «entry.renewals»", "0")` produces:
//!
//! ```text
//! renewals: (if SWITCH { 0 } else { entry.renewals })
//! ```
//!
//! Edits only add text, so with no mutant enabled, the original code always runs. Both branches are
//! compiled, so they must have the same type.

use std::ops::Range;

use crate::Result;

/// The environment variable that names the enabled mutant.
///
/// It has no `LEASELOCK_` prefix, because tests remove those variables before they start the CLI. A
/// test that clears a child's entire environment can't catch a mutant in that child.
pub(crate) const VARIABLE: &str = "MUTANT";

pub(crate) struct Edit {
    pub(crate) file: &'static str,
    quote: &'static str,
    change: Change,
}

enum Change {
    Replace(&'static str),
    Insert(&'static str),
    Declare(&'static str),
}

/// Makes the mutant evaluate `wrong` instead of the quoted expression. Works in Rust, Python and
/// TypeScript.
pub(crate) const fn replace(file: &'static str, quote: &'static str, wrong: &'static str) -> Edit {
    Edit { file, quote, change: Change::Replace(wrong) }
}

/// Makes the mutant skip a Rust statement. Quote the statement without its semicolon.
pub(crate) const fn skip(file: &'static str, quote: &'static str) -> Edit {
    replace(file, quote, "()")
}

/// Makes the mutant run the Rust statements in `code` before the quoted statement.
pub(crate) const fn insert(file: &'static str, quote: &'static str, code: &'static str) -> Edit {
    Edit { file, quote, change: Change::Insert(code) }
}

/// Inserts `code` before the quote, to declare something that another edit needs, such as a field
/// or a `mut`. It isn't behind a switch, so it must not change behaviour.
pub(crate) const fn declare(file: &'static str, quote: &'static str, code: &'static str) -> Edit {
    Edit { file, quote, change: Change::Declare(code) }
}

/// Applies all edits to one file's `source`. Each edit is paired with the name of its mutant.
pub(crate) fn apply(source: &str, edits: &[(&str, &Edit)]) -> Result<String> {
    let mut located = Vec::new();
    for (mutant, edit) in edits {
        let range = edit.locate(source).map_err(|error| format!("{mutant}: {error}"))?;
        located.push((range, mutant, edit));
    }
    located.sort_by_key(|(range, ..)| range.start);

    let mut edited = String::new();
    let mut position = 0;
    for (range, mutant, edit) in located {
        if range.start < position {
            return Err(format!("{mutant}: overlaps another edit of {}", edit.file).into());
        }
        edited.push_str(&source[position..range.start]);
        position = range.end;
        edited.push_str(&edit.rewrite(&source[range], mutant));
    }
    edited.push_str(&source[position..]);
    Ok(edited)
}

impl Edit {
    fn locate(&self, source: &str) -> Result<Range<usize>> {
        let (before, rest) = self.quote.split_once('«').unwrap_or(("", self.quote));
        let (meant, after) = rest.split_once('»').unwrap_or((rest, ""));
        let text = format!("{before}{meant}{after}");

        let matches: Vec<_> = source.match_indices(&text).collect();
        let [(offset, _)] = matches[..] else {
            let count = matches.len();
            return Err(format!("{} has this quote {count} times: {text}", self.file).into());
        };
        let start = offset + before.len();
        Ok(start..start + meant.len())
    }

    fn rewrite(&self, original: &str, mutant: &str) -> String {
        match self.change {
            Change::Replace(wrong) if self.file.ends_with(".py") => {
                let is_on = format!("__import__('os').getenv('{VARIABLE}') == '{mutant}'");
                format!("(({wrong}) if {is_on} else ({original}))")
            }
            Change::Replace(wrong) if self.file.ends_with(".ts") => {
                format!("(process.env.{VARIABLE} === '{mutant}' ? ({wrong}) : ({original}))")
            }
            Change::Replace(wrong) => {
                format!("(if {} {{ {wrong} }} else {{ {original} }})", rust_switch(mutant))
            }
            Change::Insert(code) => format!("if {} {{ {code} }} {original}", rust_switch(mutant)),
            Change::Declare(code) => format!("{code} {original}"),
        }
    }
}

/// Returns a Rust expression that is true if `mutant` is enabled. The expression reads the
/// environment variable only once, because the simulation evaluates some switches millions of
/// times.
fn rust_switch(mutant: &str) -> String {
    format!(
        "{{ static IS_ON: std::sync::LazyLock<bool> = std::sync::LazyLock::new(|| \
         std::env::var({VARIABLE:?}).as_deref() == Ok({mutant:?})); *IS_ON }}"
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_marked_part_gets_a_switch() {
        let edited = apply("f(x) + g(x)", &[("m", &replace("a.ts", "g(«x»)", "0"))]).unwrap();
        assert_eq!(edited, "f(x) + g((process.env.MUTANT === 'm' ? (0) : (x)))");
    }

    #[test]
    fn missing_repeated_and_overlapping_quotes_are_refused() {
        let first = skip("a.rs", "f(x)");
        for (quote, words) in [("y", "0 times"), ("x", "2 times"), ("f(«x»)", "overlaps")] {
            let edits = [("first", &first), ("second", &skip("a.rs", quote))];
            let error = apply("f(x); g(x);", &edits).unwrap_err();
            assert!(error.to_string().contains(words), "{error}");
        }
    }
}
