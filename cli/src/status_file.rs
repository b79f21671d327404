//! `LEASELOCK_STATUS_FILE`: the state of the lease, for CMD. A deadline in the environment would be out of date
//! after the first renewal.

use std::fs::{self, DirBuilder};
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

use leaselock::{FencingToken, LeasePhase, LeaseStatus};
use nix::unistd::getpid;
use serde_json::json;

use crate::clock::Moment;
use crate::held::Tokens;
use crate::owned_file;
use crate::stop_times::StopTimes;

/// A new directory for the file, so that nobody can put a file or a link in its place, even below a shared
/// /tmp.
#[derive(Clone, Debug)]
pub(crate) struct StatusDirectory {
    /// The first one that can be created is used.
    candidates: Vec<PathBuf>,
}

impl StatusDirectory {
    /// Chooses a unique name, but creates nothing yet.
    pub(crate) fn choose() -> Self {
        let own = ["XDG_RUNTIME_DIR", "TMPDIR"].into_iter().filter_map(std::env::var_os);
        let own = own.map(PathBuf::from);
        let name = format!("leaselock-{}-{:x}", getpid(), Moment::now().boot.as_nanos());
        let parents = own.chain([PathBuf::from("/tmp")]);
        // The watchdog, and a CMD that changes its directory, would resolve a relative path differently.
        let parents = parents.filter(|path| path.is_absolute());
        Self { candidates: parents.map(|parent| parent.join(&name)).collect() }
    }

    pub(crate) fn remove(&self) {
        for directory in &self.candidates {
            // Errors mean that a path does not exist.
            let _ = fs::remove_file(file(directory));
            let _ = fs::remove_file(draft(directory));
            let _ = fs::remove_dir(directory);
        }
    }
}

fn file(directory: &Path) -> PathBuf {
    directory.join("status.json")
}

fn draft(directory: &Path) -> PathBuf {
    directory.join("status.json.new")
}

/// Dropping it deletes the file.
#[derive(Debug)]
pub(crate) struct StatusFile {
    directory: StatusDirectory,
    path: PathBuf,
    draft: PathBuf,
    name: String,
    tokens: Tokens,
}

impl StatusFile {
    /// `times` are those of [`write`](Self::write).
    pub(crate) fn create(
        directory: &StatusDirectory,
        name: &str,
        tokens: &Tokens,
        status: &LeaseStatus,
        times: StopTimes,
    ) -> io::Result<Self> {
        let create_in = |path: &Path| -> io::Result<Self> {
            // Fails if the path exists, even as a link.
            DirBuilder::new().mode(0o700).create(path)?;
            let file = Self {
                directory: directory.clone(),
                path: file(path),
                draft: draft(path),
                name: name.to_owned(),
                tokens: tokens.clone(),
            };
            file.write(status, times)?;
            Ok(file)
        };
        let mut errors = Vec::new();
        for path in &directory.candidates {
            match create_in(path) {
                Ok(file) => return Ok(file),
                Err(error) => errors.push(format!("{}: {error}", path.display())),
            }
        }
        Err(io::Error::other(errors.join("; ")))
    }

    pub(crate) fn path(&self) -> &Path {
        &self.path
    }

    /// `times` say when CMD gets TERM and KILL without another renewal.
    pub(crate) fn write(&self, status: &LeaseStatus, times: StopTimes) -> io::Result<()> {
        let mut text = json!({
            "name": self.name,
            "token": self.tokens.one().map(FencingToken::get),
            "holder": self.tokens.holder,
            "state": state(&status.phase),
            "deadline": humantime::format_rfc3339_millis(status.wall_deadline).to_string(),
            "wanted_since": status.wanted_since.map(|at| {
                humantime::format_rfc3339_millis(at).to_string()
            }),
            "boot_deadline": status.boot_deadline.as_secs_f64(),
            "boot_term_at": boot_seconds(times.term),
            "boot_kill_at": boot_seconds(times.kill),
        });
        if let Some(tokens) = self.tokens.to_json() {
            text["tokens"] = tokens;
        }
        owned_file::replace(&self.path, &self.draft, text)
    }
}

impl Drop for StatusFile {
    fn drop(&mut self) {
        self.directory.remove();
    }
}

fn boot_seconds(moment: Moment) -> Option<f64> {
    (moment != Moment::NEVER).then_some(moment.boot.as_secs_f64())
}

fn state(phase: &LeasePhase) -> &'static str {
    match phase {
        LeasePhase::Held => "held",
        LeasePhase::AtRisk => "at_risk",
        _ => "lost",
    }
}
