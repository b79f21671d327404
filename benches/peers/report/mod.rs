//! Generates the report, using only the results file.

mod prose;
mod summary;
mod table;
mod tables;

use std::path::Path;

use anyhow::{Context, Result};

use crate::results::Results;
use summary::Summary;

const BEGIN: &str = "<!-- benches/run.sh writes from here -->";
const END: &str = "<!-- benches/run.sh writes up to here -->";

/// Prints the tables, and replaces the text between the `BEGIN` and `END` markers in
/// `performance.md` in `directory`.
pub fn write(results: &Results, directory: &Path) -> Result<()> {
    let summary = Summary { results };
    let mut parts = vec![prose::introduction(&results.about)];
    let tables = tables::all(&summary);
    println!("{}", tables.join("\n"));
    parts.extend(tables);
    parts.extend(prose::failures(results));
    let path = directory.join("performance.md");
    let page = std::fs::read_to_string(&path)?;
    let page = replace_between_marks(&page, &parts.join("\n"))
        .with_context(|| format!("{} lacks the comments `{BEGIN}` and `{END}`", path.display()))?;
    Ok(std::fs::write(path, page)?)
}

fn replace_between_marks(page: &str, text: &str) -> Option<String> {
    let (before, rest) = page.split_once(BEGIN)?;
    let (_, after) = rest.split_once(END)?;
    Some(format!("{before}{BEGIN}\n\n{text}\n{END}{after}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_text_between_marks_is_replaced() {
        let page = format!("before\n{BEGIN}\nold\n{END}\nafter\n");
        let replaced = replace_between_marks(&page, "new\n").expect("has both marks");
        assert_eq!(replaced, format!("before\n{BEGIN}\n\nnew\n\n{END}\nafter\n"));
        assert_eq!(replace_between_marks(&replaced, "new\n"), Some(replaced.clone()));
        assert_eq!(replace_between_marks("no marks", "new\n"), None);
    }
}
