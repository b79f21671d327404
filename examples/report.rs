//! A job that runs under a lock. Kill a `--slow` one, and watch the next take over.
//!
//! Set `LEASELOCK_STORE`, and run with `cargo run --example report -- [--slow] [--no-wait]`.

#![allow(clippy::disallowed_methods, reason = "the job takes real time")]

use std::env;
use std::io::{self, Write};
use std::time::Duration;

use leaselock::ErrorKind;

#[tokio::main]
async fn main() -> io::Result<()> {
    let has_flag = |flag: &str| env::args().any(|argument| argument == flag);
    let pages = if has_flag("--slow") { 600 } else { 1 };
    let url = env::var("LEASELOCK_STORE").map_err(|_| io::Error::other("set LEASELOCK_STORE"))?;

    let store = leaselock::open(url).await?;
    let lock = store.lock("report").owner("reporter").ttl(Duration::from_secs(10));

    let attempt =
        if has_flag("--no-wait") { lock.try_acquire().await } else { lock.acquire().await };
    let guard = match attempt {
        Ok(guard) => guard,
        Err(error) if error.kind() == ErrorKind::Busy => {
            eprintln!("no report: {error}");
            std::process::exit(1);
        }
        Err(error) => return Err(error.into()),
    };

    eprintln!("got the lock with token {}", guard.token());
    if let Some(previous) = guard.previous() {
        eprintln!("the previous hold ended as: {}", previous.ended);
    }
    guard.with(async |_guard| write_report(pages).await).await
}

/// Stands for your real work. Each page takes a second.
async fn write_report(pages: u32) -> io::Result<()> {
    for _ in 0..pages {
        tokio::time::sleep(Duration::from_secs(1)).await;
    }
    writeln!(io::stdout(), "report finished")
}
