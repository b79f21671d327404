//! Builds the CLI under test from this workspace, with the `test-clock` feature so that we can skew
//! its clocks.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use serde_json::Value;

use crate::process_tracker::ProcessTracker;

/// Builds the CLI and copies it to `directory`, where other builds can't overwrite it. Returns the
/// copy's path.
///
/// # Errors
/// Fails if the build fails.
pub(crate) fn build(processes: &ProcessTracker, directory: &Path) -> io::Result<PathBuf> {
    let cargo = std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into());
    let mut command = Command::new(cargo);
    // Building the workspace and one small test enables the same features as `./test`, so its build
    // artefacts are reused.
    command.args(["build", "--workspace", "--features", "leaselock-cli/test-clock"]);
    command.args(["--bin", "leaselock", "--test", "allocation"]);
    command.args(["--message-format", "json-render-diagnostics"]);
    command.current_dir(env!("CARGO_MANIFEST_DIR"));
    command.stdin(Stdio::null()).stdout(Stdio::piped());

    // Remove the package variables that the parent cargo set for us. The build script of ring
    // 0.17.14 reruns whenever they change, so passing them on would rebuild ring and all its
    // dependants now, and again in the next build that doesn't set them.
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
