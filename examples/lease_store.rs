//! A state file that several writers save. One writer freezes between its last check and its save, and another
//! takes over. The store refuses the late save. No thread or timer of the library runs.

#![allow(clippy::disallowed_methods, reason = "the program has its own timers")]

use std::sync::Arc;
use std::time::Duration;

use leaselock::fencing::Claimed;
use leaselock::lease_store::{LeaseGrant, LeaseRequest, LeaseStore};
use leaselock::{ErrorKind, Result};
use object_store::memory::InMemory;
use tokio::time::sleep;

const STATE: &str = "state.txt";

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<()> {
    let bucket = Arc::new(InMemory::new());
    let [ada, ben, eve] = [(); 3].map(|()| LeaseStore::new(bucket.clone(), "production"));

    let lease = lock(&ada, "network").await?;
    let mut state = lease.fence(&ada.objects()).claim(STATE).await?;
    println!("token {} freezes before its save", lease.token());

    tokio::try_join!(apply(&ben, "database"), apply(&eve, "server"))?;

    let late = append(&mut state, "network").await.expect_err("a later holder has claimed it");
    assert!(matches!(late.kind(), ErrorKind::Fenced { .. }));
    println!("the late save fails: {late}");

    let saved = ada.objects().read(STATE).await?.expect("was saved");
    print!("the state is:\n{}", String::from_utf8_lossy(saved.bytes()));
    assert_eq!(saved.bytes().len(), "database\nserver\n".len());
    Ok(())
}

/// Creates a resource under the lock, and adds it to the state.
async fn apply(leases: &LeaseStore, resource: &str) -> Result<()> {
    let lease = lock(leases, resource).await?;
    let work = async {
        // The claim reads the state, and locks out all earlier holders.
        let mut state = lease.fence(&leases.objects()).claim(STATE).await?;
        sleep(Duration::from_secs(4)).await; // longer than the TTL
        append(&mut state, resource).await
    };
    let saved = tokio::select! {
        biased;
        lost = leases.keep(&lease, sleep) => lost,
        saved = work => saved,
    };
    leases.release(&lease).await?;
    saved.inspect(|()| println!("token {} has saved the {resource}", lease.token()))
}

async fn lock(leases: &LeaseStore, resource: &str) -> Result<LeaseGrant> {
    let request = LeaseRequest::lock("state").ttl(Duration::from_secs(3)).note(resource);
    loop {
        match leases.acquire(&request).await {
            Err(error) if error.kind() == ErrorKind::Busy => {
                sleep(Duration::from_millis(200)).await
            }
            attempt => return attempt,
        }
    }
}

async fn append(state: &mut Claimed, line: &str) -> Result<()> {
    let old = state.bytes().cloned().unwrap_or_default();
    state.put([&old, line.as_bytes(), b"\n"].concat()).await
}
