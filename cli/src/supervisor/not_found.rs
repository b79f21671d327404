//! Guesses why the user's program wasn't found. The OS returns the same error for several different
//! mistakes.

use std::env;
use std::fs::File;
use std::io::{BufRead, BufReader, Read};
use std::path::{Path, PathBuf};

use crate::args::quoted;

/// The most bytes of a script's shebang line that Linux reads.
const MAX_FIRST_LINE: u64 = 256;

/// Commands that exist only as shell builtins, and often start a crontab line.
const SHELL_BUILTINS: [&str; 8] = [".", "cd", "exec", "export", "set", "source", "ulimit", "umask"];

/// Suggests a fix, if we can guess the mistake. `is_for_item` is true if `each` was running
/// `program`.
pub(super) fn advice(program: &str, is_for_item: bool) -> Option<String> {
    if let Some(file) = find(program) {
        return Some(missing_interpreter(&file));
    }
    // This is how bash passes on a function after `export -f`.
    if env::var_os(format!("BASH_FUNC_{program}%%")).is_some() {
        let script = quoted(&format!(r#"{program} "$@""#));
        return Some(format!("it is a shell function: write bash -c {script} bash in its place"));
    }
    if Path::new(program).is_file() {
        return Some(format!("it is not in PATH: write ./{}", quoted(program)));
    }
    if SHELL_BUILTINS.contains(&program) || program.contains([' ', '&', '|', ';', '<', '>', '$']) {
        // Pass the item in a variable. If it were substituted into the script, the shell would
        // execute its contents.
        let line = if is_for_item { r#"'… "$LEASELOCK_ITEM"'"# } else { "'LINE'" };
        // With a plain `sh -c`, a pipeline whose first program fails would count as a success.
        let shell = "bash -euo pipefail -c";
        return Some(format!("no shell runs the command: use {shell} {line} after the `--`"));
    }
    if program.split_once('=').is_some_and(|(name, _)| !name.contains('/')) {
        return Some("to set an environment variable, write `env` before it".to_owned());
    }
    None
}

/// Returns the file that the OS tried to execute, if it exists.
fn find(program: &str) -> Option<PathBuf> {
    let candidates = if program.contains('/') {
        vec![PathBuf::from(program)]
    } else {
        env::split_paths(&env::var_os("PATH")?).map(|folder| folder.join(program)).collect()
    };
    candidates.into_iter().find(|path| path.is_file())
}

fn missing_interpreter(path: &Path) -> String {
    let mut line = String::new();
    if let Ok(file) = File::open(path) {
        // This fails for a binary, which leaves the line empty.
        let _ = BufReader::new(file.take(MAX_FIRST_LINE)).read_line(&mut line);
    }

    let cause = match line.strip_prefix("#!") {
        Some(_) if line.ends_with("\r\n") => {
            "its lines end with CRLF, so convert them to LF".to_owned()
        }
        Some(interpreter) => format!("its shebang line asks for {:?}", interpreter.trim()),
        None => "it may be built for another system or C library".to_owned(),
    };
    format!("the file exists, but its interpreter is missing: {cause}")
}
