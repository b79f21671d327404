//! **Do not copy this.** It is the common way to write under a lease, and it can lose rows.

use leaselock::shards::Shard;

use crate::source::Source;
use crate::table::{Error, Table, batch};
use crate::writer::take_over;

/// Does the same as [`append`](crate::writer::append), but checks the lease before each write, and not after it.
pub(crate) async fn append(table: &Table, shard: &Shard, source: &Source) -> Result<(), Error> {
    let mut number = take_over(table, shard).await?;
    while shard.guard().is_held() && !shard.is_revoked() {
        let rows = source.read(shard, number).await;
        table
            .objects
            .put_new(batch(shard.number(), shard.guard().token(), number), rows.text())
            .await?;
        source.acknowledge(rows);
        number += 1;
    }
    Ok(())
}
