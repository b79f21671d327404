//! Several processes append to the partitions of one table in an object store.
//!
//! With `--chaos`, some of the processes are frozen or killed along the way:
//! `cargo run --release --example pipeline_writers -- --writers 6 --seconds 30 --chaos`
//!
//! `--help` lists the other options, such as `--store s3://bucket/prefix`.
//!
//! Each partition belongs to one live writer at a time. A writer acknowledges a batch of rows only
//! after the store confirms that the writer still owned the partition. At the end, every
//! acknowledged row must be in the table exactly once.
//!
//! - `seats.rs` uses plain locks to divide the partitions among the live writers.
//! - `writer.rs` makes fenced appends to one partition. It reads rows from `source.rs`, and writes
//!   them to the table defined in `table.rs`.
//! - `unconfirmed.rs` shows the common mistake of only checking the lease before each batch. Run
//!   with `--unconfirmed --chaos` to see it lose rows.
//! - `harness/` starts the processes, injects faults, audits the table, and draws a timeline of
//!   partition ownership.

mod harness;
mod seats;
mod source;
mod table;
mod unconfirmed;
mod writer;

use std::fs;
use std::process::ExitCode;

use leaselock::Store;
use rustix::process::getpid;

use harness::audit::Audit;
use harness::options::{Options, USAGE};
use harness::process::{self, Config};
use harness::{supervisor, timeline};
use table::{Error, Table};

// Use a single thread, because the kernel kills a writer when the thread that spawned it exits.
#[tokio::main(flavor = "current_thread")]
async fn main() -> ExitCode {
    let done = if std::env::args().nth(1).as_deref() == Some(process::ARGUMENT) {
        process::run().await.map(|()| true)
    } else {
        match Options::parse(std::env::args().skip(1)) {
            Ok(Some(options)) => run(&options).await,
            Ok(None) => {
                println!("{USAGE}");
                Ok(true)
            }
            Err(error) => Err(error),
        }
    };
    match done {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::FAILURE,
        Err(error) => {
            // For the library's errors, `{:?}` includes the causes.
            eprintln!("pipeline_writers: {error:?}");
            ExitCode::FAILURE
        }
    }
}

/// Runs the writers, then returns whether the audit passed. Its main check is that every
/// acknowledged row is in the table exactly once.
async fn run(options: &Options) -> Result<bool, Error> {
    let directory = tempfile::Builder::new().prefix("pipeline-writers-").tempdir()?;
    let local = || format!("file://{}", directory.path().display());
    let config = Config {
        parent: getpid().as_raw_nonzero().get(),
        store: options.store.clone().unwrap_or_else(local),
        prefix: format!("pipeline-{:x}", harness::now().as_micros()),
        partitions: options.partitions,
        ttl: options.ttl,
        unconfirmed: options.unconfirmed,
    };
    let store = Store::builder(&config.store).prefix(&config.prefix).open().await?;
    let title = format!(
        "{} writers, {} partitions, leases of {:?}{}{}",
        options.writers,
        options.partitions,
        options.ttl,
        if options.chaos { ", chaos" } else { "" },
        if options.unconfirmed { ", WITHOUT CONFIRMING" } else { "" },
    );
    println!("{title}\non {}, below {}\n", store.url(), config.prefix);

    let history = supervisor::supervise(options, &config).await?;
    let audit = Audit::of(&history, &config, &Table { objects: store.objects() }).await?;
    println!("{audit}");
    let svg = options.svg.clone().unwrap_or_else(|| directory.path().with_extension("svg"));
    fs::write(&svg, timeline::draw(&history, options.partitions, &title))?;
    println!("Who had which partition: {}", svg.display());
    Ok(audit.failures.is_empty())
}
