//! `leaselock each`: run the user's command once for each item of a list that many hosts share.
//!
//! The process that the user started is the *parent*. It reads the [`items`], and forks a [`worker`]
//! for each of `--jobs`. A worker is a supervisor with a watchdog of its own, and treats each item
//! as `run --once` treats a key. The workers share the list through the store, just as those of
//! different hosts do, so the parent never talks to the store and hands out no work.
//!
//! ```text
//!          ┌── worker ── watchdog ── child
//! parent ──┤
//!          └── worker ── watchdog ── child
//! ```
//!
//! The parent passes signals on, shows the [`progress`], and [sums up](tally) what the workers
//! report. They stay in its process group, so that a shell stops and continues them together.

use std::fs::File;
use std::io::{self, PipeReader, PipeWriter};

use futures::StreamExt;
use futures::stream::{select_all, unfold};
use nix::libc::SIGINT;
use nix::sys::signal::Signal;
use nix::sys::wait::waitpid;
use nix::unistd::{ForkResult, Pid, dup2_stdin};

use crate::args::{EachArgs, GlobalArgs, RunArgs};
use crate::clock;
use crate::commands::each::progress::{Display, Relay};
use crate::commands::each::tally::Tally;
use crate::commands::each::worker::{FromWorker, Parent};
use crate::commands::run;
use crate::config::open;
use crate::output::exit::{self, CliError};
use crate::output::spinner::TICK;
use crate::supervisor::job::{Job, JobKind};
use crate::sys::process;
use crate::sys::runtime::block_on;
use crate::sys::signals::Signals;
use crate::sys::terminal::{self, CtrlC, Terminal};
use crate::watchdog::protocol::Receiver;

mod items;
mod progress;
mod tally;
mod worker;

/// Works on the items from stdin until each is done or given up, and returns the exit code. Call it
/// before any thread or runtime exists, because it forks. It returns in the workers and their
/// watchdogs too.
pub(crate) fn each(mut global: GlobalArgs, args: EachArgs) -> Result<u8, CliError> {
    // Otherwise each worker would repeat the warning or the error about the choice of the store.
    global.store = vec![open::only_url(&global)?];

    let run_args = RunArgs {
        once: true,
        trust_key: args.trust_key,
        retention: args.retention,
        max_attempts: args.max_attempts,
        retry_after: args.retry_after,
        ttl: args.ttl,
        max_hold: args.max_hold,
        owner: args.owner,
        stop: args.stop,
        json: args.json,
        locks: vec![args.prefix],
        command: args.command,
        ..RunArgs::default()
    };
    let job = run::plan_job(JobKind::Run, &global, &run_args)?;
    let items = items::read(args.null)?;

    let relay = if global.quiet { None } else { Relay::for_terminal().map_err(start_error)? };
    let count = usize::from(args.jobs).min(items.len()).max(1);
    match fork_workers(count).map_err(start_error)? {
        Role::Parent(workers) => run_parent(&job, workers, relay, items.len()),
        Role::Worker(parent) => {
            if let Some(relay) = relay {
                relay.redirect_output().map_err(start_error)?;
            }
            worker::run(job, items, &parent)
        }
    }
}

/// Which process the caller of [`fork_workers`] has become.
enum Role {
    Parent(Workers),
    Worker(Parent),
}

/// The workers as the parent sees them.
struct Workers {
    pids: Vec<Pid>,
    /// One for each worker. Its watchdog inherits the other end, so the pipe closes only when that
    /// has cleaned up after a crash.
    pipes: Vec<PipeReader>,
    /// Nothing is written to it. When it closes, the workers know that the parent has died.
    _lifeline: PipeWriter,
}

fn fork_workers(count: usize) -> io::Result<Role> {
    // If the items were typed, stdin is a terminal, and several children would fight over it.
    dup2_stdin(File::open("/dev/null")?)?;

    let (lifeline, kept_open) = io::pipe()?;
    let mut workers = Workers { pids: Vec::new(), pipes: Vec::new(), _lifeline: kept_open };
    for _ in 0..count {
        let (from_worker, to_parent) = io::pipe()?;
        match process::fork()? {
            ForkResult::Parent { child } => {
                workers.pids.push(child);
                workers.pipes.push(from_worker);
            }
            // This drops `workers`, whose end of the lifeline would otherwise keep it open.
            ForkResult::Child => return Ok(Role::Worker(Parent { to_parent, lifeline })),
        }
    }
    Ok(Role::Parent(workers))
}

/// The main function of the parent. Returns the exit code, unless it dies of a ^C.
fn run_parent(
    job: &Job<'_>,
    mut workers: Workers,
    relay: Option<Relay>,
    item_count: usize,
) -> Result<u8, CliError> {
    let mut tally = Tally::new(item_count);
    let display = block_on(follow(job, &mut workers, relay, &mut tally))?;
    for pid in workers.pids {
        // Its pipe has closed, so it has ended, and it has reported all that we want to know.
        let _ = waitpid(pid, None);
    }

    // The rest waits for the reader of our output, who may never come.
    for signal in [Signal::SIGINT, Signal::SIGTERM] {
        process::restore_default_action(signal);
    }
    display.finish();
    let exit_code = tally.print(job);

    // A shell ends its loop or script after ^C only if the command has died of the signal.
    if exit_code == exit::for_signal(SIGINT) && Terminal::find().is_ours() {
        terminal::die_of(CtrlC::ToJob);
    }
    Ok(exit_code)
}

/// Collects what the workers report, and passes signals on to them, until all have ended.
async fn follow(
    job: &Job<'_>,
    workers: &mut Workers,
    relay: Option<Relay>,
    tally: &mut Tally,
) -> Result<Display, CliError> {
    // We listen before the display starts its thread, in which an early signal could be lost.
    let mut signals = Signals::listen()?;
    let mut display = Display::start(relay).map_err(start_error)?;

    let mut streams = Vec::new();
    for (worker, pipe) in workers.pipes.drain(..).enumerate() {
        let receiver = Receiver::<FromWorker>::new(&pipe).map_err(start_error)?;
        streams.push(Box::pin(unfold(receiver, move |mut receiver| async move {
            let message = receiver.next().await?;
            Some(((worker, message), receiver))
        })));
    }
    let mut messages = select_all(streams);

    loop {
        display.update(job, tally.progress());
        tokio::select! {
            biased;
            signal = signals.termination_signal() => {
                tally.on_signal(signal);
                // No worker is reaped before this loop ends, so no pid can have been reused.
                for pid in &workers.pids {
                    let _ = process::send_signal(pid.as_raw(), signal);
                }
            }
            message = messages.next() => match message {
                Some((worker, message)) => tally.on_message(worker, message),
                None => return Ok(display),
            },
            () = clock::sleep(TICK) => {}
        }
    }
}

/// The host is out of processes or file descriptors, for example.
fn start_error(error: io::Error) -> CliError {
    CliError::new(exit::INTERNAL, format!("cannot start the workers: {error}"))
        .hint("try fewer --jobs")
}
