//! Appends to one worker's partitions of a table, while other workers append to theirs. **Copy this
//! file** if you need fenced writes.

use crate::seats::Partition;
use crate::source::Source;
use crate::table::{Error, Table, Term, batch, manifest};

/// Appends batches until the partition leaves our share.
///
/// On error, drop the partition. The next worker resumes after the last valid batch.
pub(crate) async fn append(
    table: &Table,
    partition: &Partition,
    source: &Source,
) -> Result<(), Error> {
    let mut number = take_over(table, partition).await?;
    while partition.is_in_share() {
        let rows = source.read(partition, number).await;
        // If this process stalls here, the write may land after another worker has taken over.
        // That's safe, because readers ignore such a batch.
        table
            .objects
            .put_new(batch(partition.number, partition.guard.token(), number), rows.text())
            .await?;
        // `Ok` proves that the batch was written before any other worker took over, so it's valid.
        partition.guard.confirm().await?;
        source.acknowledge(rows);
        number += 1;
    }
    Ok(())
}

/// Starts our term in the partition's manifest, and returns the first batch number to append. After
/// this, readers ignore late batches from earlier workers.
pub(crate) async fn take_over(table: &Table, partition: &Partition) -> Result<u64, Error> {
    // The store rejects the `put` below if a later worker claims the manifest in the meantime.
    let mut claimed =
        partition.guard.fence(&table.objects).claim(manifest(partition.number)).await?;
    let mut terms = Term::parse(claimed.bytes())?;
    let first = table.end(partition.number, &terms).await?;
    terms.push(Term { token: partition.guard.token(), first });
    claimed.put(serde_json::to_vec(&terms)?).await?;
    Ok(first)
}
