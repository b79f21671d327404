//! The signals of Unix: which ones we catch, and what each asks for.

use std::io;
use std::task::{Context, Poll, ready};

use nix::libc::{
    SIGABRT, SIGALRM, SIGHUP, SIGINT, SIGIO, SIGQUIT, SIGTERM, SIGTSTP, SIGTTIN, SIGTTOU, SIGUSR1,
    SIGUSR2, SIGWINCH, SIGXCPU,
};
use nix::sys::signal::{SigSet, Signal, kill};
use nix::unistd::Pid;
use tokio::signal::unix::{self, SignalKind, signal};

use crate::sys::process::{self, ChildStatus};

/// The termination signals of all systems: common ones that come from outside and would kill us by
/// default. ABRT is one because systemd sends it to a service that hangs.
const TERMINATION: [i32; 10] =
    [SIGINT, SIGTERM, SIGHUP, SIGQUIT, SIGUSR1, SIGUSR2, SIGALRM, SIGABRT, SIGXCPU, SIGIO];

/// At a terminal, these stop a job. Elsewhere they are orders to servers such as gunicorn and
/// Sidekiq.
pub(crate) const JOB_CONTROL: [i32; 3] = [SIGTSTP, SIGTTIN, SIGTTOU];

/// The termination signals that only Linux has. By default they kill a process like the others, and
/// containers use some of them to stop their first process.
fn linux_termination_signals() -> impl Iterator<Item = i32> {
    #[cfg(target_os = "linux")]
    return (nix::libc::SIGRTMIN()..=nix::libc::SIGRTMAX()).chain([nix::libc::SIGPWR]);
    #[cfg(not(target_os = "linux"))]
    std::iter::empty()
}

/// Whether the sender of this signal certainly wants the whole job to end.
///
/// After such a signal, `elect` starts no further child, and a paused child is ended without
/// waiting for a renewal. Other termination signals may be routine for the child. HUP, for example,
/// often asks a server to reload its configuration, and must not keep it from campaigning again
/// after a later loss.
pub(crate) fn asks_to_end(signal: i32) -> bool {
    // Container managers stop an init process with these.
    #[cfg(target_os = "linux")]
    if [nix::libc::SIGPWR, nix::libc::SIGRTMIN() + 3].contains(&signal) {
        return true;
    }
    [SIGINT, SIGTERM, SIGQUIT].contains(&signal)
}

/// Whether a child that has got this signal may have ended because of it, before its work was done.
///
/// HUP may only be an order to reload, but it is also how a closed terminal ends a job. We cannot
/// tell, and would rather doubt a success than claim one. The other three come from time limits.
pub(crate) fn may_ask_to_stop(signal: i32) -> bool {
    asks_to_end(signal) || [SIGHUP, SIGALRM, SIGXCPU, SIGABRT].contains(&signal)
}

/// Whether this is a termination signal. Any of them can be a warning before a kill, as USR1 often
/// is under Slurm, or routine, as it is for `dd`.
pub(crate) fn is_termination(signal: i32) -> bool {
    TERMINATION.into_iter().chain(linux_termination_signals()).any(|known| known == signal)
}

/// A name such as `SIGTERM`, for messages. Real-time signals have only a number.
pub(crate) fn name(signal: i32) -> String {
    match Signal::try_from(signal) {
        Ok(named) => named.to_string(),
        Err(_) => format!("signal {signal}"),
    }
}

/// What arrives while a child runs.
#[derive(Clone, Copy, Debug)]
pub(crate) enum SignalEvent {
    /// This process has got CONT, usually after it was stopped.
    Continued,
    /// A signal that is meant for the child.
    Forward(i32),
}

/// The signals that we catch.
#[derive(Debug)]
pub(super) struct Handlers {
    termination: SignalSet,
    sigchld: unix::Signal,
    sigcont: unix::Signal,
    /// Signals that go to the child but end no wait, such as a change of the window's size.
    forward_only: SignalSet,
    was_interrupted: bool,
    /// Set in the supervisor, which then reaps its children.
    watchdog: Option<Pid>,
}

impl Handlers {
    /// Fails if CHLD or CONT cannot be caught. Any other signal is skipped if it cannot be caught,
    /// or if our parent has made us ignore it.
    pub(super) fn install() -> io::Result<Self> {
        // Tokio installs each handler in the kernel before it records whom to notify (through
        // signal-hook-registry 1.4.8, in `register_unchecked_impl`). A signal in between would
        // neither kill us nor reach us, and we would go on waiting for the lock. While the signal
        // is blocked, the kernel keeps it for us.
        SigSet::all().thread_set_mask()?;

        let termination = TERMINATION.into_iter().chain(linux_termination_signals());
        let handlers = Self {
            termination: SignalSet::listen(termination),
            sigchld: signal(SignalKind::child())?,
            sigcont: signal(SignalKind::from_raw(Signal::SIGCONT as i32))?,
            forward_only: SignalSet::listen([SIGWINCH]),
            was_interrupted: false,
            watchdog: None,
        };

        // This also unblocks the signals that our parent had blocked, which we would otherwise
        // never receive.
        SigSet::empty().thread_set_mask()?;
        Ok(handlers)
    }

    pub(super) fn reap_children(&mut self, watchdog: Pid) {
        self.watchdog = Some(watchdog);
        // A SIGCHLD from before our handler was installed is lost, so we look once without one.
        reap_ended_children(watchdog);
    }

    pub(super) fn listen_for_job_control(&mut self) {
        self.forward_only.add(JOB_CONTROL);
    }

    pub(super) fn ignore_quit(&mut self) {
        // Tokio never uninstalls a handler, so the signal doesn't get its default action back.
        self.termination.streams.retain(|(number, _)| *number != SIGQUIT);
    }

    pub(super) fn was_interrupted(&self) -> bool {
        self.was_interrupted
    }

    /// Returns a signal that has arrived and is no termination signal.
    pub(super) fn poll_other(&mut self, cx: &mut Context<'_>) -> Poll<SignalEvent> {
        // If TSTP and CONT are both waiting, TSTP has to come first. In the other order, the child
        // would be stopped with no CONT to follow.
        if let Poll::Ready(signal) = self.forward_only.poll(cx) {
            return Poll::Ready(SignalEvent::Forward(signal));
        }
        self.sigcont.poll_recv(cx).map(|_| SignalEvent::Continued)
    }

    /// Returns a termination signal that has arrived, and notes whether it is INT. Every wait for a
    /// signal goes through here, which is why the reaping is here too.
    pub(super) fn poll_termination(&mut self, cx: &mut Context<'_>) -> Poll<i32> {
        // Only the supervisor adopts orphans. Other commands have none to reap.
        if let Some(watchdog) = self.watchdog {
            // We poll until the stream is pending, because only then will it wake us again.
            while self.sigchld.poll_recv(cx).is_ready() {
                reap_ended_children(watchdog);
            }
        }

        let signal = ready!(self.termination.poll(cx));
        self.was_interrupted |= signal == SIGINT;
        Poll::Ready(signal)
    }
}

/// Reaps the orphans that the supervisor has adopted, which would otherwise pile up as zombies.
fn reap_ended_children(watchdog: Pid) {
    while let Some((pid, status)) = process::reap_next(watchdog) {
        // A stopped watchdog would neither enforce the lease nor report the end of the child. Other
        // stopped processes are left alone, since the user's command may have stopped them on
        // purpose. The watchdog's death needs nothing here, because its closed pipe reports it.
        if pid == watchdog && matches!(status, ChildStatus::Stopped(_)) {
            let _ = kill(watchdog, Signal::SIGCONT);
        }
    }
}

/// Several signals that are awaited together.
#[derive(Debug, Default)]
struct SignalSet {
    streams: Vec<(i32, unix::Signal)>,
}

impl SignalSet {
    fn listen(numbers: impl IntoIterator<Item = i32>) -> Self {
        let mut set = Self::default();
        set.add(numbers);
        set
    }

    /// Catches these signals from now on, in place of their default action. A number that is
    /// skipped below never comes out of `poll`.
    fn add(&mut self, numbers: impl IntoIterator<Item = i32>) {
        for number in numbers {
            // Our parent wants this signal ignored, as `nohup` does with HUP. With a handler, we
            // would end a wait for it, or forward it.
            if process::is_ignored(number) {
                continue;
            }
            // Job control is added anew for each child, which would get one copy for each stream.
            if self.streams.iter().any(|(known, _)| *known == number) {
                continue;
            }
            // Emulators and debuggers keep some real-time signals for themselves. We can do without
            // those, so that is no reason to fail.
            if let Ok(stream) = signal(SignalKind::from_raw(number)) {
                self.streams.push((number, stream));
            }
        }
    }

    /// Returns a signal that has arrived. If several have, the order of the set decides, and the
    /// others remain for the next calls.
    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<i32> {
        for (number, stream) in &mut self.streams {
            if stream.poll_recv(cx).is_ready() {
                return Poll::Ready(*number);
            }
        }
        Poll::Pending
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn term_asks_to_end_but_hup_may_only_ask_for_a_reload() {
        assert!(asks_to_end(SIGTERM));
        assert!(!asks_to_end(SIGHUP));
    }

    #[test]
    fn signal_without_a_name_is_shown_by_its_number() {
        assert_eq!(name(SIGTERM), "SIGTERM");
        assert_eq!(name(40), "signal 40");
    }
}
