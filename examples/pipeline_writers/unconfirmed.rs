//! **Do not copy this file.** It shows the common way to write under a lease, which can lose rows.

use crate::seats::Partition;
use crate::source::Source;
use crate::table::{Error, Table, batch};
use crate::writer::take_over;

/// Like [`append`](crate::writer::append), but checks the lease before each write instead of after.
pub(crate) async fn append(
    table: &Table,
    partition: &Partition,
    source: &Source,
) -> Result<(), Error> {
    let mut number = take_over(table, partition).await?;
    while partition.guard.is_held() && partition.is_in_share() {
        let rows = source.read(partition, number).await;
        table
            .objects
            .put_new(batch(partition.number, partition.guard.token(), number), rows.text())
            .await?;
        source.acknowledge(rows);
        number += 1;
    }
    Ok(())
}
