//! The process between `leaselock` and CMD. It keeps CMD within the lease, even if `leaselock` is frozen or dead.
//!
//! `leaselock` renews the lease, and sends the new times. The watchdog starts CMD, reads the clocks itself, and
//! sends all signals. If one of the two dies, the other ends the tree and frees the lease.

use std::ffi::OsString;
use std::io::{self, PipeReader, PipeWriter};
use std::sync::Arc;

use leaselock::HolderId;
use nix::errno::Errno;
use nix::sys::signal::{SigSet, Signal, kill};
use nix::sys::wait::waitpid;
use nix::unistd::{ForkResult, Pid, getpid, setpgid};
use tokio::signal::unix::{SignalKind, signal};

use crate::clock::{self, Timestamp};
use crate::output::exit::{self, CliError};
use crate::output::format;
use crate::sys::process;
use crate::sys::procfs::WATCHDOG;
use crate::watchdog::child::ChildSetup;
use crate::watchdog::deadlines::{SignalDeadlines, StopPolicy};
use crate::watchdog::enforcer::Enforcer;
use crate::watchdog::process_tree::ProcessTree;
use crate::watchdog::protocol::{FromWatchdog, Receiver, ToWatchdog};

mod child;
pub(crate) mod deadlines;
pub(crate) mod enforcer;
pub(crate) mod process_tree;
pub(crate) mod protocol;
mod unstoppable;

pub(crate) const TOO_LATE: &str = "the lease was lost before the command could be started";

/// What a process is after the fork.
#[derive(Debug)]
pub(crate) enum Role {
    Supervisor(WatchdogHandle),
    Watchdog(Watchdog),
}

/// Call it before any thread exists.
pub(crate) fn fork() -> io::Result<Role> {
    let ((orders, to_watchdog), (events, to_wrapper)) = (io::pipe()?, io::pipe()?);
    // The tree comes to this process if the watchdog dies.
    process::adopt_orphans();
    Ok(match process::fork()? {
        ForkResult::Parent { child } => {
            Role::Supervisor(WatchdogHandle { pid: child, to_watchdog, events })
        }
        ForkResult::Child => Role::Watchdog(Watchdog { orders, to_wrapper: Arc::new(to_wrapper) }),
    })
}

/// The watchdog, as `leaselock` sees it.
#[derive(Debug)]
pub(crate) struct WatchdogHandle {
    pub(crate) pid: Pid,
    to_watchdog: PipeWriter,
    events: PipeReader,
}

impl WatchdogHandle {
    pub(crate) fn send(&self, order: &ToWatchdog) {
        protocol::send(&self.to_watchdog, order);
    }

    /// The events of the next CMD.
    pub(crate) fn events(&self) -> io::Result<Receiver> {
        Receiver::new(&self.events)
    }

    pub(crate) fn lives(&self) -> bool {
        process::child_lives(self.pid)
    }

    /// Ends the watchdog. Afterwards its children belong to this process.
    pub(crate) fn end(&self) {
        if self.lives() {
            let _ = kill(self.pid, Signal::SIGKILL);
        }
        while waitpid(self.pid, None) == Err(Errno::EINTR) {}
    }
}

#[derive(Debug)]
pub(crate) struct Watchdog {
    orders: PipeReader,
    to_wrapper: Arc<PipeWriter>,
}

impl Watchdog {
    /// Follows orders until `leaselock` dies, and then ends the tree. Returns the holders whose work is over.
    pub(crate) async fn serve(
        &self,
        name: &str,
        command: &[OsString],
        policy: StopPolicy,
    ) -> io::Result<Vec<HolderId>> {
        avoid_signals()?;
        let mut orders = Receiver::new(&self.orders)?;
        let mut children = signal(SignalKind::child())?;
        let mut continued = signal(SignalKind::from_raw(Signal::SIGCONT as i32))?;
        let (mut running, mut holders) = (None::<Enforcer>, Vec::new());
        loop {
            let idle = running.as_ref().map(Enforcer::idle);
            tokio::select! {
                biased;
                order = orders.next() => match (order, &mut running) {
                    (None, _) => break,
                    (Some(ToWatchdog::Start { environment, gets_terminal, times }), _) => {
                        let dies_with_parent = policy.stops();
                        let setup = ChildSetup { environment, gets_terminal, dies_with_parent };
                        match self.start(command, setup, policy, times) {
                            Ok(enforcer) => running = Some(enforcer),
                            Err(CliError { code, message, .. }) => {
                                self.send(&FromWatchdog::NotStarted { code, message });
                            }
                        }
                    }
                    (Some(ToWatchdog::Holders(new)), _) => holders = new,
                    (Some(ToWatchdog::Times(times)), Some(enforcer)) => enforcer.set_times(times),
                    (Some(ToWatchdog::Signal(signal)), Some(enforcer)) => enforcer.pass_on(signal),
                    (Some(_), None) => {}
                },
                _ = continued.recv() => running.iter_mut().for_each(Enforcer::continued),
                _ = children.recv() => {}
                () = clock::sleep(idle.unwrap_or_default()), if idle.is_some() => {}
            }
            let Some(enforcer) = &mut running else { continue };
            enforcer.step();
            let outcome = enforcer.outcome();
            enforcer.events.drain(..).for_each(|event| self.send(&event));
            if let Some(status) = outcome {
                self.send(&FromWatchdog::Ended(status));
                running = None;
            }
        }
        let is_over = match &mut running {
            Some(enforcer) => policy.stops() && enforcer.end_after_crash().await,
            None => !process::has_children(),
        };

        if running.is_some() {
            // Also with `-q`, because nobody else is left to say why the job has ended.
            let fate = if policy.stops() { "was stopped" } else { "runs on without the lock" };
            format::print_status(&format!("{name}: leaselock was killed: the command {fate}"));
        }
        Ok(if is_over { holders } else { Vec::new() })
    }

    fn start(
        &self,
        command: &[OsString],
        setup: ChildSetup,
        policy: StopPolicy,
        times: SignalDeadlines,
    ) -> Result<Enforcer, CliError> {
        if times.kill.reached(Timestamp::now()) {
            return Err(CliError::new(exit::LOST, TOO_LATE));
        }
        let (tree, pipe) = (ProcessTree::new(Vec::new()), Arc::clone(&self.to_wrapper));
        let announce = move |cmd: Pid| protocol::send(&pipe, &FromWatchdog::Forked(cmd.as_raw()));
        Ok(Enforcer::new(policy, tree, child::start(command, setup, announce)?, times))
    }

    fn send(&self, event: &FromWatchdog) {
        protocol::send(&self.to_wrapper, event);
    }
}

/// The watchdog must outlive CMD. Users signal the group or the name of `leaselock`, and a shutdown signals every
/// process.
fn avoid_signals() -> nix::Result<()> {
    let mut blocked = SigSet::all();
    blocked.remove(Signal::SIGCHLD);
    blocked.remove(Signal::SIGCONT);
    blocked.thread_set_mask()?;
    setpgid(getpid(), getpid())?;
    process::rename(WATCHDOG);
    Ok(())
}
