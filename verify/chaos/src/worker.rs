//! The child that `leaselock` runs while holding the lock. It reports all its work to the checker.
//!
//! The worker sleeps between pieces of work, so a freeze usually hits after its lease was checked
//! and before its next piece of work.

use std::io::{self, BufRead, BufReader, Write};
use std::net::{SocketAddr, TcpStream};
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use signal_hook::consts::SIGTERM;

use crate::clock;
use crate::process;

/// Exit code when the checker refuses the worker.
pub(crate) const REFUSED: u8 = 3;
/// Exit code when the checker is unreachable.
pub(crate) const NO_CHECKER: u8 = 4;
/// Pause between pieces of work.
const PAUSE: Duration = Duration::from_millis(20);
/// The maximum time that a worker runs for.
const LONGEST: Duration = Duration::from_secs(60);

#[derive(Clone, Debug, clap::Args)]
pub(crate) struct WorkerProcess {
    #[arg(long)]
    pub(crate) checker: SocketAddr,
    /// The store's index.
    #[arg(long)]
    pub(crate) store: usize,
    /// The section's index.
    #[arg(long)]
    pub(crate) section: usize,
    /// The number that identifies the run.
    #[arg(long)]
    pub(crate) user: usize,
    #[arg(long)]
    pub(crate) hold_ms: u64,
    /// Ignores SIGTERM, so that stopping the worker takes SIGKILL.
    #[arg(long)]
    pub(crate) stubborn: bool,
}

impl WorkerProcess {
    /// Enters the section, works for `hold_ms` and leaves. Returns the exit code.
    ///
    /// # Errors
    /// Fails if there's no token, or if the checker is unreachable.
    pub(crate) fn run(&self) -> io::Result<u8> {
        if self.stubborn {
            signal_hook::flag::register(SIGTERM, Arc::new(AtomicBool::new(false)))?;
        }
        let (token, second) = tokens()?;
        let pid = std::process::id();
        let started = process::stat(pid.cast_signed()).map_or(0, |stat| stat.started);
        let mut checker = BufReader::new(TcpStream::connect(self.checker)?);
        checker.get_ref().set_nodelay(true)?;
        let mut ask = |question: String| -> io::Result<bool> {
            checker.get_mut().write_all(format!("{question}\n").as_bytes())?;
            let mut answer = String::new();
            if checker.read_line(&mut answer)? == 0 {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
            Ok(answer == "accepted\n")
        };
        let Self { store, section, user, .. } = self;
        let begun = clock::now();
        let hold = Duration::from_millis(self.hold_ms).min(LONGEST);
        if !ask(format!("enter {store} {section} {user} {token} {pid} {started}{second}"))? {
            return Ok(REFUSED);
        }
        // Check the time last, so that a worker that was frozen attempts one more piece of work.
        loop {
            std::thread::sleep(PAUSE);
            if !ask("work".to_owned())? {
                return Ok(REFUSED);
            }
            if begun.elapsed() >= hold {
                break;
            }
        }
        ask("leave".to_owned())?;
        Ok(0)
    }
}

/// Returns the token of the section's lock, and the second lock's token, if any, formatted as an
/// extra argument for the checker. The section's lock is the one whose name sorts last.
fn tokens() -> io::Result<(String, String)> {
    let Ok(all) = std::env::var("LEASELOCK_TOKENS") else {
        let token = std::env::var("LEASELOCK_TOKEN").map_err(io::Error::other)?;
        return Ok((token, String::new()));
    };
    let mut all: Vec<_> = all.lines().filter_map(|line| line.rsplit_once('=')).collect();
    all.sort_unstable();
    match all.as_slice() {
        [(_, second), (_, token)] => Ok(((*token).to_owned(), format!(" {second}"))),
        _ => Err(io::Error::other("LEASELOCK_TOKENS does not contain two tokens")),
    }
}
