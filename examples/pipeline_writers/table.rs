//! The table's layout. Each partition has numbered batches, and a manifest that records which
//! worker's batches are valid.

use bytes::Bytes;
use leaselock::FencingToken;
use leaselock::fencing::{Object, Objects};
use serde::{Deserialize, Serialize};

pub(crate) type Error = Box<dyn std::error::Error + Send + Sync>;

#[derive(Clone, Debug)]
pub(crate) struct Table {
    pub(crate) objects: Objects,
}

/// One worker's tenure of a partition. From batch `first` until the start of the next term, only
/// batches written with `token` are valid.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct Term {
    pub(crate) token: FencingToken,
    pub(crate) first: u64,
}

impl Term {
    /// Parses the terms in a manifest. A new partition has no terms.
    pub(crate) fn parse(manifest: Option<&Bytes>) -> Result<Vec<Self>, Error> {
        Ok(manifest.map(|json| serde_json::from_slice(json)).transpose()?.unwrap_or_default())
    }
}

/// Returns the path of a partition's manifest, which lists its terms.
pub(crate) fn manifest(partition: u32) -> String {
    format!("table/{partition}/manifest.json")
}

/// Returns the path of a batch. It includes the token, so two workers never write the same path.
pub(crate) fn batch(partition: u32, token: FencingToken, number: u64) -> String {
    format!("table/{partition}/{token}/{number}")
}

impl Table {
    /// Returns the number that follows the last batch. Batch numbers within a term have no gaps, so
    /// we can use a binary search.
    pub(crate) async fn end(&self, partition: u32, terms: &[Term]) -> Result<u64, Error> {
        let Some(Term { token, first: mut end }) = terms.last().copied() else { return Ok(0) };
        let mut step = 1;
        while step > 0 {
            let found = self.objects.read(batch(partition, token, end + step - 1)).await?;
            (end, step) = if found.is_some() { (end + step, step * 2) } else { (end, step / 2) };
        }
        Ok(end)
    }

    /// Returns all valid batches in a partition, each with the token of the worker that wrote it.
    pub(crate) async fn read(&self, partition: u32) -> Result<Vec<(FencingToken, Bytes)>, Error> {
        let found = self.objects.read(manifest(partition)).await?;
        let terms = Term::parse(found.as_ref().map(Object::bytes))?;
        let end = self.end(partition, &terms).await?;
        let ends = terms.iter().skip(1).map(|next| next.first).chain([end]);
        let mut batches = Vec::new();
        for (Term { token, first }, end) in terms.iter().zip(ends) {
            for number in *first..end {
                let path = batch(partition, *token, number);
                let found = self.objects.read(&*path).await?.ok_or("a batch is missing")?;
                batches.push((*token, found.into_bytes()));
            }
        }
        Ok(batches)
    }
}
