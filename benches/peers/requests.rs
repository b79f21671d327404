//! Counts requests to a store.

use std::collections::BTreeMap;

use anyhow::{Context, Result};
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use crate::results::Figures;

/// Request counts, keyed by kind and outcome.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Requests(BTreeMap<String, u64>);

impl Requests {
    /// Fetches the request counts so far, across all clients, from the `fault-proxy` at address
    /// `proxy`.
    pub async fn through(proxy: &str) -> Result<Self> {
        let mut stream = TcpStream::connect(proxy).await?;
        stream.write_all(b"GET /fault-proxy/requests HTTP/1.0\r\n\r\n").await?;
        let mut answer = String::new();
        stream.read_to_string(&mut answer).await?;
        let (_, body) = answer.split_once("\r\n\r\n").context("the proxy has not answered")?;
        Ok(serde_json::from_str(body)?)
    }

    /// Creates a count of requests whose kind is unknown.
    pub fn unclassified(count: u64) -> Self {
        Self(BTreeMap::from([(String::new(), count)]))
    }

    pub fn add(&mut self, kind: &str, count: u64) {
        *self.0.entry(kind.to_owned()).or_default() += count;
    }

    pub fn plus(mut self, others: &Self) -> Self {
        for (kind, count) in &others.0 {
            self.add(kind, *count);
        }
        self
    }

    /// Returns the requests made since the `before` snapshot.
    pub fn since(&self, before: &Self) -> Self {
        let since = |(kind, count): (&String, &u64)| {
            (kind.clone(), count - before.0.get(kind).copied().unwrap_or_default())
        };
        Self(self.0.iter().map(since).collect())
    }

    pub fn sum(&self) -> u64 {
        self.0.values().sum()
    }

    /// Adds the requests per acquisition to `figures`, both in total and by kind.
    pub fn add_to(&self, figures: &mut Figures, acquisitions: usize) {
        if acquisitions == 0 {
            return;
        }
        figures.insert("requests".to_owned(), self.sum() as f64 / acquisitions as f64);
        for (kind, number) in
            self.0.iter().filter(|(kind, number)| !kind.is_empty() && **number > 0)
        {
            figures.insert(format!("requests {kind}"), *number as f64 / acquisitions as f64);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn figures_have_requests_per_acquisition() {
        let mut before = Requests::default();
        before.add("get ok", 2);
        let mut now = before.clone();
        now.add("get ok", 4);
        now.add("put ok", 8);
        let mut figures = Figures::new();
        now.since(&before).add_to(&mut figures, 4);
        let named: Vec<_> = figures.iter().map(|(name, each)| (name.as_str(), *each)).collect();
        assert_eq!(named, [("requests", 3.0), ("requests get ok", 1.0), ("requests put ok", 2.0)]);
    }
}
