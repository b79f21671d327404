//! Job control: makes the supervisor and the child look like one job to the user's shell.
//!
//! The shell only knows about the supervisor's process group, but the child has its own. Only the
//! foreground process group *has the terminal*: it may read from it, and gets the signals for ^C
//! and ^Z. So the supervisor acts as a small shell for the child. It hands over the terminal, stops
//! itself when the terminal stops the child, and continues the child when the shell continues the
//! supervisor.
//!
//! This module changes the foreground group and decides which signals are needed. The caller sends
//! them.

use nix::sys::signal::Signal;
use nix::unistd::Pid;

use crate::sys::terminal::Terminal;

#[derive(Debug)]
pub(super) struct TerminalState {
    terminal: Terminal,
    /// The child's process group, once the child has been forked.
    child_group: Option<Pid>,
    suspension: Suspension,
    /// Whether we took the terminal from the child for a pause, and so have to give it back.
    is_borrowed: bool,
    /// Whether we've given the terminal to the child, and haven't taken it back. After a hangup,
    /// the terminal can no longer tell us.
    is_with_child: bool,
}

/// Whether job control has stopped the child. This is separate from a *pause*, in which the
/// watchdog stops the child while waiting for a late renewal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Suspension {
    None,
    /// The terminal has stopped the child, and we are stopping along with it.
    ByTerminal,
    /// The child wants the terminal, which the child of another job of `each` has.
    ForTurn,
    /// There is no terminal, and we've forwarded SIGTSTP, SIGTTIN or SIGTTOU. Handlers for these
    /// often stop their own process, so the child may be waiting for the next SIGCONT.
    Possible,
}

/// What the supervisor has to do after a signal has stopped the child.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[must_use]
pub(super) enum AfterChildStop {
    Nothing,
    /// The child has been given the terminal that it wanted, and needs CONT.
    ContinueChild,
    /// Send this signal to our own group, so that the shell sees the job stop and shows its prompt.
    StopSupervisor(Signal),
}

impl TerminalState {
    pub(super) fn new(terminal: Terminal) -> Self {
        Self {
            terminal,
            child_group: None,
            suspension: Suspension::None,
            is_borrowed: false,
            is_with_child: false,
        }
    }

    /// Whether there is a controlling terminal at all.
    pub(super) fn exists(&self) -> bool {
        self.terminal.exists()
    }

    /// Decides whether the child gets the terminal from its start. It does if we are in the
    /// foreground, stdin is a terminal, and stdout is no pipe. Otherwise it would take the keyboard
    /// from the shell, or from a program such as `less` in our pipeline.
    pub(super) fn give_to_child_at_start(&mut self) -> bool {
        self.is_with_child = self.terminal.should_go_to_child();
        self.is_with_child
    }

    /// Whether the terminal has hung up while the child had it.
    pub(super) fn has_hung_up_on_child(&self) -> bool {
        self.is_with_child && self.terminal.has_hung_up()
    }

    pub(super) fn on_child_forked(&mut self, group: Pid) {
        self.child_group = Some(group);
    }

    /// Notes that the child may now stop itself, so that it gets our next CONT. The check is only
    /// defensive: these signals are forwarded only without a terminal, where `ByTerminal` does not
    /// occur.
    pub(super) fn on_job_control_forwarded(&mut self) {
        if self.suspension == Suspension::None {
            self.suspension = Suspension::Possible;
        }
    }

    /// Decides what follows from a stop of the child by `signal`, and moves the terminal to match.
    pub(super) fn on_child_stopped(&mut self, signal: i32) -> AfterChildStop {
        // Only defensive: every signal that can stop a process has a name.
        let Ok(signal) = Signal::try_from(signal) else { return AfterChildStop::Nothing };
        // The kernel sends these to a process that uses the terminal from the background.
        let wants_terminal = matches!(signal, Signal::SIGTTIN | Signal::SIGTTOU);
        let is_job_control = wants_terminal || signal == Signal::SIGTSTP;

        // Without a terminal, no shell would continue us, and nothing would renew the lease. The
        // same goes for a stop that is not job control, such as `kill -STOP`: its sender would
        // continue only the child.
        if !self.terminal.exists() || !is_job_control {
            return AfterChildStop::Nothing;
        }

        // The job is in the foreground, and we have merely not passed the terminal on, as in
        // `leaselock run … | less`. Without us in between, the child would not have been stopped.
        if wants_terminal && self.terminal.is_ours() {
            self.suspension = Suspension::None;
            self.give_to_child();
            return AfterChildStop::ContinueChild;
        }

        // If we stopped now, the answer to the other child's prompt would go to the shell.
        if wants_terminal && self.terminal.is_lent() {
            self.suspension = Suspension::ForTurn;
            return AfterChildStop::Nothing;
        }

        // The user has typed ^Z, or the whole job is in the background. If we ran on, the shell
        // would not notice, and the stopped child would keep the lock while we renew it.
        self.suspension = Suspension::ByTerminal;
        self.take_from_child();
        AfterChildStop::StopSupervisor(signal)
    }

    /// Call it when the supervisor has got CONT. After `fg`, it passes the terminal on to the
    /// child. Returns whether the child needs CONT too. It does not unless job control has stopped
    /// it, since a CONT would also continue processes that the user's command has stopped on
    /// purpose.
    #[must_use]
    pub(super) fn end_any_suspension(&mut self) -> bool {
        if self.suspension == Suspension::None {
            return false;
        }
        self.suspension = Suspension::None;
        self.give_to_child();
        true
    }

    /// Call it from time to time while the supervisor runs. Returns whether the child needs CONT.
    /// If we should have stopped along with the child and are still running, the kernel has ignored
    /// our stop, and no CONT will ever come. A child that may have stopped itself goes on waiting
    /// for a real one, or we would undo the user's TSTP at once. One that waits for its turn at the
    /// terminal continues once that is free.
    #[must_use]
    pub(super) fn end_suspension_by_terminal(&mut self) -> bool {
        match self.suspension {
            Suspension::ByTerminal => self.end_any_suspension(),
            Suspension::ForTurn if !self.terminal.is_lent() => self.end_any_suspension(),
            _ => false,
        }
    }

    /// Takes the terminal while the watchdog has paused the child. A stopped child does not react
    /// to ^C, so the user could not end the job otherwise. If the child did not have the terminal,
    /// we note nothing, or the end of the pause would take it from a program such as `less` in our
    /// pipeline.
    pub(super) fn borrow_during_pause(&mut self) {
        if self.take_from_child() {
            self.is_borrowed = true;
        }
    }

    /// Gives the terminal back, if the child had it before the pause. This is called at every
    /// renewal too. Without the check, each would take the terminal from a program such as `less`
    /// in our pipeline.
    pub(super) fn return_after_pause(&mut self) {
        if self.is_borrowed {
            self.is_borrowed = false;
            self.give_to_child();
        }
    }

    /// Takes the terminal if the child has it, and returns whether it had. A child that has not
    /// been forked cannot have it.
    pub(super) fn take_from_child(&mut self) -> bool {
        self.is_with_child = false;
        match self.child_group {
            Some(group) => self.terminal.take_back(group),
            None => false,
        }
    }

    /// Brings the child to the foreground, if it has been forked and our own group is there now.
    fn give_to_child(&mut self) {
        // After `bg`, the shell has the terminal, and we must not take it away from the prompt.
        if let Some(group) = self.child_group
            && self.terminal.is_ours()
        {
            self.terminal.give(group);
            self.is_with_child = true;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn without_terminal() -> TerminalState {
        TerminalState::new(Terminal::absent())
    }

    #[test]
    fn cont_is_not_for_a_child_that_was_never_stopped() {
        assert!(!without_terminal().end_any_suspension());
    }

    #[test]
    fn supervisor_does_not_stop_without_a_terminal() {
        let response = without_terminal().on_child_stopped(Signal::SIGTSTP as i32);

        assert_eq!(response, AfterChildStop::Nothing);
    }

    #[test]
    fn child_that_may_have_stopped_itself_gets_the_next_cont() {
        let mut state = without_terminal();
        state.on_job_control_forwarded();

        assert!(!state.end_suspension_by_terminal(), "time alone does not continue it");
        assert!(state.end_any_suspension());
        assert!(!state.end_any_suspension(), "only the next CONT is for the child");
    }
}
