//! Two candidates, one leader at a time, and an observer: `cargo run --example leader_loop`.

use std::time::Duration;

use futures::StreamExt;
use leaselock::election::{Election, Leadership};
use leaselock::{Break, FencingToken, Payload};

const WORK: Duration = Duration::from_millis(1000);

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

    let ada = tokio::spawn(lead(candidate(&url, "ada").await?));
    let grace = tokio::spawn(lead(candidate(&url, "grace").await?));
    pause(WORK / 4).await;
    // An operator removes the leader. It notices that at its next renewal, and campaigns again. The next
    // leader begins only after that.
    let options = Break::force().reason("to show what happens");
    leaselock::open(&url).await?.lock("orders").break_lease(options).await?;
    println!("operator: removed the leader");
    let (ada, grace) = (ada.await??, grace.await??);
    println!("done: terms {ada} and {grace}");
    assert_ne!(ada, grace);
    watching.abort();
    Ok(())
}

/// A candidate in its own process would open the store like this.
async fn candidate(url: &str, name: &'static str) -> leaselock::Result<Election> {
    let store = leaselock::open(url).await?;
    let address = Payload::from_serialize(&format!("{name}.example:8080"))?;
    // Short, for this example. With the default, a dead leader is replaced after 30 s.
    let ttl = Duration::from_secs(1);
    Ok(store.election("orders").ttl(ttl).owner(name).payload(address))
}

/// Campaigns until the work was done in one term, and returns that term.
async fn lead(election: Election) -> leaselock::Result<u64> {
    let work = async |leadership: &Leadership| {
        let _end = ReportEnd(leadership.term());
        println!("term {} begins", leadership.term());
        pause(WORK).await;
        println!("term {}: the work is done", leadership.term());
        leadership.term().get()
    };
    election.lead(work).await
}

/// Prints a line when the work ends, also if the library stops it after a loss.
struct ReportEnd(FencingToken);

impl Drop for ReportEnd {
    fn drop(&mut self) {
        println!("term {} ends", self.0);
    }
}

#[allow(clippy::disallowed_methods, reason = "work takes real time")]
async fn pause(time: Duration) {
    tokio::time::sleep(time).await;
}
