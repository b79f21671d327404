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
//! The parent passes signals on, [relays](relay) the output, shows the [`progress`], and
//! [sums up](tally) what the workers report. They stay in its process group, so that a shell stops and continues them together.

use std::fs::File;
use std::io::{self, PipeReader, PipeWriter};

use futures::StreamExt;
use futures::stream::{once, select_all, unfold};
use leaselock::each::Items;
use nix::libc::SIGINT;
use nix::sys::resource::{Resource, getrlimit, setrlimit};
use nix::sys::signal::Signal;
use nix::sys::wait::waitpid;
use nix::unistd::{ForkResult, Pid, dup2_stdin};

use crate::args::{EachArgs, GlobalArgs, KeyArgs, RunArgs, quoted};
use crate::clock;
use crate::commands::each::progress::Display;
use crate::commands::each::relay::Relay;
use crate::commands::each::tally::Tally;
use crate::commands::each::team::Board;
use crate::commands::each::worker::{BatchOptions, FromWorker, Parent};
use crate::commands::run;
use crate::config::open;
use crate::output::exit::{self, CliError};
use crate::output::format;
use crate::output::read_progress::ReadProgress;
use crate::output::spinner::{Spinner, TICK};
use crate::output::stdout::{self, Delivery};
use crate::supervisor::job::{Job, JobKind};
use crate::sys::process;
use crate::sys::runtime::block_on;
use crate::sys::signals::Signals;
use crate::sys::terminal::{self, CtrlC, Terminal};
use crate::watchdog::protocol::Receiver;

mod items;
mod progress;
mod relay;
mod tally;
mod team;
mod template;
mod worker;

/// Works on the items from stdin until each is done or given up, and returns the exit code. Call it
/// before any thread or runtime exists, because it forks. It returns in the workers and their
/// watchdogs too.
pub(crate) fn each(mut global: GlobalArgs, args: EachArgs) -> Result<u8, CliError> {
    // Otherwise each worker would repeat the warning or the error about the choice of the store.
    global.store = vec![open::only_url(&global)?];

    let options = BatchOptions { waits: !args.no_wait, max_failures: args.max_failures };
    let run_args = RunArgs {
        once: true,
        key: KeyArgs {
            trust_key: args.trust_key,
            retention: args.retention,
            max_attempts: args.max_attempts,
            retry_after: args.retry_after,
            fingerprint: None,
        },
        ttl: args.ttl,
        max_hold: args.max_hold,
        keep_stderr: args.keep_stderr,
        owner: args.owner,
        stop: args.stop,
        json: args.json,
        locks: vec![args.prefix],
        command: args.command,
        ..RunArgs::default()
    };
    let job = run::plan_job(JobKind::Run, &global, &run_args)?;
    template::check_habits(&run_args.command)?;
    let items = items::read(args.null)?;
    if args.dry_run {
        return block_on(dry_run(&job, options, &items));
    }

    let count = usize::from(args.jobs).min(items.len()).max(1);
    let has_bar = !global.quiet && Spinner::is_possible();
    let relay = (has_bar || count > 1).then(|| Relay::new(count, job.keeps_stderr));
    match fork_workers(count, items.len(), relay).map_err(start_error)? {
        Role::Parent(workers) => run_parent(&job, workers, has_bar, items.len()),
        Role::Worker(parent) => worker::run(job, options, &items, &parent),
    }
}

/// Prints the command for each item that is neither done nor given up.
async fn dry_run(job: &Job<'_>, options: BatchOptions, items: &Items) -> Result<u8, CliError> {
    let store = open::open(job.global).await?;
    let progress = ReadProgress::new(&store, "records", job.global.quiet);
    let pending = progress.until(options.each(job, &store).pending(items)).await?;
    for item in &pending {
        let command = template::command_for(item, &job.args.command);
        let words: Vec<_> = command.iter().map(|word| quoted(&word.to_string_lossy())).collect();
        if stdout::print(&words.join(" "))? == Delivery::NoReader {
            break;
        }
    }
    let total = format::counted(items.len(), "item", "items");
    job.inform(&format!("{} of {total} would run; nothing was recorded", pending.len()));
    Ok(0)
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
    relay: Option<Relay>,
    board: Board,
    /// Nothing is written to it. When it closes, the workers know that the parent has died.
    _lifeline: PipeWriter,
}

fn fork_workers(count: usize, item_count: usize, relay: Option<Relay>) -> io::Result<Role> {
    // If the items were typed, stdin is a terminal, and several children would fight over it.
    dup2_stdin(File::open("/dev/null")?)?;

    // We keep three pipes for each worker. If we may not have more files, opening one says so.
    let (open_files, most_files) = getrlimit(Resource::RLIMIT_NOFILE)?;
    let needed = open_files.saturating_add(3 * count as u64).min(most_files);
    let _ = setrlimit(Resource::RLIMIT_NOFILE, needed, most_files);

    let (lifeline, kept_open) = io::pipe()?;
    let board = Board::new(count, item_count)?;
    let mut workers =
        Workers { pids: Vec::new(), pipes: Vec::new(), relay, board, _lifeline: kept_open };
    for number in 0..count {
        let (from_worker, to_parent) = io::pipe()?;
        let output = workers.relay.as_mut().map(Relay::add_worker).transpose()?;
        match process::fork()? {
            ForkResult::Parent { child } => {
                workers.pids.push(child);
                workers.pipes.push(from_worker);
            }
            ForkResult::Child => {
                if let Some(output) = output {
                    output.redirect()?;
                }
                // Its end of the lifeline would otherwise keep that open.
                drop(workers);
                setrlimit(Resource::RLIMIT_NOFILE, open_files, most_files)?;
                return Ok(Role::Worker(Parent { to_parent, lifeline, board, number }));
            }
        }
    }
    Ok(Role::Parent(workers))
}

/// The main function of the parent. Returns the exit code, unless it dies of a ^C.
fn run_parent(
    job: &Job<'_>,
    mut workers: Workers,
    has_bar: bool,
    item_count: usize,
) -> Result<u8, CliError> {
    let mut tally = Tally::new(item_count, workers.pids.len());
    let display = block_on(follow(job, &mut workers, has_bar, &mut tally))?;
    for pid in workers.pids {
        // Its pipe has closed, so it has ended, and it has reported all that we want to know.
        let _ = waitpid(pid, None);
    }

    // The rest waits for the reader of our output, who may never come.
    for signal in [Signal::SIGINT, Signal::SIGTERM] {
        process::restore_default_action(signal);
    }
    if let Some(error) = display.finish() {
        tally.on_output_lost(error);
    }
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
    has_bar: bool,
    tally: &mut Tally,
) -> Result<Display, CliError> {
    // We listen before the display starts its thread, in which an early signal could be lost.
    let mut signals = Signals::listen()?;
    let mut display = Display::start(workers.relay.take(), has_bar).map_err(start_error)?;

    let mut streams = Vec::new();
    for (worker, pipe) in workers.pipes.drain(..).enumerate() {
        let receiver = Receiver::<FromWorker>::new(&pipe).map_err(start_error)?;
        let messages = unfold(receiver, move |mut receiver| async move {
            let message = receiver.next().await?;
            Some(((worker, Some(message)), receiver))
        });
        // `None` says that its pipe has closed.
        streams.push(Box::pin(messages.chain(once(async move { (worker, None) }))));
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
                Some((worker, Some(message))) => tally.on_message(worker, message),
                Some((worker, None)) => workers.board.on_ended(worker),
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
