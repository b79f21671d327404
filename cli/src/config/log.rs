//! Logs the library's `tracing` events to stderr when `-v` or `LEASELOCK_LOG` is set. Otherwise we
//! print only the library's alerts, which are its warnings on the targets in [`start_alerts`].

use std::io::{self, Write};

use tracing_subscriber::filter::{LevelFilter, Targets};
use tracing_subscriber::layer::SubscriberExt;
use tracing_subscriber::util::SubscriberInitExt;

use crate::args::GlobalArgs;
use crate::output::format;
use crate::output::redact;
use crate::output::stderr;

/// Starts logging if it was requested, and otherwise enables only the alerts.
///
/// `LEASELOCK_LOG` takes precedence over `-v`. Its value is either a level or a list such as
/// `leaselock=debug,object_store=info`.
pub(crate) fn start(global: &GlobalArgs) {
    let filter = match (std::env::var("LEASELOCK_LOG"), global.verbose) {
        // Treat an empty variable as unset, so that it doesn't override `-v`.
        (Ok(filter), _) if !filter.is_empty() => filter,
        // Each `-v` adds a level, and three or more also enable the `object_store` client's log.
        // Without `-v`, logging is off.
        (_, 0) => return start_alerts(global.quiet),
        (_, 1) => "leaselock=info".to_owned(),
        (_, 2) => "leaselock=debug".to_owned(),
        (_, _) => "leaselock=trace,object_store=debug".to_owned(),
    };
    let filter: Targets = match filter.parse() {
        Ok(filter) => filter,
        // A bad log filter is no reason to refuse to do the user's work.
        Err(error) => return format::print_status(&format!("ignoring LEASELOCK_LOG: {error}")),
    };
    let layer = tracing_subscriber::fmt::layer()
        .with_ansi(false)
        .with_writer(|| RedactedStderr { prefix: "" })
        // The layer would report its own errors with `eprintln!`, which panics if stderr is closed.
        .log_internal_errors(false);
    tracing_subscriber::registry().with(layer).with(filter).init();
}

/// Prints the library's alerts in the style of the CLI's own messages. Most are printed even with
/// `-q`.
fn start_alerts(is_quiet: bool) {
    let unless_quiet = if is_quiet { LevelFilter::OFF } else { LevelFilter::WARN };
    let filter = Targets::new()
        // Warnings that a store failed a repeat of the store check, is long overdue for one, or is
        // a replica. The job continues, so nothing else would tell the user.
        .with_target("leaselock::store_check", LevelFilter::WARN)
        // Warnings about missed periods, a changed schedule or a wrong clock.
        .with_target("leaselock::schedule", LevelFilter::WARN)
        // The warning that `--limit` is out of date and a different limit applies.
        .with_target("leaselock::resized", LevelFilter::WARN)
        // The warning that explains why the store refuses to record a `--once` success.
        .with_target("leaselock::unrecorded", LevelFilter::WARN)
        // Warnings that a request keeps failing. Hidden by `-q`, since the request may still
        // succeed.
        .with_target("leaselock::outage", unless_quiet)
        // The warning that explains why the store refused a release.
        .with_target("leaselock::release", LevelFilter::WARN)
        // Warnings that kept output could not be read or erased.
        .with_target("leaselock::output", LevelFilter::WARN)
        // The warning that `ALL_PROXY` is ignored.
        .with_target("leaselock::proxy", unless_quiet);
    let layer = tracing_subscriber::fmt::layer()
        .without_time()
        .with_level(false)
        .with_target(false)
        .with_ansi(false)
        .with_writer(|| RedactedStderr { prefix: "leaselock: " })
        .log_internal_errors(false);
    tracing_subscriber::registry().with(layer).with(filter).init();
}

/// Writes to stderr, redacting secrets and replacing control characters. This is needed because
/// other crates log errors with full URLs, and our own events quote text from the store.
struct RedactedStderr {
    /// Printed before each event.
    prefix: &'static str,
}

impl Write for RedactedStderr {
    // The layer passes a whole event per call, so a URL is never split across calls. We always
    // report success, because `stderr` drops output for a slow reader rather than block a
    // thread that renews a lease.
    fn write(&mut self, event: &[u8]) -> io::Result<usize> {
        let text = redact::redact(&String::from_utf8_lossy(event));
        stderr::write_message(format!("{}{}\n", self.prefix, format::printable(text.trim_end())));
        Ok(event.len())
    }

    // Nothing is buffered here. `main` flushes the stderr queue before exiting.
    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
