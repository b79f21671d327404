//! **The part to copy**: a worker appends to its partitions of a table, while others append to theirs.

use leaselock::ErrorKind;
use leaselock::shards::{Shard, Shards};

use crate::source::Source;
use crate::table::{Error, Table, Term, batch, manifest};

/// Spawns `append` for each partition that this worker gets. After `stop`, the other workers get them.
pub(crate) async fn work<F>(
    shards: &Shards,
    mut stop: impl Future + Unpin,
    append: impl Fn(Shard) -> F,
) -> leaselock::Result<()>
where
    F: Future<Output = ()> + Send + 'static,
{
    loop {
        let worker = match shards.join().await {
            // A pause of this process was longer than its lease.
            Err(error) if error.kind() == ErrorKind::Lost => continue,
            joined => joined?,
        };
        loop {
            let next = tokio::select! {
                next = worker.next() => next,
                _ = &mut stop => {
                    // After an error, the others get them when the lease expires.
                    let _ = worker.leave().await;
                    return Ok(());
                }
            };
            let Some(shard) = next else { break }; // the same pause: join again
            tokio::spawn(append(shard));
        }
    }
}

/// Appends batches until another worker should get the partition. After an error, drop the shard: the next
/// worker continues after the last batch that counts.
pub(crate) async fn append(table: &Table, shard: &Shard, source: &Source) -> Result<(), Error> {
    let mut number = take_over(table, shard).await?;
    while !shard.is_revoked() {
        let rows = source.read(shard, number).await;
        // This process may pause here, and write after another worker has taken over. Readers ignore such a
        // batch.
        table
            .objects
            .put_new(batch(shard.number(), shard.guard().token(), number), rows.text())
            .await?;
        // `Ok` proves that this batch was applied before any other worker took over. So it counts.
        shard.guard().confirm().await?;
        source.acknowledge(rows);
        number += 1;
    }
    Ok(())
}

/// Returns the number of the first batch to append. From now on, late batches of earlier workers do not count.
pub(crate) async fn take_over(table: &Table, shard: &Shard) -> Result<u64, Error> {
    let partition = shard.number();
    // The store refuses `put` if a later worker has claimed the manifest in the meantime.
    let mut claimed = shard.guard().fence(&table.objects).claim(manifest(partition)).await?;
    let mut terms = Term::parse(claimed.bytes())?;
    let first = table.end(partition, &terms).await?;
    terms.push(Term { token: shard.guard().token(), first });
    claimed.put(serde_json::to_vec(&terms)?).await?;
    Ok(first)
}
