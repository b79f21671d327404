//! Runs a credential program, such as a profile's `credential_process`, once for all workers.
//!
//! Such a program may be slow, be throttled or prompt the user. The worker that needs it first runs
//! it, and the others get its output through anonymous shared memory. That memory has no file, and
//! the user's command doesn't inherit it, because `exec` unmaps it.

use std::io;
use std::num::NonZeroUsize;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::SeqCst;
use std::thread;
use std::time::Duration;

use leaselock::clock::BootTime;
use leaselock::credential_program::{self, Output};
use leaselock::each::Bulletin;
use serde::{Deserialize, Serialize};

use crate::clock::Timestamp;
use crate::sys::process;

/// The longest encoded [`Shared`] output. Workers that get a longer one each run the program.
const MAX_BYTES: usize = 256 * 1024;

/// How long the other workers wait for a program, which may hang or whose worker may be killed.
const TURN_TTL: Duration = Duration::from_secs(20);

/// How long an output is shared. The workers refresh their credentials at about the same time, and
/// one that is much later could get credentials that have been replaced since.
const MAX_AGE: Duration = Duration::from_secs(30);

/// How often a worker checks whether another worker's program has ended.
const WAIT_INTERVAL: Duration = Duration::from_millis(10);

/// One run of a program.
#[derive(Serialize, Deserialize)]
struct Shared {
    /// The program and its arguments, which change if the user edits the profile.
    command: String,
    ended: Timestamp,
    output: Output,
}

/// Makes the processes that we fork from now on share their runs of credential programs.
pub(super) fn share_programs() -> io::Result<()> {
    let words = const { NonZeroUsize::new(Bulletin::words_for(MAX_BYTES)).unwrap() };
    let bulletin = Bulletin::new(process::shared_atomics(words)?);
    // Each worker gets its own copy of this when it's forked.
    let used_edition = AtomicUsize::new(0);
    credential_program::wrap(Box::new(move |command, run| {
        output_of(command, run, bulletin, &used_edition)
    }));
    Ok(())
}

/// Returns another worker's output of `command`, or calls `run`. A worker never uses an output
/// twice, because it only asks again if that output has expired or was rejected.
fn output_of(
    command: &str,
    run: &mut dyn FnMut() -> io::Result<Output>,
    bulletin: Bulletin<'_>,
    used_edition: &AtomicUsize,
) -> io::Result<Output> {
    let now = || BootTime::new(Timestamp::now().boot);
    let turn = bulletin.try_take_turn(now(), TURN_TTL);
    let edition = bulletin.edition();
    // Wait for one turn at most, so that a program that hangs doesn't make the workers take turns.
    while turn.is_none() && bulletin.edition() == edition && bulletin.is_being_fetched(now()) {
        thread::sleep(WAIT_INTERVAL);
    }

    if let Some((edition, bytes)) = bulletin.read_after(used_edition.load(SeqCst))
        && let Ok(shared) = serde_json::from_slice::<Shared>(&bytes)
        && shared.command == command
        && shared.ended.elapsed() < MAX_AGE
    {
        used_edition.store(edition, SeqCst);
        return Ok(shared.output);
    }

    // Share a failure too, or every worker would repeat a prompt that the user has declined.
    let output = run()?;
    let shared = Shared { command: command.to_owned(), ended: Timestamp::now(), output };
    if let Some(edition) = bulletin.publish(&serde_json::to_vec(&shared)?) {
        used_edition.store(edition, SeqCst);
    }
    Ok(shared.output)
}
