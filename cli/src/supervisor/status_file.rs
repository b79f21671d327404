//! `LEASELOCK_STATUS_FILE`: the state of the lease, for CMD. A deadline in the environment would be out of date
//! after the first renewal.

use std::fs::{self, DirBuilder};
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::sync::mpsc::{Receiver, Sender, channel};
use std::thread;
use std::time::Duration;

use leaselock::{FencingToken, LeasePhase, LeaseStatus};
use nix::unistd::getpid;
use serde_json::{Value, json};

use crate::acquire::guard::Tokens;
use crate::clock::Timestamp;
use crate::output::format;
use crate::sys::owned_file;
use crate::watchdog::deadlines::SignalDeadlines;

/// How long the deletion of the file may delay the release.
const AT_EXIT: Duration = Duration::from_secs(2);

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
        let name = format!("leaselock-{}-{:x}", getpid(), Timestamp::now().boot.as_nanos());
        let parents = own.chain([PathBuf::from("/tmp")]);
        // The watchdog, and a CMD that changes its directory, would resolve a relative path differently.
        let parents = parents.filter(|path| path.is_absolute());
        Self { candidates: parents.map(|parent| parent.join(&name)).collect() }
    }

    pub(crate) fn remove(&self) {
        for directory in &self.candidates {
            // Errors mean that a path does not exist.
            let _ = fs::remove_file(file(directory));
            let _ = fs::remove_file(draft(&file(directory)));
            let _ = fs::remove_dir(directory);
        }
    }
}

fn file(directory: &Path) -> PathBuf {
    directory.join("status.json")
}

fn draft(file: &Path) -> PathBuf {
    file.with_extension("json.new")
}

/// Dropping it deletes the file.
#[derive(Debug)]
pub(crate) struct StatusFile {
    directory: StatusDirectory,
    path: PathBuf,
    name: String,
    tokens: Tokens,
    /// A short run needs none.
    writer: Option<Writer>,
}

/// The channels to the thread for updates, and from it at its end.
type Writer = (Sender<Value>, Receiver<()>);

impl StatusFile {
    /// `times` say when CMD gets TERM and KILL without another renewal.
    pub(crate) fn create(
        directory: &StatusDirectory,
        name: &str,
        tokens: &Tokens,
        status: &LeaseStatus,
        times: SignalDeadlines,
    ) -> io::Result<Self> {
        let create_in = |path: &Path| -> io::Result<Self> {
            // Fails if the path exists, even as a link.
            DirBuilder::new().mode(0o700).create(path)?;
            let file = Self {
                directory: directory.clone(),
                path: file(path),
                name: name.to_owned(),
                tokens: tokens.clone(),
                writer: None,
            };
            write(&file.path, &file.text(status, times))?;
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

    /// A thread writes the file: a file system that hangs must delay neither signals nor the release.
    pub(crate) fn update(&mut self, status: &LeaseStatus, times: SignalDeadlines) {
        let text = self.text(status, times);
        self.writer = self.writer.take().or_else(|| start_writer(&self.directory, &self.path).ok());
        match &self.writer {
            // After a failure, the file is gone.
            Some((texts, _)) => drop(texts.send(text)),
            // CMD may have used up the user's limit of processes.
            None => write(&self.path, &text).unwrap_or_else(|_| self.directory.remove()),
        }
    }

    fn text(&self, status: &LeaseStatus, times: SignalDeadlines) -> Value {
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
        text
    }
}

impl Drop for StatusFile {
    fn drop(&mut self) {
        let Some((texts, ended)) = self.writer.take() else { return self.directory.remove() };
        drop(texts);
        let _ = ended.recv_timeout(AT_EXIT);
    }
}

/// The thread deletes the file after the last text, or after a failure: the file would be out of date.
fn start_writer(directory: &StatusDirectory, path: &Path) -> io::Result<Writer> {
    let ((sender, texts), (running, ended)) = (channel(), channel());
    let (directory, path) = (directory.clone(), path.to_owned());
    thread::Builder::new().spawn(move || {
        if let Err(error) = texts.into_iter().try_for_each(|text| write(&path, &text)) {
            format::print_status(&format!("cannot update the status file: {error}"));
        }
        directory.remove();
        drop(running);
    })?;
    Ok((sender, ended))
}

fn write(path: &Path, text: &Value) -> io::Result<()> {
    owned_file::replace(path, &draft(path), text)
}

fn boot_seconds(moment: Timestamp) -> Option<f64> {
    (moment != Timestamp::NEVER).then_some(moment.boot.as_secs_f64())
}

fn state(phase: &LeasePhase) -> &'static str {
    match phase {
        LeasePhase::Held => "held",
        LeasePhase::AtRisk => "at_risk",
        _ => "lost",
    }
}
