//! Expands the paths that users give to the AWS tools, which no shell may have seen.

use std::path::{PathBuf, is_separator};

use crate::platform;
use crate::runtime::variables::Variables;

/// Expands `$NAME`, `${NAME}`, a leading `~` or `~USER`, and on Windows `%NAME%`, as boto3 does.
/// Returns `None` if the path needs a variable or a home directory that doesn't exist.
pub fn expand(variables: &Variables, path: &str) -> Option<PathBuf> {
    let path = with_variables(variables, path)?;
    let Some(rest) = path.strip_prefix('~') else { return Some(path.into()) };
    let (user, below_home) = rest.split_once(is_separator).unwrap_or((rest, ""));
    let home = if user.is_empty() { variables.home() } else { platform::home_of_user(user) };
    Some(home?.join(below_home))
}

fn with_variables(variables: &Variables, mut text: &str) -> Option<String> {
    let is_sign = |letter| letter == '$' || (cfg!(windows) && letter == '%');
    let ends_name = |letter: char| !letter.is_ascii_alphanumeric() && letter != '_';

    let mut expanded = String::new();
    while let Some(start) = text.find(is_sign) {
        let (before, reference) = text.split_at(start);
        let (name, after) = if let Some(rest) = reference.strip_prefix("${") {
            rest.split_once('}')?
        } else if let Some(rest) = reference.strip_prefix('$') {
            rest.split_at(rest.find(ends_name).unwrap_or(rest.len()))
        } else {
            reference[1..].split_once('%')?
        };
        expanded.push_str(before);
        expanded.push_str(variables.exact(name)?);
        text = after;
    }
    Some(expanded + text)
}
