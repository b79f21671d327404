//! Three hosts start the same cron job, but only one of them runs it.
//!
//! Run with `cargo run --features schedule --example cron_once`.

use std::time::Duration;

use leaselock::LockGuard;
use leaselock::once::Outcome;
use leaselock::schedule::Schedule;

const HOSTS: [&str; 3] = ["ada", "grace", "edsger"];

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let directory = tempfile::tempdir()?;
    let url = format!("file://{}", directory.path().display());

    // Each task simulates one host, so it opens its own store handle.
    let hosts = HOSTS.map(|host| tokio::spawn(cron(host, url.clone())));
    for host in hosts {
        host.await??;
    }
    Ok(())
}

/// The program that cron starts on each host at 03:00 Berlin time.
async fn cron(host: &'static str, url: String) -> leaselock::Result<()> {
    let store = leaselock::open(url).await?;
    let schedule = Schedule::parse("0 3 * * *", Some("Europe/Berlin"))?;
    let job = store.once_per("examples/backup", schedule).owner(host);

    match job.run(async |guard| back_up(host, guard).await).await? {
        Outcome::Ran(receipt) => println!("{host} ran it: {receipt}"),
        Outcome::AlreadyDone(receipt) => {
            println!("{host} did not run it, as it was done: {receipt}")
        }
        Outcome::Unstored { value, error } => println!("{host} ran it: {value}, but {error}"),
    }
    Ok(())
}

/// Makes the backup. This is the job that must succeed only once a day.
#[allow(clippy::disallowed_methods, reason = "the job takes real time")]
async fn back_up(host: &str, guard: &LockGuard) -> leaselock::Result<String> {
    // Name the backup after the period rather than the current time, so that the name is the same
    // however late the job starts.
    let period = guard.period().expect("the job has a schedule");
    tokio::time::sleep(Duration::from_millis(300)).await;
    Ok(format!("backup {period} made by {host}"))
}
