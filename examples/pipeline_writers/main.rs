//! Several processes append to the partitions of one table on an object store. With `--chaos`, some are frozen
//! and killed: `cargo run --release --example pipeline_writers -- --writers 6 --seconds 30 --chaos`
//!
//! `--help` lists all options, such as `--store s3://bucket/prefix`.
//!
//! Each partition belongs to one live writer at a time. A writer acknowledges a batch of rows only after the store
//! has confirmed that the partition was still its own. At the end, every acknowledged row must be in the table
//! exactly once.
//!
//! - `seats.rs` shares the partitions among the writers that are alive, with plain locks.
//! - `writer.rs` appends to one partition behind a fence. It uses `table.rs`, and gets its rows from `source.rs`.
//! - `unconfirmed.rs` only checks the lease before each batch, as is common. It loses rows with `--unconfirmed --chaos`.
//! - `harness/` starts the processes, injects faults, checks the table and draws who had which partition.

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

// Single-threaded: the kernel kills a child when the thread that started it ends.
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
            // `{:?}` of the library's errors includes their causes.
            eprintln!("pipeline_writers: {error:?}");
            ExitCode::FAILURE
        }
    }
}

/// Returns whether the table has every acknowledged row once.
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
