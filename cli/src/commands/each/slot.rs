//! A *slot* is what one job (`--jobs`) owns: a watchdog, and the pipes for its children's output.

use std::fs::{self, File};
use std::io;

use nix::sys::resource::{Resource, getrlimit, setrlimit};
use nix::unistd::dup2_stdin;

use crate::commands::each::relay::{Pipes, Relay};
use crate::commands::each::tag::Marker;
use crate::output::exit::{self, CliError};
use crate::output::format;
use crate::supervisor::job::Job;
use crate::sys::signals::Signals;
use crate::watchdog::handle::WatchdogHandle;
use crate::watchdog::{self, Watchdog};

/// The file descriptors that a slot needs in the supervisor: three for the watchdog, two for the
/// output, one for the terminal, and three for requests to the store.
const FILES_PER_SLOT: u64 = 9;
/// What the markers and `--keep-stderr` each add to that.
const FILES_PER_OPTION: u64 = 3;
/// What the call needs besides, mostly for reading many records at once.
const FILES_PER_CALL: u64 = 96;

pub(super) struct Slot {
    pub(super) number: usize,
    pub(super) watchdog: WatchdogHandle,
    /// Whether the children write to our stdout directly.
    pub(super) shares_stdout: bool,
    /// The pipes that the children write to, if we need them for markers or for `--keep-stderr`.
    pub(super) pipes: Option<Pipes>,
    /// Set if the relay keeps lines whole.
    pub(super) marker: Option<Marker>,
}

/// Which side of the fork we're on after [`fork_watchdogs`].
pub(super) enum Role {
    Supervisor(Vec<Slot>),
    /// The watchdog of the slot with this number.
    Watchdog(usize, Watchdog),
}

/// The supervisor's signals. Each listener gets every signal.
pub(super) struct Listeners {
    /// The only one that reaps, because it gets every child's change of state.
    pub(super) of_call: Signals,
    pub(super) of_slots: Vec<Signals>,
}

/// Raises the limit on open files for the `wanted` slots, and forks a watchdog for each slot that
/// then fits. Tells the user if that is fewer.
///
/// Must be called before any thread is spawned.
pub(super) fn fork_watchdogs(
    job: &Job<'_>,
    wanted: usize,
    mut relay: Option<&mut Relay>,
) -> io::Result<Role> {
    // If the items were typed in, stdin is a terminal, and the children would compete for it.
    dup2_stdin(File::open("/dev/null")?)?;

    let marker = relay.as_ref().and_then(|relay| relay.marker().cloned());
    let options = u64::from(marker.is_some()) + u64::from(job.keeps_stderr);
    let (soft_limit, hard_limit) = getrlimit(Resource::RLIMIT_NOFILE)?;
    let count = make_room(job, wanted, FILES_PER_SLOT + options * FILES_PER_OPTION)?;

    let mut slots = Vec::new();
    for number in 0..count {
        let pipes = relay.as_mut().map(|it| it.add_slot(number, job.keeps_stderr)).transpose()?;
        match watchdog::fork(job.keeps_stderr)? {
            watchdog::Role::Supervisor(watchdog) => {
                let shares_stdout = pipes.as_ref().is_none_or(|pipes| pipes.stdout.is_none());
                let pipes = if options > 0 { pipes } else { None };
                slots.push(Slot { number, watchdog, shares_stdout, pipes, marker: marker.clone() });
            }
            watchdog::Role::Watchdog(watchdog) => {
                if let Some(pipes) = pipes {
                    pipes.redirect()?;
                }
                // Close our copies of the earlier watchdogs' pipes, or those watchdogs wouldn't
                // notice the supervisor's death until we've exited.
                drop(slots);
                // The children get the user's limit, since `select` fails on high descriptors.
                setrlimit(Resource::RLIMIT_NOFILE, soft_limit, hard_limit)?;
                return Ok(Role::Watchdog(number, watchdog));
            }
        }
    }
    Ok(Role::Supervisor(slots))
}

/// Starts handling signals and forwarding captured stderr, as [`Job::listen`] does for `run`.
pub(super) fn listen(slots: &[Slot]) -> Result<Listeners, CliError> {
    let mut of_call = Signals::listen()?;
    of_call.reap_children(slots.iter().map(|slot| slot.watchdog.pid()).collect());

    let mut of_slots = Vec::new();
    for _ in slots {
        let mut signals = Signals::listen()?;
        // A slot whose child had the terminal may repeat a signal that we've all had.
        signals.drop_duplicates();
        of_slots.push(signals);
    }

    for Slot { watchdog, pipes, .. } in slots {
        let Some(capture) = watchdog.capture() else { continue };
        let target = pipes.as_ref().map(|pipes| pipes.stderr.try_clone()).transpose();
        target.and_then(|target| capture.start(target)).map_err(start_error)?;
    }
    Ok(Listeners { of_call, of_slots })
}

/// Wraps a failure to start the jobs, such as running out of processes.
pub(super) fn start_error(error: io::Error) -> CliError {
    CliError::new(exit::INTERNAL, format!("cannot start the jobs: {error}"))
        .hint("try fewer --jobs")
}

/// Raises the soft limit on open files, and returns how many of the `wanted` slots fit.
fn make_room(job: &Job<'_>, wanted: usize, files_per_slot: u64) -> io::Result<usize> {
    let already_open = fs::read_dir("/dev/fd").map_or(0, Iterator::count);
    let base = already_open as u64 + FILES_PER_CALL;
    let needed = base + files_per_slot * wanted as u64;

    let (mut limit, hard_limit) = getrlimit(Resource::RLIMIT_NOFILE)?;
    let raised = needed.clamp(limit, hard_limit);
    if setrlimit(Resource::RLIMIT_NOFILE, raised, hard_limit).is_ok() {
        limit = raised;
    }

    let fitting = limit.saturating_sub(base) / files_per_slot;
    let count = fitting.clamp(1, wanted as u64) as usize;
    if count < wanted {
        let jobs = format::counted(count, "job", "jobs");
        job.alert(&format!("running {jobs} instead of {wanted}: only {limit} files may be open"));
        format::print_status(&format!("hint: raise the hard limit (`ulimit -Hn`) to {needed}"));
    }
    Ok(count)
}
