//! A parser for the files in `~/.aws`.
//!
//! The format has no specification, and Amazon's own libraries parse it differently. We follow
//! boto3 and the AWS CLI, which use Python's `configparser` and `shlex` modules. If we read even
//! one line differently, the lock could end up on a different server from the data it protects.
//!
//! They reject a file that repeats a section or a key. There we follow the AWS SDK for Rust, which
//! merges the sections and uses the last value.

use std::collections::BTreeMap;

/// Maps a section's keys, in lowercase, to their values. A value may be empty or span several
/// lines.
pub(super) type Section = BTreeMap<String, String>;

/// The title of the section whose keys are inherited by all other sections in the file. Not to be
/// confused with the lowercase `default` profile.
const INHERITED: &str = "DEFAULT";

const NOT_UTF_8: &str = "is not UTF-8 text: save the file as UTF-8";

/// A syntax error. It doesn't quote the file, because any part of it may be a secret.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Malformed {
    /// The line number, starting at 1.
    pub(super) line: usize,
    pub(super) fault: &'static str,
}

/// A parsed file.
#[derive(Debug, Default)]
pub(super) struct ProfileFile {
    /// The section [`INHERITED`]. Copying it into every other section would take quadratic memory.
    inherited: Section,
    /// The other sections with their titles, in order of appearance.
    sections: Vec<(String, Section)>,
}

impl ProfileFile {
    /// Returns the last section whose title `is_wanted`, including the keys that it inherits.
    pub(super) fn last_section(&self, is_wanted: impl Fn(&str) -> bool) -> Option<Section> {
        let (_, own) = self.sections.iter().rfind(|(title, _)| is_wanted(title))?;
        let mut section = self.inherited.clone();
        section.extend(own.clone());
        Some(section)
    }

    /// Returns every key in the file, with its value.
    pub(super) fn entries(&self) -> impl Iterator<Item = (&String, &String)> {
        self.inherited.iter().chain(self.sections.iter().flat_map(|(_, section)| section))
    }
}

/// Parses the text of a file.
pub(super) fn parse(text: &str) -> Result<ProfileFile, Malformed> {
    let mut sections = vec![(INHERITED.to_owned(), Section::new())];
    let mut positions = BTreeMap::from([(INHERITED.to_owned(), 0)]);
    let mut current: Option<usize> = None;
    // The most recent key in the current section, and its indentation.
    let mut last_key: Option<(String, usize)> = None;

    for (index, line) in text.replace("\r\n", "\n").split(['\n', '\r']).enumerate() {
        let malformed = |fault| Malformed { line: index + 1, fault };
        let content = line.trim();
        // A `#` after a value stays in the value. See `without_comment`.
        if content.is_empty() || content.starts_with(['#', ';']) {
            continue;
        }

        // A line indented further than the previous key continues that key's value, even if it
        // looks like a section title.
        let indentation = line.chars().take_while(|letter| letter.is_whitespace()).count();
        if let (Some(current), Some((key, key_indentation))) = (current, &last_key)
            && indentation > *key_indentation
        {
            let value = sections[current].1.entry(key.clone()).or_default();
            value.push('\n');
            value.push_str(content);
            if is_table(value) && !content.contains('=') {
                return Err(malformed("is indented below a key without a value, but has no ="));
            }
            continue;
        }

        if let Some(title) = title_in(content) {
            // Titles that differ only in letters that we couldn't decode are different sections.
            if title.contains(char::REPLACEMENT_CHARACTER) && positions.contains_key(title) {
                return Err(malformed(NOT_UTF_8));
            }
            let position = *positions.entry(title.to_owned()).or_insert(sections.len());
            if position == sections.len() {
                sections.push((title.to_owned(), Section::new()));
            }
            current = Some(position);
            last_key = None;
            continue;
        }

        let Some(current) = current else {
            return Err(malformed(fault_of(content, "has text before the first [section]")));
        };
        let pair = content.split_once(['=', ':']).filter(|(key, _)| !key.is_empty());
        let Some((key, value)) = pair else {
            return Err(malformed(fault_of(content, "is neither [section] nor key = value")));
        };
        let key = key.trim_end().to_lowercase();
        sections[current].1.insert(key.clone(), value.trim_start().to_owned());
        last_key = Some((key, indentation));
    }

    let (_, inherited) = sections.remove(0);
    Ok(ProfileFile { inherited, sections })
}

/// Returns what is wrong with a line that can't be parsed, which is `visible_fault` unless the line
/// would look correct in an editor.
fn fault_of(line: &str, visible_fault: &'static str) -> &'static str {
    if line.contains('\0') {
        NOT_UTF_8
    } else if line.contains('\u{feff}') {
        "has a byte order mark, as when two files are joined: remove it"
    } else {
        visible_fault
    }
}

/// Removes the comment from a value such as `eu-west-1 # Ireland`.
///
/// The AWS SDK for Rust does this to every value, and boto3 to none. So use it only for a value
/// that couldn't work with its comment, or an existing configuration would change its meaning.
pub(super) fn without_comment(value: &str) -> &str {
    // An indented line below the value may be a setting that the user expects us to follow.
    if value.contains('\n') {
        return value;
    }
    let mut before_signs = value.match_indices(['#', ';']).map(|(index, _)| &value[..index]);
    before_signs.find(|before| before.ends_with([' ', '\t'])).map_or(value, str::trim_end)
}

/// Returns the text between a section title's brackets, without trimming it. Anything after the
/// last `]` is ignored.
fn title_in(line: &str) -> Option<&str> {
    let (title, _rest) = line.strip_prefix('[')?.rsplit_once(']')?;
    if title.is_empty() { None } else { Some(title) }
}

/// Whether a value is a nested table of keys, like the block under `s3 =`. A table starts on the
/// line after its key.
fn is_table(value: &str) -> bool {
    value.starts_with('\n')
}

/// Looks up `key` in a nested table. These keys are case-sensitive, and the last duplicate wins.
pub(super) fn value_in_table<'a>(table: &'a str, key: &str) -> Option<&'a str> {
    if is_table(table) { value_in_lines(table, key) } else { None }
}

/// Like [`value_in_table`], but also accepts text on the first line, such as a comment.
pub(super) fn value_in_lines<'a>(lines: &'a str, key: &str) -> Option<&'a str> {
    let mut pairs = lines.lines().filter_map(|line| line.split_once('='));
    let (_, value) = pairs.rfind(|(name, _)| name.trim() == key)?;
    Some(value.trim())
}

/// The quoting rules for [`words`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Quoting {
    /// Single quotes, double quotes and backslashes, as in a shell.
    Posix,
    /// Double quotes only. A backslash is literal, as in a path, unless it precedes a double quote.
    Windows,
}

/// Splits a section title or a command into words, without expanding anything. Returns `None` if
/// the text ends inside a quote or an escape sequence.
pub(super) fn words(text: &str, quoting: Quoting) -> Option<Vec<String>> {
    let mut words = Vec::new();
    // `None` between words. That's different from an empty word, which can be written as `""`.
    let mut word: Option<String> = None;
    let mut quote = None;

    let mut letters = text.chars().peekable();
    while let Some(letter) = letters.next() {
        if quote.is_none() && matches!(letter, ' ' | '\t' | '\n') {
            words.extend(word.take());
            continue;
        }
        let word = word.get_or_insert_default();
        let is_quote = letter == '"' || (letter == '\'' && quoting == Quoting::Posix);
        let can_escape_next = match (quoting, quote) {
            (Quoting::Windows, _) => letters.peek() == Some(&'"'),
            (Quoting::Posix, None) => true,
            (Quoting::Posix, Some('"')) => matches!(letters.peek(), Some('"' | '\\')),
            (Quoting::Posix, Some(_)) => false,
        };

        if letter == '\\' && can_escape_next {
            word.push(letters.next()?);
        } else if quote == Some(letter) {
            quote = None;
        } else if quote.is_none() && is_quote {
            quote = Some(letter);
        } else {
            word.push(letter);
        }
    }
    words.extend(word);
    if quote.is_none() { Some(words) } else { None }
}

// Everything else is tested against botocore itself, in `python/tests/test_botocore.py`.
#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fault_is_reported_with_its_line() {
        for (text, line, fault) in [
            ("[a]\r\n\r\n\u{feff}[b]", 3, "byte order mark"),
            ("[\0a\0", 1, "UTF-8"),
            ("[K\u{fffd}ln]\n[K\u{fffd}ln]", 2, "UTF-8"),
            ("[a]\rsecret", 2, "neither"),
            ("[a]\ns3 =\n  key: 1", 3, "has no ="),
        ] {
            let malformed = parse(text).unwrap_err();
            assert!(malformed.line == line && malformed.fault.contains(fault), "{malformed:?}");
        }
    }

    #[test]
    fn many_inherited_keys_are_stored_once_for_many_sections() {
        let keys = (0..3000).map(|number| format!("key{number} = inherited\n"));
        let titles = (0..5000).map(|number| format!("[p{number}]\nkey0 = own\n"));
        let text: String =
            ["[DEFAULT]\n".to_owned()].into_iter().chain(keys).chain(titles).collect();

        let file = parse(&text).unwrap();

        assert_eq!(file.entries().count(), 3000 + 5000);
        let section = file.last_section(|title| title == "p17").unwrap();
        assert_eq!([&section["key0"], &section["key2999"]], ["own", "inherited"]);
    }

    #[test]
    fn command_for_windows_keeps_its_backslashes() {
        let words = words(r#""C:\Program Files\keys.exe" \\host\it's \"a"#, Quoting::Windows);
        assert_eq!(words.unwrap(), [r"C:\Program Files\keys.exe", r"\\host\it's", "\"a"]);
    }
}
