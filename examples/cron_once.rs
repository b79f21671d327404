//! Three hosts start the same cron job, and one of them runs it: `cargo run --example cron_once`.

use std::fs;
use std::io::Write;
use std::path::Path;
use std::time::Duration;

use leaselock::once::Outcome;

const HOSTS: [&str; 3] = ["ada", "grace", "edsger"];

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let directory = tempfile::tempdir()?;
    let url = format!("file://{}", directory.path().display());
    let ledger = directory.path().join("ledger");

    for night in ["2026-11-20", "2026-11-21"] {
        println!("{night}, 03:00 on every host:");
        // Each task is one host, and opens the store itself.
        let hosts: Vec<_> = HOSTS
            .into_iter()
            .map(|host| tokio::spawn(cron(host, url.clone(), night, ledger.clone())))
            .collect();
        for host in hosts {
            host.await??;
        }
    }
    let lines = fs::read_to_string(&ledger)?;
    println!("the ledger:\n{lines}");
    assert_eq!(lines.lines().count(), 2, "one line a night");
    Ok(())
}

/// The cron job of one host.
async fn cron(
    host: &'static str,
    url: String,
    night: &'static str,
    ledger: impl AsRef<Path> + Send,
) -> leaselock::Result<()> {
    let store = leaselock::open(url).await?;
    let once = store
        .once(format!("examples/close-the-day/{night}"))
        .ttl(Duration::from_secs(10))
        .owner(host)
        .retention(Duration::from_secs(7 * 24 * 60 * 60));
    match once.run(async |_| close_the_day(host, night, ledger.as_ref()).await).await? {
        Outcome::Ran(receipt) => println!("  {host} ran it: {receipt}"),
        Outcome::AlreadyDone(receipt) => {
            println!("  {host} did not run it, as it was done: {receipt}")
        }
        Outcome::Failed(error) => println!("  {host} failed, and another host may try: {error}"),
        Outcome::Unstored { value, error } => println!("  {host} ran it: {value}, but {error}"),
    }
    Ok(())
}

/// The job, which must not run twice.
#[allow(clippy::disallowed_methods, reason = "the job takes real time")]
async fn close_the_day(host: &str, night: &str, ledger: &Path) -> std::io::Result<String> {
    tokio::time::sleep(Duration::from_millis(300)).await;
    let mut file = fs::File::options().create(true).append(true).open(ledger)?;
    writeln!(file, "{night} closed by {host}")?;
    Ok(format!("closed by {host}"))
}
