//! Builds the command under test from this workspace, with clocks that can be wrong.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use serde_json::Value;

use crate::process_tracker::ProcessTracker;

/// Builds the command and copies it to `directory`, where no other build replaces it.
///
/// # Errors
/// When the build fails.
pub(crate) fn build(processes: &ProcessTracker, directory: &Path) -> io::Result<PathBuf> {
    let cargo = std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into());
    let mut command = Command::new(cargo);
    // The workspace and one small test select the features of `./test`, so that its build is reused.
    command.args(["build", "--workspace", "--features", "leaselock-cli/test-clock"]);
    command.args(["--bin", "leaselock", "--test", "allocation"]);
    command.args(["--message-format", "json-render-diagnostics"]);
    command.current_dir(env!("CARGO_MANIFEST_DIR"));
    command.stdin(Stdio::null()).stdout(Stdio::piped());

    // The cargo that started us has described our package in these variables, and the build script
    // of ring 0.17.14 asks to run again when they change. If we passed them on, ring and all that
    // depends on it would be rebuilt now, and once more by the next build without them.
    for (name, _) in std::env::vars_os() {
        let text = name.to_string_lossy();
        if text.starts_with("CARGO_PKG_") || text.starts_with("CARGO_MANIFEST_") {
            command.env_remove(&name);
        }
    }

    let output = processes.run(&mut command)?;
    if !output.status.success() {
        return Err(io::Error::other(format!("the command cannot be built: {}", output.status)));
    }
    let text = String::from_utf8_lossy(&output.stdout);
    let mut built = text.lines().filter_map(|line| {
        let message: Value = serde_json::from_str(line).ok()?;
        let is_command = message["target"]["name"] == "leaselock";
        is_command.then(|| message["executable"].as_str().map(PathBuf::from)).flatten()
    });
    let built = built
        .next_back()
        .ok_or_else(|| io::Error::other("cargo does not name the file that it built"))?;
    let copy = directory.join("leaselock");
    fs::copy(built, &copy)?;
    Ok(copy)
}
