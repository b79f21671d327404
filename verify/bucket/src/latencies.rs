//! Measures the latency of each kind of request that a lock sends.
//!
//! Requests are sent sequentially over a connection that's already open. Consecutive writes go to
//! different objects, because some stores allow only one write per second to an object, and we
//! would otherwise measure their throttling instead of their latency.

use std::time::{Duration, Instant};

use futures::TryStreamExt;
use object_store::{Error, GetOptions, ObjectStoreExt, PutMode};

use crate::prefix::{Result, TestPrefix, in_time};

const SAMPLES: usize = 20;
/// Pause between two kinds of write. Google allows one write per second to an object.
const REST: Duration = Duration::from_millis(1_100);

/// Measures the latencies and returns them as a Markdown table.
///
/// # Errors
/// Fails if the warm-up listing fails, or if at least half of the requests of one kind do.
pub(crate) async fn measure(prefix: &TestPrefix) -> Result<String> {
    let objects = &prefix.objects;
    let folder = prefix.key("latencies");
    let keys: Vec<_> = (0..SAMPLES).map(|number| folder.clone().join(number.to_string())).collect();
    let list = || objects.list(Some(&folder)).try_collect::<Vec<_>>();
    // Warm up: the first request also authenticates and opens the connection.
    in_time(list()).await?;

    let mut creations = Samples::new("create");
    let mut created = Vec::new();
    for key in &keys {
        if let Some(version) = creations.time(prefix.write(key, PutMode::Create)).await {
            created.push((key, version));
        }
    }

    let mut reads = Samples::new("read");
    let mut polls = Samples::new("read if changed, of an unchanged object");
    let mut listings = Samples::new("list");
    for (key, version) in &created {
        reads.time(async { objects.get(key).await?.bytes().await }).await;
        let options = GetOptions { if_none_match: version.e_tag.clone(), ..GetOptions::default() };
        let poll = async {
            match objects.get_opts(key, options).await {
                Err(Error::NotModified { .. }) => Ok(()),
                // Some servers ignore `If-None-Match`, which locks tolerate.
                other => other?.bytes().await.map(drop),
            }
        };
        polls.time(poll).await;
        listings.time(list()).await;
    }

    tokio::time::sleep(REST).await;
    let mut updates = Samples::new("conditional update");
    for (key, version) in created {
        updates.time(prefix.write(key, PutMode::Update(version))).await;
    }

    tokio::time::sleep(REST).await;
    let mut deletions = Samples::new("delete");
    for key in &keys {
        deletions.time(objects.delete(key)).await;
    }

    let mut table = "| request | answered | fastest | median | slowest |\n".to_owned();
    table += "| --- | ---: | ---: | ---: | ---: |\n";
    for samples in [creations, updates, reads, polls, listings, deletions] {
        table += &samples.into_row()?;
    }
    Ok(table)
}

/// The latencies and errors for one kind of request.
struct Samples {
    name: &'static str,
    times: Vec<Duration>,
    errors: Vec<Error>,
}

impl Samples {
    fn new(name: &'static str) -> Self {
        Self { name, times: Vec::new(), errors: Vec::new() }
    }

    /// Sends a request and records its latency or its error. Occasional errors are normal on a real
    /// store.
    async fn time<T>(
        &mut self,
        request: impl Future<Output = object_store::Result<T>>,
    ) -> Option<T> {
        let sent = Instant::now();
        match in_time(request).await {
            Ok(answer) => {
                self.times.push(sent.elapsed());
                Some(answer)
            }
            Err(error) => {
                self.errors.push(error);
                None
            }
        }
    }

    fn into_row(self) -> Result<String> {
        let Self { name, mut times, errors } = self;
        if errors.len() >= times.len() {
            let cause = errors.first().map_or_default(Error::to_string);
            return Err(format!("{} requests to {name} failed: {cause}", errors.len()).into());
        }

        times.sort();
        let answered = times.len();
        let sent = answered + errors.len();
        let cells = [0, answered / 2, answered - 1]
            .map(|rank| format!("{:.1} ms", times[rank].as_secs_f64() * 1000.0));
        Ok(format!("| {name} | {answered} of {sent} | {} |\n", cells.join(" | ")))
    }
}
