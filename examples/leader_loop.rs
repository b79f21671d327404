//! Runs a leader election with two candidates and an observer.
//!
//! Only one candidate leads at a time. An operator removes the first leader, and later shuts both
//! candidates down gracefully.
//!
//! Run with `cargo run --example leader_loop`.

use std::mem::DropGuard;
use std::time::Duration;

use futures::StreamExt;
use leaselock::election::{Election, Leadership};
use leaselock::{Break, FencingToken, Payload};
use tokio::sync::watch;

const BATCH: Duration = Duration::from_millis(400);

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let directory = tempfile::tempdir()?;
    let url = format!("file://{}", directory.path().display());

    let mut changes = candidate(&url, "observer").await?.observe();
    let watching = tokio::spawn(async move {
        while let Some(change) = changes.next().await {
            match change {
                Ok(Some(leader)) => println!(
                    "observed: {} leads, term {}, at {}",
                    leader.owner.label,
                    leader.term,
                    leader.payload.map_or("?".to_owned(), |address| address.to_json()),
                ),
                Ok(None) => println!("observed: no leader"),
                Err(error) => println!("observed: {error}"),
            }
        }
    });

    // A real service would stop on a signal instead, such as `tokio::signal::ctrl_c()`.
    let (stop, stopped) = watch::channel(());
    let ada = tokio::spawn(serve(candidate(&url, "ada").await?, stopped.clone()));
    let grace = tokio::spawn(serve(candidate(&url, "grace").await?, stopped));
    let operator = leaselock::open(&url).await?;
    let election = operator.election("orders");
    let first = leader_after(&election, None).await?;

    // An operator breaks the leader's lease. The leader notices at its next renewal and campaigns
    // again. The next term doesn't start until the leader has noticed.
    let options = Break::force().reason("to show what happens");
    operator.lock("orders").break_lease(options).await?;
    println!("operator: removed the leader");
    leader_after(&election, Some(first)).await?;
    pause(BATCH * 3 / 2).await;

    // On shutdown, the standby returns immediately. The leader finishes its batch, then resigns.
    println!("operator: stops both candidates");
    stop.send(())?;
    let (ada, grace) = (ada.await??, grace.await??);
    println!("done: batches in the last term of ada: {ada:?}, of grace: {grace:?}");
    assert_eq!(election.leader().await?, None);
    watching.abort();
    Ok(())
}

/// Sets up a candidate with its own store handle, as a separate process would.
async fn candidate(url: &str, name: &'static str) -> leaselock::Result<Election> {
    let store = leaselock::open(url).await?;
    let address = Payload::from_serialize(&format!("{name}.example:8080"))?;
    // Use a short TTL for this example. With the default, a dead leader is replaced after 30 s.
    let ttl = Duration::from_secs(6);
    Ok(store.election("orders").ttl(ttl).owner(name).payload(address))
}

/// Processes batches whenever this candidate is the leader, until `stopped` fires.
///
/// Returns the number of batches in the final term, or `None` if the candidate was a standby when
/// it was stopped.
async fn serve(
    election: Election,
    mut stopped: watch::Receiver<()>,
) -> leaselock::Result<Option<u32>> {
    let work = async |leadership: &Leadership| {
        // This prints even if the library drops the work because the lease was lost.
        let _end = DropGuard::new(leadership.term(), |term| println!("term {term} ends"));
        println!("term {} begins", leadership.term());
        let mut batches = 0;
        while !leadership.is_stopping() {
            pause(BATCH).await;
            batches += 1;
            println!("term {}: batch {batches} is done", leadership.term());
        }
        Ok(batches)
    };
    election.lead_until(stopped.changed(), work).await
}

/// Waits for a leader whose term is later than `former`, and returns its term.
async fn leader_after(
    election: &Election,
    former: Option<FencingToken>,
) -> leaselock::Result<FencingToken> {
    let mut changes = election.observe();
    loop {
        let leader = changes.next().await.expect("the store is not shut down")?;
        if let Some(leader) = leader.filter(|leader| Some(leader.term) > former) {
            return Ok(leader.term);
        }
    }
}

#[allow(clippy::disallowed_methods, reason = "work takes real time")]
async fn pause(time: Duration) {
    tokio::time::sleep(time).await;
}
