//! Keeps text from acting as a command where we print it: in a terminal, in a CI log or in a shell.
//!
//! Any client of the store can write names, labels, notes and reasons, and errors quote servers. All
//! four interfaces pass such text through [`printable`], and words of a command through [`quoted`].

/// Returns `text` as one line that can't control a terminal, reorder itself or command a CI runner.
///
/// Line breaks and tabs become spaces, and other [control characters](is_control) become U+FFFD. A
/// backslash breaks up a runner's command, as in `##\[error]`.
pub fn printable(text: &str) -> String {
    let mut safe = String::with_capacity(text.len());
    let mut word = Word::default();
    for character in text.replace("\r\n", "\n").chars() {
        if word.completes_marker(character) {
            safe.push('\\');
        }
        safe.push(match character {
            '\n' | '\t' => ' ',
            _ if is_control(character) => char::REPLACEMENT_CHARACTER,
            _ => character,
        });
    }
    safe
}

/// Whether this is a control character, a bidirectional control (UAX #9), or a line or paragraph
/// separator.
pub fn is_control(character: char) -> bool {
    character.is_control()
        || matches!(
            character,
            '\u{61c}' | '\u{200e}' | '\u{200f}' | '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}'
        )
}

/// Whether a shell takes `word` as it is, without quotes.
pub fn is_plain(word: &str) -> bool {
    !word.is_empty() && word.chars().all(|it| it.is_alphanumeric() || "-_./:=@,+".contains(it))
}

/// Spells `word` so that a POSIX shell reads exactly that word.
///
/// Each line of the result is already [`printable`], so printing it doesn't change what it means.
pub fn quoted(word: &str) -> String {
    if is_plain(word) && printable(word) == word {
        return word.to_owned();
    }
    let mut spelled = String::from('\'');
    let mut current = Word::default();
    for character in word.chars() {
        if current.completes_marker(character) {
            spelled.push_str("''");
        }
        match character {
            '\'' => spelled.push_str(r"'\''"),
            // A command substitution would drop a line break.
            '\n' => spelled.push('\n'),
            // dash, which is Debian's `sh`, lacks the shorter `$'\033'`.
            _ if is_control(character) => {
                let bytes = character.to_string().into_bytes();
                let octal: String = bytes.iter().map(|byte| format!("\\{byte:03o}")).collect();
                spelled.push_str(&format!(r#"'"$(printf '{octal}')"'"#));
            }
            _ => spelled.push(character),
        }
    }
    spelled.push('\'');
    spelled
}

/// Like [`quoted`], but adds `--` if a command would take `word` for an option. Options must come
/// before the result.
pub fn operand(word: &str) -> String {
    if word.starts_with('-') { format!("-- {}", quoted(word)) } else { quoted(word) }
}

/// Recognises the markers of CI runners' commands in a stream of characters.
///
/// - `::name` counts at the start of a line in GitHub Actions and its clones. We look for it at the
///   start of every word, because wrapping and tables can begin a line with any word.
/// - `##name[` counts anywhere. The name is empty in GitHub Actions, `vso` in Azure Pipelines, and
///   `teamcity` in TeamCity.
#[derive(Default)]
struct Word {
    /// The word so far, without symbols outside ASCII. A runner that compares strings by the rules
    /// of a locale skips the invisible ones.
    start: String,
}

impl Word {
    /// Takes the next character, and returns whether something must come before it to break a
    /// marker.
    fn completes_marker(&mut self, character: char) -> bool {
        let completes = match character {
            '[' => self.start.trim_end_matches(char::is_alphabetic).ends_with("##"),
            // An IPv6 address such as `::1` stays as it is.
            _ => self.start == "::" && character.is_alphabetic(),
        };
        if character.is_whitespace() {
            self.start.clear();
        } else if character.is_ascii_graphic() || character.is_alphanumeric() {
            self.start.push(character);
        }
        completes
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Texts, and how they're printed.
    const UNSAFE: [(&str, &str); 10] = [
        ("a\u{1b}[2Jb\rc\u{9b}", "a\u{fffd}[2Jb\u{fffd}c\u{fffd}"),
        ("a\nb\r\nc\td", "a b c d"),
        ("a\u{202e}b\u{2066}c\u{2028}", "a\u{fffd}b\u{fffd}c\u{fffd}"),
        ("pr ##[warning]x", r"pr ##\[warning]x"),
        ("a###vso[task.complete]", r"a###vso\[task.complete]"),
        ("##teamcity[buildStop]", r"##teamcity\[buildStop]"),
        ("#\u{200b}#\u{ad}[error]", "#\u{200b}#\u{ad}\\[error]"),
        ("::warning::x", r"::\warning::x"),
        ("it's\u{a0}::error ::x", "it's\u{a0}::\\error ::\\x"),
        ("a\n::add-mask::b", r"a ::\add-mask::b"),
    ];

    #[test]
    fn commands_and_controls_become_text() {
        for (text, shown) in UNSAFE {
            assert_eq!(printable(text), shown, "{text:?}");
            assert_eq!(printable(shown), shown, "{text:?}");
        }
    }

    #[test]
    fn ordinary_text_is_unchanged() {
        for text in ["std::io::Error", "http://[::1]:9000 ::1", "## Title [a]", r"C:\x", "⚙️ Köln"]
        {
            assert_eq!(printable(text), text);
        }
    }

    #[cfg(unix)]
    #[test]
    fn shell_reads_a_quoted_word_exactly() {
        let others = ["", "plain", "gpu 0", "$(echo x);`y`", "end\n", "%s\\n\u{7}1"];
        for word in UNSAFE.map(|(text, _)| text).into_iter().chain(others) {
            let spelled = quoted(word);
            assert!(spelled.lines().all(|line| printable(line) == line), "{spelled:?}");

            let script = format!("printf '<%s>' {spelled}");
            let output = std::process::Command::new("sh").args(["-c", &script]).output().unwrap();
            assert_eq!(output.stdout, format!("<{word}>").as_bytes(), "{spelled:?}");
        }
    }
}
