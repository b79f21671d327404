//! The environment variables of one store.
//!
//! A store gets a copy when it is opened, either of the process's variables or of those that the
//! caller has given. Everything in it reads that copy. If any part asked the process instead, a
//! store could end up with the server of one environment and the keys of another.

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
pub(crate) struct Variables {
    by_name: Arc<BTreeMap<OsString, OsString>>,
}

// Written by hand, so that no secret gets into a log.
impl fmt::Debug for Variables {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Variables").finish_non_exhaustive()
    }
}

impl Variables {
    pub(crate) fn new(variables: impl IntoIterator<Item = (OsString, OsString)>) -> Self {
        let normalize = |(name, value)| (platform::variable_name(name), value);
        Self { by_name: Arc::new(variables.into_iter().map(normalize).collect()) }
    }

    /// Those that this process has now.
    pub(crate) fn of_process() -> Self {
        Self::new(env::vars_os())
    }

    /// All of them, in the order of their names.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (&OsString, &OsString)> {
        self.by_name.iter()
    }

    /// The value as it is, even if it is empty. `None` also if it is not UTF-8.
    pub(crate) fn exact(&self, name: &str) -> Option<&str> {
        self.raw(name)?.to_str()
    }

    /// The value without the white space around it, which people paste by accident. An empty one
    /// counts as unset.
    pub(crate) fn get(&self, name: &str) -> Option<&str> {
        self.exact(name).map(str::trim).filter(|value| !value.is_empty())
    }

    /// The value as a path, unless it is empty.
    pub(crate) fn path(&self, name: &str) -> Option<PathBuf> {
        self.raw(name).filter(|value| !value.is_empty()).map(PathBuf::from)
    }

    /// The home directory, in which the tools of the clouds keep their files.
    pub(crate) fn home(&self) -> Option<PathBuf> {
        if let Some(home) = self.path(HOME_VARIABLE) {
            return Some(home);
        }
        // A service often has no such variable, and the system then knows its user's home. But
        // `home_dir` would rather answer with the process's variable, which is not ours to use.
        let process_has_one = env::var_os(HOME_VARIABLE).is_some_and(|home| !home.is_empty());
        if process_has_one { None } else { env::home_dir() }
    }

    /// A command whose program is looked up in our `PATH`, and gets exactly these variables.
    pub(crate) fn command(&self, program: &str) -> Command {
        let mut command = Command::new(program);
        // With variables of its own, a command is started by `fork`. That is slower than
        // `posix_spawn`, and can fail in a process that uses most of the memory.
        if *self != Self::of_process() {
            command.env_clear().envs(self.iter());
        }
        command
    }

    fn raw(&self, name: &str) -> Option<&OsStr> {
        self.by_name.get(&platform::variable_name(name.into())).map(OsString::as_os_str)
    }
}
