//! The command that `leaselock` runs while it holds the lock. It works under the eyes of the checker.
//!
//! The worker sleeps between two pieces of work. A freeze therefore mostly hits it between the check
//! of its lease and the next piece of work.

use std::io::{self, BufRead, BufReader, Write};
use std::net::{SocketAddr, TcpStream};
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use signal_hook::consts::SIGTERM;

use crate::clock;
use crate::process;

/// Exit code after a refusal by the checker.
pub(crate) const REFUSED: u8 = 3;
/// Exit code when the checker cannot be reached.
pub(crate) const NO_CHECKER: u8 = 4;
/// The pause between two pieces of work.
const PAUSE: Duration = Duration::from_millis(20);
/// The longest run of a worker.
const LONGEST: Duration = Duration::from_secs(60);

#[derive(Clone, Debug, clap::Args)]
pub(crate) struct WorkerProcess {
    #[arg(long)]
    pub(crate) checker: SocketAddr,
    /// The number of the store.
    #[arg(long)]
    pub(crate) store: usize,
    /// The number of the section.
    #[arg(long)]
    pub(crate) section: usize,
    /// The number of the run.
    #[arg(long)]
    pub(crate) user: usize,
    #[arg(long)]
    pub(crate) hold_ms: u64,
    /// Ignores TERM, so that only KILL ends the worker.
    #[arg(long)]
    pub(crate) stubborn: bool,
}

impl WorkerProcess {
    /// Returns the exit code.
    ///
    /// # Errors
    /// When there is no token, or when the checker cannot be reached.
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
        // A worker that was frozen works once more before it checks the time.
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

/// The token of the section's lock, and the token of a second lock as a further argument for the checker.
/// The section's lock has the last name.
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
