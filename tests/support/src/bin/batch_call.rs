//! Makes one call of a batch through the Rust library, for `benches/run.sh batches`.
//!
//! Reads a `Call` of `benches/batches/calls.py` as JSON from stdin, and prints how many items are
//! done.

use std::error::Error;
use std::time::Duration;

use leaselock::LockGuard;
use leaselock::clock::{Clock, SystemClock};
use leaselock::each::Report;
use serde_json::Value;

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn Error>> {
    let call: Value = serde_json::from_reader(std::io::stdin().lock())?;
    let store = leaselock::open(std::env::var("LEASELOCK_STORE")?).await?;
    let mut each = store.each(call["prefix"].as_str().ok_or("no prefix")?);
    if let Some(limit) = call["limit"].as_u64() {
        each = each.max_attempts(limit.try_into()?);
    }
    let items = call["items"].as_array().ok_or("no items")?.iter().filter_map(Value::as_str);
    let jobs = call["jobs"].as_u64().ok_or("no jobs")?.try_into()?;
    let slow = Duration::from_secs(call["slow"].as_u64().ok_or("no time for slow items")?);

    let work = async |item: &str, _: &LockGuard| {
        if item.starts_with("slow") {
            SystemClock.sleep_until(SystemClock.now().boot.plus(slow)).await;
        }
        if item.starts_with("bad") { Err("bad input") } else { Ok(()) }
    };
    let done = if call["action"] == "inspect" {
        each.inspect().await?.ok_or("the batch has not started")?.succeeded
    } else {
        match each.run_concurrently(items, jobs, work).await {
            Ok(report) => report.done,
            Err(error) => error.find::<Report>().ok_or_else(|| error.to_string())?.done,
        }
    };
    println!("{done}");
    Ok(())
}
