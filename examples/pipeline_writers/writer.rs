//! **The part to copy** for fenced writes: a worker appends to its partitions of a table, while others append to theirs.

use crate::seats::Partition;
use crate::source::Source;
use crate::table::{Error, Table, Term, batch, manifest};

/// Appends batches until another worker should get the partition. After an error, drop the partition: the next
/// worker continues after the last batch that counts.
pub(crate) async fn append(
    table: &Table,
    partition: &Partition,
    source: &Source,
) -> Result<(), Error> {
    let mut number = take_over(table, partition).await?;
    while partition.is_in_share() {
        let rows = source.read(partition, number).await;
        // This process may pause here, and write after another worker has taken over. Readers ignore such a
        // batch.
        table
            .objects
            .put_new(batch(partition.number, partition.guard.token(), number), rows.text())
            .await?;
        // `Ok` proves that this batch was applied before any other worker took over. So it counts.
        partition.guard.confirm().await?;
        source.acknowledge(rows);
        number += 1;
    }
    Ok(())
}

/// Returns the number of the first batch to append. From now on, late batches of earlier workers do not count.
pub(crate) async fn take_over(table: &Table, partition: &Partition) -> Result<u64, Error> {
    // The store refuses `put` if a later worker has claimed the manifest in the meantime.
    let mut claimed =
        partition.guard.fence(&table.objects).claim(manifest(partition.number)).await?;
    let mut terms = Term::parse(claimed.bytes())?;
    let first = table.end(partition.number, &terms).await?;
    terms.push(Term { token: partition.guard.token(), first });
    claimed.put(serde_json::to_vec(&terms)?).await?;
    Ok(first)
}
