//! A lock in a handler for AWS Lambda: `cargo run --example lambda_handler -- [STORE-URL]`.
//!
//! The platform freezes a function between calls, so a background task could not renew the lease. Instead,
//! the lease is longer than the longest call, and the handler releases it before it answers. The example
//! `lambda_style` keeps the lock from one call to the next.
//!
//! With the crate `lambda_runtime`, the last line of `main` is
//! `run(service_fn(|event: LambdaEvent<Event>| handle(&store, event.payload))).await`.

use std::time::Duration;

use leaselock::{ErrorKind, Store};

/// For calls of up to 60 s: a lease is safe to use for 0.9 × TTL.
const TTL: Duration = Duration::from_secs(70);

type Failure = Box<dyn std::error::Error + Send + Sync>;

struct Event {
    table: String,
    row: String,
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Failure> {
    let directory = tempfile::tempdir()?;
    let default = format!("file://{}", directory.path().display());
    // Not in the handler: `main` runs once per instance, so leaselock keeps its connections.
    let store = leaselock::open(std::env::args().nth(1).unwrap_or(default)).await?;

    let event = |row: &str| Event { table: "orders".to_owned(), row: row.to_owned() };
    println!("first: {}", handle(&store, event("1")).await?);
    println!("second: {}", handle(&store, event("2")).await?);
    let other = store.lock("tables/orders").try_acquire().await?;
    println!("while another instance holds the lock: {}", handle(&store, event("3")).await?);
    drop(other);
    let table = store.objects().read("orders").await?.ok_or("the table is missing")?;
    assert_eq!(table.bytes().as_ref(), b"1\n2\n");
    Ok(())
}

/// Handles one call.
async fn handle(store: &Store, event: Event) -> Result<&'static str, Failure> {
    let lock = store.lock(format!("tables/{}", event.table));
    // If the platform kills this call, the lease expires.
    let lock = lock.ttl(TTL).auto_renew(false);
    let guard = match lock.try_acquire().await {
        // A real handler returns the error, and the platform retries later.
        Err(error) if error.kind() == ErrorKind::Busy => return Ok("busy"),
        attempt => attempt?,
    };
    // If this call freezes now, another call may claim the table. The store then refuses this one's write.
    let mut table = guard.fence(&store.objects()).claim(event.table).await?;
    let mut rows = table.bytes().map(|old| old.to_vec()).unwrap_or_default();
    rows.extend(format!("{}\n", event.row).bytes());
    table.put(rows).await?;
    match guard.release().await {
        Ok(_) => Ok("written"),
        // The fence has accepted the write, so an error would only make the caller repeat it.
        Err(error) if error.kind() == ErrorKind::Lost => {
            Ok("written, but the lease was lost before the release")
        }
        Err(error) => Err(error.into()),
    }
}
