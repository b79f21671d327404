//! Runs private emulator instances, so that killing one doesn't affect other tests.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use leaselock_test_support::emulators::Backend;

use crate::process_tracker::ProcessTracker;

/// Whether we start this store ourselves and put a proxy in front of it.
pub(crate) fn is_emulated(backend: &Backend) -> bool {
    backend.is_http() && *backend != Backend::Bucket
}

/// Whether the store keeps its records when it's killed.
///
/// Azurite flushes its files up to 5 s late, so restarting from them would bring back old records,
/// which no real store does. We therefore run Azurite in memory, and it restarts empty.
pub(crate) fn keeps_records(backend: Backend) -> bool {
    backend != Backend::Azurite
}

/// The running emulators. They're stopped when this is dropped.
#[derive(Debug)]
pub(crate) struct Emulators<'a> {
    processes: &'a ProcessTracker,
    directory: PathBuf,
    urls: BTreeMap<&'static str, String>,
    running: bool,
}

impl<'a> Emulators<'a> {
    /// Starts the emulators, keeping their files in `directory`.
    ///
    /// # Errors
    /// Fails if an emulator doesn't start.
    pub(crate) fn start(
        processes: &'a ProcessTracker,
        directory: &Path,
        backends: &[Backend],
    ) -> io::Result<Self> {
        let mut this = Self {
            processes,
            directory: directory.to_owned(),
            urls: BTreeMap::new(),
            running: !backends.is_empty(),
        };
        if backends.is_empty() {
            return Ok(this);
        }
        this.script("up.sh", backends.iter().map(Backend::name))?;
        for line in this.script("env.sh", [])?.lines() {
            for backend in backends {
                let variable = backend.variable().unwrap_or_default();
                if let Some(url) = line.strip_prefix(&format!("export {variable}='")) {
                    this.urls.insert(backend.name(), url.trim_end_matches('\'').to_owned());
                }
            }
        }
        Ok(this)
    }

    /// Returns the emulator's URL.
    ///
    /// # Errors
    /// Fails if the emulator wasn't started.
    pub(crate) fn url(&self, backend: Backend) -> io::Result<&str> {
        let url = self.urls.get(backend.name());
        url.map(String::as_str).ok_or_else(|| io::Error::other(format!("{backend} is not up")))
    }

    /// Kills an emulator and restarts it after `seconds`.
    ///
    /// # Errors
    /// Fails if the emulator doesn't start.
    pub(crate) fn restart(&self, backend: Backend, seconds: f64) -> io::Result<()> {
        self.script("restart.sh", ["--after", &format!("{seconds:.1}"), backend.name()]).map(drop)
    }

    fn script<'s>(
        &self,
        name: &str,
        arguments: impl IntoIterator<Item = &'s str>,
    ) -> io::Result<String> {
        let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../localstack").join(name);
        let mut command = Command::new(path);
        command.args(arguments);
        command.env("LEASELOCK_LOCALSTACK_DIR", &self.directory);
        command.env("LEASELOCK_LOCALSTACK_KEEP", "1");
        command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let output = self.processes.run(&mut command)?;
        if output.status.success() {
            return Ok(String::from_utf8_lossy_owned(output.stdout));
        }
        let error = String::from_utf8_lossy(&output.stderr);
        Err(io::Error::other(format!("localstack/{name}: {}: {}", output.status, error.trim_end())))
    }

    /// Stops the emulators.
    ///
    /// # Errors
    /// Fails if an emulator doesn't exit.
    pub(crate) fn stop(&mut self) -> io::Result<()> {
        match std::mem::take(&mut self.running) {
            true => self.script("down.sh", []).map(drop),
            false => Ok(()),
        }
    }
}

impl Drop for Emulators<'_> {
    fn drop(&mut self) {
        if let Err(error) = self.stop() {
            eprintln!("chaos: {error}");
        }
    }
}
