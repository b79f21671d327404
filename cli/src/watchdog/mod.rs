//! The watchdog: the process that keeps the user's command within the lease.
//!
//! `run` and `elect` consist of three processes. The *supervisor* is the one that the user started.
//! It holds the lock and renews the lease. It forks the *watchdog*, and the watchdog starts the
//! user's command, which we call the *child* (CMD in the help). The child and all its descendants
//! are the *tree*.
//!
//! ```text
//! supervisor ── ToWatchdog: start, deadlines, holders, signals ──► watchdog ──► child ──► …
//!            ◄── FromWatchdog: forked, paused, stopping, ended ───
//! ```
//!
//! The supervisor cannot enforce the lease itself, because a lease usually runs out when the
//! supervisor has been frozen or killed. It therefore tells the watchdog in advance when the tree
//! must stop, and moves these deadlines after each renewal. The watchdog reads the clocks itself
//! and needs no further message to act. It is the child's parent because only a parent can learn
//! from the kernel that no descendant is left.
//!
//! Each of the two notices the death of the other when its pipe closes:
//!
//! - If the supervisor dies, the watchdog ends the tree and then frees the lock at the store.
//! - If the watchdog dies, the supervisor adopts the tree, and does the same.
//! - If both die, Linux sends the child TERM, and the lease expires by itself.
//!
//! This folder runs in the watchdog, except for [`handle`], which is the supervisor's view of it.
//! The supervisor also computes the [`deadlines`], and runs an [`Enforcer`] if the watchdog dies.

use std::ffi::OsString;
use std::io::{self, PipeReader, PipeWriter};
use std::sync::Arc;

use leaselock::HolderId;
use leaselock::output::Output;
use nix::sys::signal::{SigSet, Signal};
use nix::unistd::{ForkResult, Pid, getpid, setpgid};
use tokio::signal::unix::{SignalKind, signal};

use crate::clock::{self, Timestamp};
use crate::output::exit::{self, CliError};
use crate::output::format;
use crate::sys::capture;
use crate::sys::process;
use crate::sys::procfs::WATCHDOG_NAME;
use crate::watchdog::child::ChildSetup;
use crate::watchdog::deadlines::{SignalDeadlines, StopPolicy};
use crate::watchdog::enforcer::Enforcer;
use crate::watchdog::handle::WatchdogHandle;
use crate::watchdog::process_tree::ProcessTree;
use crate::watchdog::protocol::{FromWatchdog, Item, Receiver, ToWatchdog};

mod child;
pub(crate) mod deadlines;
pub(crate) mod enforcer;
pub(crate) mod handle;
pub(crate) mod process_tree;
pub(crate) mod protocol;
mod unstoppable;

/// The error for a lease that has run out between its acquisition and the start of the child.
pub(crate) fn lost_before_start() -> CliError {
    CliError::new(exit::LOST, "the lease was lost before the command could be started")
}

/// Which of the two processes the caller of [`fork`] has become.
#[derive(Debug)]
pub(crate) enum Role {
    Supervisor(WatchdogHandle),
    Watchdog(Watchdog),
}

/// Splits this process into the supervisor and the watchdog, connected by two pipes. With
/// `captures_stderr`, the child's stderr is a further pipe, which leads to the supervisor.
///
/// Call it before any thread exists. A fork copies only the calling thread, so a lock that another
/// thread held would stay locked in the watchdog forever.
pub(crate) fn fork(captures_stderr: bool) -> io::Result<Role> {
    let (from_supervisor, to_watchdog) = io::pipe()?;
    let (from_watchdog, to_supervisor) = io::pipe()?;
    let pipe = if captures_stderr { Some(capture::pipe(Output::MAX_BYTES)?) } else { None };
    let (capture, child_stderr) = pipe.unzip();

    // If the watchdog dies, the tree must come to the supervisor. It would otherwise go to init,
    // where we could neither find it nor learn that it has ended.
    process::adopt_orphans();

    // On return, each process closes the ends that it does not keep. A process that kept the
    // other's writing end open would never see the end of the pipe, and so miss the other's death.
    Ok(match process::fork()? {
        ForkResult::Parent { child } => {
            Role::Supervisor(WatchdogHandle::new(child, to_watchdog, from_watchdog, capture))
        }
        ForkResult::Child => {
            let to_supervisor = Arc::new(to_supervisor);
            Role::Watchdog(Watchdog { from_supervisor, to_supervisor, child_stderr })
        }
    })
}

/// What a dead supervisor has left in the store, and the watchdog may remove.
#[derive(Debug, Default)]
pub(crate) struct Leftovers {
    pub(crate) holders: Vec<HolderId>,
    /// Its tickets, if it was waiting for the lock.
    pub(crate) tickets: Vec<HolderId>,
    /// The item of `each` whose key the holders belong to.
    pub(crate) item: Option<Item>,
}

/// The watchdog's ends of the two pipes.
#[derive(Debug)]
pub(crate) struct Watchdog {
    from_supervisor: PipeReader,
    /// Shared with the closure that runs in the child before its exec.
    to_supervisor: Arc<PipeWriter>,
    /// The child's stderr, unless that is our own.
    child_stderr: Option<PipeWriter>,
}

impl Watchdog {
    /// Serves the supervisor until it dies, and then ends the tree.
    ///
    /// One watchdog starts `command` once for each term of an election, and the command of an
    /// [`Item`] in its place. After a normal end the supervisor kills the watchdog, so this function
    /// returns only after a crash. It then returns what may be removed from the store, which is
    /// nothing if work may still go on.
    pub(crate) async fn serve(
        &self,
        lock_name: &str,
        command: &[OsString],
        policy: StopPolicy,
    ) -> io::Result<Leftovers> {
        shield_from_signals()?;
        let mut messages = Receiver::new(&self.from_supervisor)?;
        let mut sigchld = signal(SignalKind::child())?;
        let mut sigcont = signal(SignalKind::from_raw(Signal::SIGCONT as i32))?;

        // `Some` from the start of a child until its tree has ended.
        let mut running: Option<Enforcer> = None;
        let mut leftovers = Leftovers::default();
        loop {
            let wakeup = running.as_ref().map(Enforcer::next_wakeup);
            tokio::select! {
                // Messages come first, so that a renewal which is already in the pipe moves the
                // deadlines before the timer enforces the old ones.
                biased;
                message = messages.next() => match (message, &mut running) {
                    // The pipe has closed: the supervisor is dead.
                    (None, _) => break,
                    (Some(ToWatchdog::Item(item)), _) => leftovers.item = Some(item),
                    (Some(ToWatchdog::Start { environment, gets_terminal, deadlines }), _) => {
                        // From now on, only the list of holders says what may be freed.
                        leftovers.tickets.clear();

                        // The supervisor sends this only while no child runs. With `--on-lost
                        // warn`, not even our death may stop the child.
                        let dies_with_parent = policy.stops_child();
                        let setup = ChildSetup { environment, gets_terminal, dies_with_parent };
                        let command = leftovers.item.as_ref().map_or(command, |item| &item.command);
                        match self.start_child(command, setup, policy, deadlines) {
                            Ok(enforcer) => running = Some(enforcer),
                            Err(CliError { code, message, .. }) => {
                                self.send(&FromWatchdog::NotStarted { code, message });
                            }
                        }
                    }
                    // This counts without a child too: the list comes before `Start`, and is
                    // emptied after `Ended`.
                    (Some(ToWatchdog::Holders(current)), _) => leftovers.holders = current,
                    (Some(ToWatchdog::Tickets(current)), _) => leftovers.tickets = current,
                    (Some(ToWatchdog::Deadlines(deadlines)), Some(enforcer)) => {
                        enforcer.set_deadlines(deadlines);
                    }
                    (Some(ToWatchdog::Signal(signal)), Some(enforcer)) => enforcer.forward(signal),
                    // The supervisor sent this before it learned that no child is running. It is
                    // dropped, and the next `Start` brings deadlines of its own.
                    (Some(ToWatchdog::Deadlines(_) | ToWatchdog::Signal(_)), None) => {}
                },
                _ = sigcont.recv() => {
                    // We may have been stopped together with the tree, which then relies on us to
                    // continue it.
                    if let Some(enforcer) = &mut running {
                        enforcer.on_continued();
                    }
                }
                // These two only wake us for the step below. Without a child there is no deadline,
                // and a sleep of zero would make this a busy loop.
                _ = sigchld.recv() => {}
                () = clock::sleep(wakeup.unwrap_or_default()), if wakeup.is_some() => {}
            }

            // No child runs while the supervisor waits for the lock or releases it.
            let Some(enforcer) = &mut running else { continue };
            enforcer.step();
            let exit_status = enforcer.poll_exit();

            // `Ended` goes last, because the supervisor stops reading when it gets that.
            for event in enforcer.take_events() {
                self.send(&event);
            }
            if let Some(status) = exit_status {
                self.send(&FromWatchdog::Ended(status));
                running = None;
            }
        }

        // Freeing the lock lets the next holder start at once. If any of our work may still go on,
        // we leave the lease to expire instead (hazard H42).
        let lock_name = match &leftovers.item {
            Some(item) => &format::key_with_item(&item.key, Some(&item.text)),
            None => lock_name,
        };
        if !end_after_supervisor_died(running, lock_name, policy).await {
            leftovers.holders.clear();
            leftovers.tickets.clear();
        }
        Ok(leftovers)
    }

    /// Starts the child, and returns the enforcer for its tree.
    fn start_child(
        &self,
        command: &[OsString],
        setup: ChildSetup,
        policy: StopPolicy,
        deadlines: SignalDeadlines,
    ) -> Result<Enforcer, CliError> {
        // The supervisor has checked the lease, but either process may have been frozen since. The
        // child would then run without the lock until our first step. If only TERM is due, the
        // lease is still valid, and that step pauses or ends the child in time.
        if deadlines.kill.reached(Timestamp::now()) {
            return Err(lost_before_start());
        }

        // This makes us adopt orphans, so it must precede the child, which may detach a daemon at
        // once. The list of children to spare is empty, because all children of the watchdog come
        // from the user's command.
        let tree = ProcessTree::new(Vec::new());

        // The child sends its pid itself, before its exec. If we sent it afterwards and died in
        // between, the supervisor would not know that there is a child to stop.
        let to_supervisor = Arc::clone(&self.to_supervisor);
        let report_pid =
            move |pid: Pid| protocol::send(&to_supervisor, &FromWatchdog::Forked(pid.as_raw()));

        let child = child::start(command, setup, self.child_stderr.as_ref(), report_pid)?;
        let mut enforcer = Enforcer::new(policy, tree, child, deadlines);
        enforcer.check_command(command);
        Ok(enforcer)
    }

    /// Tells the supervisor. If that is dead, the event is lost silently, and `serve` learns of the
    /// death from the other pipe.
    fn send(&self, event: &FromWatchdog) {
        protocol::send(&self.to_supervisor, event);
    }
}

/// Ends the tree, if one is running. Returns whether all work under the lock is certainly over.
async fn end_after_supervisor_died(
    running: Option<Enforcer>,
    lock_name: &str,
    policy: StopPolicy,
) -> bool {
    let Some(mut enforcer) = running else {
        // The last child may have left processes that we could not stop, or were told not to. We
        // adopt all its orphans, so any child of ours is such a process.
        return !process::has_children();
    };

    // With `--on-lost warn`, the user has asked us never to stop the child. Its work then goes on,
    // so the lock must not be freed early.
    let (work_is_over, fate) = if policy.stops_child() {
        (enforcer.end_after_crash().await, "was stopped")
    } else {
        (false, "keeps running without the lock")
    };

    // We print this even with `-q`, because nobody else is left to say why the job has ended.
    format::print_status(&format!("{lock_name}: leaselock was killed: the command {fate}"));
    work_is_over
}

/// Keeps signals that are meant for the supervisor from ending the watchdog too, since the
/// watchdog must outlive the child.
fn shield_from_signals() -> nix::Result<()> {
    // A shutdown sends TERM to every process. We need only the two signals that `serve` waits for.
    let mut blocked = SigSet::all();
    blocked.remove(Signal::SIGCHLD);
    blocked.remove(Signal::SIGCONT);
    blocked.thread_set_mask()?;

    // KILL and STOP cannot be blocked. Users send them to the supervisor's process group, or to
    // every process with its name, so we take a group and a name of our own.
    setpgid(getpid(), getpid())?;
    process::rename(WATCHDOG_NAME);
    Ok(())
}
