//! Recognises a shell by its name.

const SHELLS: [&str; 12] =
    ["sh", "ash", "bash", "csh", "dash", "fish", "ksh", "mksh", "rbash", "tcsh", "yash", "zsh"];

/// Returns whether `word` names a shell. It may include a path and a version, as in `/bin/ksh93`.
pub(crate) fn is_shell(word: &str) -> bool {
    let name = word.rsplit('/').next().unwrap_or(word);
    let is_in_version = |it: char| it.is_ascii_digit() || it == '.' || it == '-';
    SHELLS.contains(&name.trim_end_matches(is_in_version))
}
