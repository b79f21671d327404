//! A check of mutual exclusion: each holder also locks a file with `flock`, which fails if another holder
//! has locked it. So a competitor with two holders at once fails, whatever its rate is.

use std::fs::{File, OpenOptions};

use anyhow::{Context, Result};
use rustix::fs::{FlockOperation, flock};
use rustix::io::Errno;

/// One contender's handle of the file.
pub struct Checker(File);

impl Checker {
    /// All processes that pass the same `name` share a file.
    pub fn of(name: &str) -> Result<Self> {
        let directory = std::env::var("PEERS_CHECKER").context("PEERS_CHECKER")?;
        std::fs::create_dir_all(&directory)?;
        let path = std::path::Path::new(&directory).join(name.replace('/', "-"));
        let open = OpenOptions::new().create(true).append(true).open(path)?;
        Ok(Self(open))
    }

    /// Call this after the lock was acquired.
    ///
    /// # Errors
    /// Another holder has not left yet.
    pub fn enter(&self) -> Result<()> {
        match flock(&self.0, FlockOperation::NonBlockingLockExclusive) {
            Err(Errno::WOULDBLOCK) => Err(anyhow::anyhow!("two held the lock at once")),
            other => Ok(other?),
        }
    }

    /// Call this before the lock is released.
    pub fn leave(&self) -> Result<()> {
        Ok(flock(&self.0, FlockOperation::Unlock)?)
    }
}
