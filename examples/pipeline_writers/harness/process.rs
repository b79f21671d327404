//! The child process that runs one writer.

use std::io::{BufRead, stdin};
use std::sync::atomic::Ordering;
use std::time::Duration;

use leaselock::ErrorKind::{Fenced, Lost, Unavailable, Unconfirmed};
use leaselock::Store;
use serde::{Deserialize, Serialize};
use tokio::sync::oneshot;

use super::supervisor::Event;
use super::{now, sleep};
use crate::seats::{Partition, Worker};
use crate::source::Source;
use crate::table::{Error, Table};
use crate::{unconfirmed, writer};

/// The argument that makes this binary run as a writer instead of as the supervisor.
pub(crate) const ARGUMENT: &str = "--as-one-of-the-writers";

/// A writer's configuration, sent as the first line of its stdin. It isn't passed as arguments
/// because the store URL may contain a secret, and arguments are visible in the process list.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Config {
    pub(crate) parent: i32,
    pub(crate) store: String,
    pub(crate) prefix: String,
    pub(crate) partitions: u32,
    pub(crate) ttl: Duration,
    pub(crate) unconfirmed: bool,
}

/// Runs the writer until the supervisor sends `stop`.
pub(crate) async fn run() -> Result<(), Error> {
    let mut line = String::new();
    stdin().read_line(&mut line)?;
    let config: Config = serde_json::from_str(&line)?;
    end_with(config.parent)?;
    let store = Store::builder(&config.store).prefix(&config.prefix).open().await?;
    let table = Table { objects: store.objects() };
    let source = Source::default();
    let stop = listen(source.clone());
    let append = async |partition: Partition| {
        let done = match config.unconfirmed {
            false => writer::append(&table, &partition, &source).await,
            true => unconfirmed::append(&table, &partition, &source).await,
        };
        let Err(error) = done else { return };
        let (partition, at) = (partition.number, now());
        match error.downcast_ref::<leaselock::Error>().map(leaselock::Error::kind) {
            Some(Lost | Fenced) => Event::Refused { at, partition }.report(),
            // The partition's next holder will pick up from here.
            Some(Unavailable | Unconfirmed) => {}
            _ => Event::Failed(format!("{error:?}")).report(),
        }
    };

    let worker = Worker::new(store.clone(), config.partitions, config.ttl);
    tokio::select! {
        result = worker.run(append) => result?,
        () = report_delays(&table, config.ttl) => {}
        _ = stop => {}
    }
    // Wait for the releases, so that other workers don't have to wait for our leases to expire.
    store.shutdown().await;
    Ok(())
}

/// Probes the host and the store forever, and reports a delay whenever they're too slow to sustain
/// leases of `ttl`. The probe uses no locks, so a locking bug can't be mistaken for a delay.
async fn report_delays(table: &Table, ttl: Duration) {
    // Lease requests time out after a sixth of the TTL, so hold the probe to the same limit.
    let (pause, timeout) = (ttl / 4, ttl / 6);
    loop {
        let from = now();
        sleep(pause).await;
        let path = format!("probes/{}-{}", std::process::id(), from.as_micros());
        let written = table.objects.put_new(path, "probe").await;
        let to = now();
        if written.is_err() || to > from + pause + timeout {
            Event::Delayed { from, to }.report();
        }
    }
}

/// Handles the supervisor's `freeze` and `stop` commands. The receiver completes on `stop`.
fn listen(source: Source) -> oneshot::Receiver<()> {
    let (stop, stopped) = oneshot::channel();
    std::thread::spawn(move || {
        let mut lines = stdin().lock().lines().map_while(Result::ok);
        while lines.next().as_deref() == Some("freeze") {
            source.freeze.store(true, Ordering::Relaxed);
        }
        drop(stop);
    });
    stopped
}

/// Asks the kernel to kill this process when the supervisor exits. This works even while we're
/// frozen.
fn end_with(parent: i32) -> Result<(), Error> {
    #[cfg(target_os = "linux")]
    {
        use std::num::NonZeroI32;

        use rustix::process::{Pid, Signal, getppid, set_parent_process_death_signal};

        set_parent_process_death_signal(Some(Signal::KILL))?;
        // The supervisor may have exited before we set the signal.
        if getppid().map(Pid::as_raw_nonzero) != NonZeroI32::new(parent) {
            return Err("the supervisor has ended".into());
        }
    }
    let _ = parent;
    Ok(())
}
