//! The signals that the process which the user started receives.
//!
//! By default most signals would kill us, and our lock would stay taken until its lease expires. So
//! we catch them, and what they mean depends on what we are doing. While we wait for a lock or for
//! the store, a *termination signal* ends that wait. While a child runs, we forward it to the child
//! and go on renewing, so that the child can clean up under the lock.
//!
//! The supervisor also reaps orphans here, because it is always waiting for signals anyway. The
//! watchdog does not use [`Signals`]: it blocks them instead.

#[cfg(unix)]
mod unix;
#[cfg(windows)]
mod windows;

use std::future::poll_fn;
use std::task::{Context, Poll, ready};

#[cfg(unix)]
use futures::FutureExt;
#[cfg(unix)]
use nix::unistd::Pid;

#[cfg(unix)]
use self::unix as system;
#[cfg(windows)]
use self::windows as system;
use crate::output::exit::{self, CliError};
use crate::sys::debounce::Debounce;
use system::Handlers;
pub(crate) use system::{asks_to_end, name};
#[cfg(unix)]
pub(crate) use unix::{JOB_CONTROL, SignalEvent, is_termination, may_ask_to_stop};

/// Receives signals, and remembers what they have asked for.
#[derive(Debug)]
pub(crate) struct Signals {
    handlers: Handlers,
    asked_to_end: bool,
    /// Restarts with each termination signal that we return.
    debounce: Debounce,
    last_termination_signal: Option<i32>,
    drops_duplicates: bool,
}

impl Signals {
    /// Installs the handlers, for the rest of this process's life. A termination signal then no
    /// longer kills us, and has an effect only when the caller waits for it.
    ///
    /// Call this before other threads exist, because it changes the signal mask of this thread
    /// alone. Another thread could lose a signal that arrives during the call.
    pub(crate) fn listen() -> Result<Self, CliError> {
        let handlers = Handlers::install().map_err(|error| {
            CliError::new(exit::INTERNAL, format!("cannot handle signals: {error}"))
        })?;
        Ok(Self {
            handlers,
            asked_to_end: false,
            debounce: Debounce::default(),
            last_termination_signal: None,
            drops_duplicates: false,
        })
    }

    /// Whether any signal so far, forwarded or not, has [asked the job to end](asks_to_end).
    pub(crate) fn asked_to_end(&self) -> bool {
        self.asked_to_end
    }

    /// From now on, QUIT has no effect: it ends no wait, and doesn't count as a first signal.
    #[cfg(unix)]
    pub(crate) fn ignore_quit(&mut self) {
        self.handlers.ignore_quit();
    }

    /// Waits for a termination signal, while no child runs.
    ///
    /// # Cancel safety
    /// No signal is lost if the future is dropped.
    pub(crate) async fn termination_signal(&mut self) -> i32 {
        let signal = poll_fn(|cx| self.poll_termination(cx)).await;
        self.debounce.restart();
        signal
    }

    /// Waits for a termination signal by which the user gives up on a clean-up. Despite the name,
    /// the very first termination signal of this process counts. A later one counts only if
    /// `SIGNAL_DEBOUNCE` has passed since the last that any method here returned, and is dropped as
    /// a duplicate otherwise. A duplicate of the signal that started the clean-up would abort it,
    /// and leave the lock taken.
    ///
    /// # Cancel safety
    /// Only duplicates are lost if the future is dropped.
    pub(crate) async fn repeated_termination_signal(&mut self) -> i32 {
        loop {
            let signal = poll_fn(|cx| self.poll_termination(cx)).await;
            if !self.debounce.is_duplicate() {
                self.debounce.restart();
                return signal;
            }
        }
    }

    /// Returns a termination signal that has arrived, and notes whether it asks the job to end.
    fn poll_termination(&mut self, cx: &mut Context<'_>) -> Poll<i32> {
        let signal = ready!(self.handlers.poll_termination(cx));
        self.asked_to_end |= asks_to_end(signal);
        self.last_termination_signal = Some(signal);
        Poll::Ready(signal)
    }
}

// What only the supervisor of a child needs.
#[cfg(unix)]
impl Signals {
    /// From now on, waiting for a signal also reaps our children and continues a stopped watchdog.
    pub(crate) fn reap_children(&mut self, watchdog: Pid) {
        self.handlers.reap_children(watchdog);
    }

    /// From now on, [`JOB_CONTROL`] signals are events for the child and do not stop this process.
    pub(crate) fn listen_for_job_control(&mut self) {
        self.handlers.listen_for_job_control();
    }

    /// From now on, a termination signal is not passed on to the child if it is a duplicate of the
    /// one before. Many programs take a second INT as an order to exit without cleaning up.
    pub(crate) fn drop_duplicates(&mut self) {
        self.drops_duplicates = true;
    }

    /// The latest termination signal that any method here has consumed.
    pub(crate) fn last_termination_signal(&self) -> Option<i32> {
        self.last_termination_signal
    }

    /// Whether any signal so far was INT. If the child has died of INT, this tells whether we got
    /// it too, as we do from a ^C while we are in the foreground.
    pub(crate) fn was_interrupted(&self) -> bool {
        self.handlers.was_interrupted()
    }

    /// Consumes the termination signals that have arrived, so that they end no later wait. They
    /// still count for [`asked_to_end`](Self::asked_to_end). The supervisor calls this when the
    /// child has ended, since a signal that was meant for the child would otherwise abort the
    /// release. Returns those signals.
    pub(crate) fn take_pending(&mut self) -> Vec<i32> {
        std::iter::from_fn(|| self.termination_signal().now_or_never()).collect()
    }

    /// Waits for the next signal of any kind, while a child runs.
    ///
    /// # Cancel safety
    /// No signal is lost if the future is dropped.
    pub(crate) async fn next(&mut self) -> SignalEvent {
        poll_fn(|cx| {
            if let Poll::Ready(event) = self.handlers.poll_other(cx) {
                return Poll::Ready(event);
            }

            let signal = loop {
                let previous = self.last_termination_signal;
                let signal = ready!(self.poll_termination(cx));
                let is_duplicate = previous == Some(signal) && self.debounce.is_duplicate();
                if !(is_duplicate && self.drops_duplicates) {
                    break signal;
                }
            };

            // We note the time, or a duplicate that arrives after the child has ended would count
            // as repeated, and would abort the release. The signals above end no wait, and so do
            // not count.
            self.debounce.restart();
            Poll::Ready(SignalEvent::Forward(signal))
        })
        .await
    }
}
