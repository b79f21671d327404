//! A store's copy of the environment variables.
//!
//! When a store is opened, it copies either the process's variables or a set supplied by the
//! caller. Every part of the store reads from that copy. If any part read the process's environment
//! directly, the store could end up with the endpoint from one environment and the credentials from
//! another.

#![cfg_attr(
    not(all(feature = "aws-base", feature = "azure-base", feature = "gcp-base")),
    allow(dead_code, reason = "most variables are those of the clouds")
)]

use std::collections::BTreeMap;
use std::ffi::{OsStr, OsString};
use std::path::PathBuf;
use std::process::Command;
use std::sync::Arc;
use std::{env, fmt};

use crate::platform::{self, HOME_VARIABLE};

/// A set of environment variables. Cheap to clone, and empty by default.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct Variables {
    by_name: Arc<BTreeMap<OsString, OsString>>,
}

// Implemented by hand to keep secrets out of logs.
impl fmt::Debug for Variables {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Variables").finish_non_exhaustive()
    }
}

impl Variables {
    /// Uses exactly these variables, and none of the process's.
    pub fn new(variables: impl IntoIterator<Item = (OsString, OsString)>) -> Self {
        let normalize = |(name, value)| (platform::variable_name(name), value);
        Self { by_name: Arc::new(variables.into_iter().map(normalize).collect()) }
    }

    /// Captures the process's current environment.
    pub fn of_process() -> Self {
        Self::new(env::vars_os())
    }

    /// Iterates over all variables, sorted by name.
    pub fn iter(&self) -> impl Iterator<Item = (&OsString, &OsString)> {
        self.by_name.iter()
    }

    /// Returns the value unmodified, even if it's empty. Returns `None` if it is unset or not
    /// UTF-8.
    pub fn exact(&self, name: &str) -> Option<&str> {
        self.raw(name)?.to_str()
    }

    /// Returns the value without surrounding whitespace, which is often pasted in by accident. An
    /// empty value counts as unset.
    pub(crate) fn get(&self, name: &str) -> Option<&str> {
        self.exact(name).map(str::trim).filter(|value| !value.is_empty())
    }

    /// Returns the value as a path. An empty value counts as unset.
    pub fn path(&self, name: &str) -> Option<PathBuf> {
        self.raw(name).filter(|value| !value.is_empty()).map(PathBuf::from)
    }

    /// Returns the home directory, where the cloud providers' tools keep their files.
    pub fn home(&self) -> Option<PathBuf> {
        if let Some(home) = self.path(HOME_VARIABLE) {
            return Some(home);
        }
        // Services often run without this variable, so fall back to the home directory that the
        // system has for the user. Skip the fallback if the process has the variable, because
        // `home_dir` would return that value, which isn't part of this set.
        let process_has_one = env::var_os(HOME_VARIABLE).is_some_and(|home| !home.is_empty());
        if process_has_one { None } else { env::home_dir() }
    }

    /// Builds a command that runs with exactly these variables, and whose program is looked up in
    /// this set's `PATH`.
    pub(crate) fn command(&self, program: &str) -> Command {
        let mut command = Command::new(program);
        // Override the environment only if it differs. A command with its own environment is
        // started with `fork`, which is slower than `posix_spawn` and can fail if the process is
        // using most of the memory.
        if *self != Self::of_process() {
            command.env_clear().envs(self.iter());
        }
        command
    }

    fn raw(&self, name: &str) -> Option<&OsStr> {
        self.by_name.get(&platform::variable_name(name.into())).map(OsString::as_os_str)
    }
}
