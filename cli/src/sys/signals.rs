//! The signals that this process handles.

use std::future::poll_fn;
use std::io;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use futures::FutureExt;
use nix::libc::{
    SIGABRT, SIGALRM, SIGHUP, SIGINT, SIGIO, SIGQUIT, SIGTERM, SIGTSTP, SIGTTIN, SIGTTOU, SIGUSR1,
    SIGUSR2, SIGWINCH, SIGXCPU,
};
use nix::sys::signal::{SigSet, Signal, kill};
use nix::unistd::Pid;
use tokio::signal::unix::{self, SignalKind, signal};

use crate::clock::Timestamp;
use crate::output::exit::{self, CliError};
use crate::sys::process::{self, ChildStatus};

/// They end the wait for a lock, and go to CMD while it runs. systemd sends ABRT to a service that hangs.
const PASSED_ON: [i32; 10] =
    [SIGINT, SIGTERM, SIGHUP, SIGQUIT, SIGUSR1, SIGUSR2, SIGALRM, SIGABRT, SIGXCPU, SIGIO];
/// At a terminal they stop a job. Elsewhere they are orders to servers such as gunicorn and Sidekiq.
pub(crate) const JOB_CONTROL: [i32; 3] = [SIGTSTP, SIGTTIN, SIGTTOU];

/// The same on Linux. Container managers stop an init with PWR or RTMIN+3.
fn passed_on_by_linux() -> impl Iterator<Item = i32> {
    #[cfg(target_os = "linux")]
    return (nix::libc::SIGRTMIN()..=nix::libc::SIGRTMAX()).chain([nix::libc::SIGPWR]);
    #[cfg(not(target_os = "linux"))]
    std::iter::empty()
}

/// HUP is no request to end: it may ask CMD to read its configuration again.
pub(crate) fn asks_to_end(signal: i32) -> bool {
    #[cfg(target_os = "linux")]
    if [nix::libc::SIGPWR, nix::libc::SIGRTMIN() + 3].contains(&signal) {
        return true;
    }
    [SIGINT, SIGTERM, SIGQUIT].contains(&signal)
}

pub(crate) fn name(signal: i32) -> String {
    Signal::try_from(signal).map_or_else(|_| format!("signal {signal}"), |name| name.to_string())
}

/// Signals within this time are one request. `timeout` signals its command and then its whole group. A
/// service manager signals every process, and a program that is told to end often tells its children too.
pub(crate) const SIGNAL_DEBOUNCE: Duration = Duration::from_secs(1);

#[derive(Debug)]
pub(crate) struct Signals {
    requests: Vec<(i32, unix::Signal)>,
    children: unix::Signal,
    continued: unix::Signal,
    /// They go to CMD too, but end no wait.
    notices: Vec<(i32, unix::Signal)>,
    asked_to_end: bool,
    interrupted: bool,
    /// When the last request began.
    last_request: Option<Timestamp>,
    watchdog: Option<Pid>,
}

#[derive(Clone, Copy, Debug)]
pub(crate) enum SignalEvent {
    /// This process was stopped, and continues.
    Continued,
    /// A signal for CMD.
    PassOn(i32),
}

impl Signals {
    /// Call this before other threads exist: they inherit the mask.
    pub(crate) fn listen() -> Result<Self, CliError> {
        let listen = || -> io::Result<Self> {
            // The parent may have blocked signals. CMD always starts with an empty mask.
            SigSet::empty().thread_set_mask()?;
            Ok(Self {
                requests: streams(PASSED_ON.into_iter().chain(passed_on_by_linux())),
                children: signal(SignalKind::child())?,
                continued: signal(SignalKind::from_raw(Signal::SIGCONT as i32))?,
                notices: streams([SIGWINCH].into_iter()),
                asked_to_end: false,
                interrupted: false,
                last_request: None,
                watchdog: None,
            })
        };
        listen().map_err(|error| {
            CliError::new(exit::INTERNAL, format!("cannot handle signals: {error}"))
        })
    }

    /// From now on, this process reaps the orphans that it adopts, and continues a stopped watchdog.
    pub(crate) fn reap_children(&mut self, watchdog: Pid) {
        self.watchdog = Some(watchdog);
        while let Some((child, status)) = process::next_change(watchdog) {
            if child == watchdog && matches!(status, ChildStatus::Stopped(_)) {
                let _ = kill(watchdog, Signal::SIGCONT);
            }
        }
    }

    /// Whether any request so far asked this program to end.
    pub(crate) fn asked_to_end(&self) -> bool {
        self.asked_to_end
    }

    /// Whether there was an INT.
    pub(crate) fn interrupted(&self) -> bool {
        self.interrupted
    }

    /// The next request while CMD does not run. Cancel safe.
    pub(crate) async fn termination_signal(&mut self) -> i32 {
        let signal = poll_fn(|context| self.poll_request(context)).await;
        self.last_request = Some(Timestamp::now());
        signal
    }

    /// The next request that is not part of the last one: its sender does not want to wait any longer.
    /// Cancel safe.
    pub(crate) async fn repeated_termination_signal(&mut self) -> i32 {
        loop {
            let signal = poll_fn(|context| self.poll_request(context)).await;
            let now = Timestamp::now();
            if self.last_request.is_none_or(|last| last.plus(SIGNAL_DEBOUNCE).reached(now)) {
                self.last_request = Some(now);
                return signal;
            }
        }
    }

    /// Discards requests that were meant for CMD, and came after its end.
    pub(crate) fn discard_pending(&mut self) {
        while self.termination_signal().now_or_never().is_some() {}
    }

    /// From now on, [`JOB_CONTROL`] goes to CMD, and does not stop this process.
    pub(crate) fn listen_for_job_control(&mut self) {
        self.notices.extend(streams(JOB_CONTROL.into_iter()));
    }

    /// The next event while CMD runs. Cancel safe.
    pub(crate) async fn next(&mut self) -> SignalEvent {
        poll_fn(|context| {
            if let Poll::Ready(notice) = poll_first(&mut self.notices, context) {
                return Poll::Ready(SignalEvent::PassOn(notice));
            }
            if self.continued.poll_recv(context).is_ready() {
                return Poll::Ready(SignalEvent::Continued);
            }
            let request = ready!(self.poll_request(context));
            self.last_request = Some(Timestamp::now());
            Poll::Ready(SignalEvent::PassOn(request))
        })
        .await
    }

    fn poll_request(&mut self, context: &mut Context<'_>) -> Poll<i32> {
        if let Some(watchdog) = self.watchdog {
            while self.children.poll_recv(context).is_ready() {
                self.reap_children(watchdog);
            }
        }
        let request = ready!(poll_first(&mut self.requests, context));
        self.asked_to_end |= asks_to_end(request);
        self.interrupted |= request == SIGINT;
        Poll::Ready(request)
    }
}

/// The first of these signals that has arrived.
fn poll_first(streams: &mut [(i32, unix::Signal)], context: &mut Context<'_>) -> Poll<i32> {
    for (number, stream) in streams {
        if stream.poll_recv(context).is_ready() {
            return Poll::Ready(*number);
        }
    }
    Poll::Pending
}

fn streams(wanted: impl Iterator<Item = i32>) -> Vec<(i32, unix::Signal)> {
    // `nohup leaselock run …`: an ignored signal stays ignored, for CMD too.
    let wanted = wanted.filter(|number| !process::is_ignored(*number));
    // Emulators and debuggers keep some real-time signals for themselves.
    wanted.filter_map(|number| Some((number, signal(SignalKind::from_raw(number)).ok()?))).collect()
}
