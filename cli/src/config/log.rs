//! The log of `-v` and `LEASELOCK_LOG`: the library's `tracing` events, on stderr. Without them,
//! we print only the library's alerts.

use std::io::{self, Write};

use tracing_subscriber::filter::{LevelFilter, Targets};
use tracing_subscriber::layer::SubscriberExt;
use tracing_subscriber::util::SubscriberInitExt;

use crate::args::GlobalArgs;
use crate::output::format;
use crate::output::redact;
use crate::output::stderr;

/// The target of the library's events about a store that has failed the repeat of its check, whose
/// check is long overdue, or that is a replica. The job goes on, so nothing else would tell the user.
const STORE_CHECK_TARGET: &str = "leaselock::store_check";
/// The target of its events about missed periods, a changed schedule or a wrong clock.
const SCHEDULE_TARGET: &str = "leaselock::schedule";
/// The target of its warning that `--limit` is out of date, and another limit applies.
const RESIZED_TARGET: &str = "leaselock::resized";
/// The target of its warning that says why the store refuses the success of `--once`.
const UNRECORDED_TARGET: &str = "leaselock::unrecorded";
/// The target of its warnings that a request keeps failing. That may yet succeed, so `-q` hides these.
const OUTAGE_TARGET: &str = "leaselock::outage";
/// The target of its warning that says why the store has refused a release. `-q` hides this one too.
const RELEASE_TARGET: &str = "leaselock::release";
/// The target of its warning that `ALL_PROXY` is ignored, which `-q` hides as well.
const PROXY_TARGET: &str = "leaselock::proxy";

/// Starts the log if it is asked for, or else only the alerts.
///
/// `LEASELOCK_LOG` wins over `-v`. It is a level, or a list such as
/// `leaselock=debug,object_store=info`.
pub(crate) fn start(global: &GlobalArgs) {
    let filter = match (std::env::var("LEASELOCK_LOG"), global.verbose) {
        // An empty variable counts as unset. As a filter, it would override `-v`.
        (Ok(filter), _) if !filter.is_empty() => filter,
        // Without the variable, each `-v` adds a level, and three or more also show the store's
        // client. With none, there is no log.
        (_, 0) => return start_alerts(global.quiet),
        (_, 1) => "leaselock=info".to_owned(),
        (_, 2) => "leaselock=debug".to_owned(),
        (_, _) => "leaselock=trace,object_store=debug".to_owned(),
    };
    let filter: Targets = match filter.parse() {
        Ok(filter) => filter,
        // A mistake in the log's filter is no reason to refuse the user's work.
        Err(error) => return format::print_status(&format!("ignoring LEASELOCK_LOG: {error}")),
    };
    let layer = tracing_subscriber::fmt::layer()
        .with_ansi(false)
        .with_writer(|| RedactedStderr { prefix: "" })
        // The layer would report its own errors with `eprintln!`, which panics if stderr is closed.
        .log_internal_errors(false);
    tracing_subscriber::registry().with(layer).with(filter).init();
}

/// Prints the events of the targets above like the command's own messages, most of them even with `-q`.
fn start_alerts(is_quiet: bool) {
    let unless_quiet = if is_quiet { LevelFilter::OFF } else { LevelFilter::WARN };
    let filter = Targets::new()
        .with_target(STORE_CHECK_TARGET, LevelFilter::WARN)
        .with_target(SCHEDULE_TARGET, LevelFilter::WARN)
        .with_target(RESIZED_TARGET, LevelFilter::WARN)
        .with_target(UNRECORDED_TARGET, LevelFilter::WARN)
        .with_target(OUTAGE_TARGET, unless_quiet)
        .with_target(RELEASE_TARGET, unless_quiet)
        .with_target(PROXY_TARGET, unless_quiet);
    let layer = tracing_subscriber::fmt::layer()
        .without_time()
        .with_level(false)
        .with_target(false)
        .with_ansi(false)
        .with_writer(|| RedactedStderr { prefix: "leaselock: " })
        .log_internal_errors(false);
    tracing_subscriber::registry().with(layer).with(filter).init();
}

/// Writes to stderr without secrets and control characters. Other crates log errors with whole URLs,
/// and our own events quote stored text.
struct RedactedStderr {
    /// What each event begins with.
    prefix: &'static str,
}

impl Write for RedactedStderr {
    // The layer passes a whole event in each call, so no URL is split between two of them. We
    // always report success, because `stderr::write` drops what a slow reader does not take, rather
    // than block a thread that renews a lease.
    fn write(&mut self, event: &[u8]) -> io::Result<usize> {
        let text = redact::redact(&String::from_utf8_lossy(event));
        stderr::write(format!("{}{}\n", self.prefix, format::printable(text.trim_end())));
        Ok(event.len())
    }

    // We buffer nothing here. `main` waits for the queue of stderr before the exit.
    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
