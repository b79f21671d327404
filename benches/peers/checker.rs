//! Checks mutual exclusion. Each holder also takes an `flock` on a file, which fails if another
//! holder has the file locked. A competitor that allows two holders at once therefore fails,
//! however fast it is.

use std::fs::{File, OpenOptions};

use anyhow::{Context, Result};
use rustix::fs::{FlockOperation, flock};
use rustix::io::Errno;

/// One contender's handle to the shared file.
pub struct Checker(File);

impl Checker {
    /// Opens the file for `name`. All processes that pass the same `name` share one file.
    pub fn of(name: &str) -> Result<Self> {
        let directory = std::env::var("PEERS_CHECKER").context("PEERS_CHECKER")?;
        std::fs::create_dir_all(&directory)?;
        let path = std::path::Path::new(&directory).join(name.replace('/', "-"));
        let open = OpenOptions::new().create(true).append(true).open(path)?;
        Ok(Self(open))
    }

    /// Locks the file. Call this after acquiring the lock under test.
    ///
    /// # Errors
    /// Fails if another holder hasn't called `leave` yet.
    pub fn enter(&self) -> Result<()> {
        match flock(&self.0, FlockOperation::NonBlockingLockExclusive) {
            Err(Errno::WOULDBLOCK) => Err(anyhow::anyhow!("two held the lock at once")),
            other => Ok(other?),
        }
    }

    /// Unlocks the file. Call this before releasing the lock under test.
    pub fn leave(&self) -> Result<()> {
        Ok(flock(&self.0, FlockOperation::Unlock)?)
    }
}
