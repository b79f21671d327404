//! How long each kind of request takes that a lock sends.
//!
//! Requests go one after the other, on a connection that is already open. Each write is for another
//! object than the one before, because some stores take only one write a second to an object, and
//! we would measure their throttling instead of their latency.

use std::time::{Duration, Instant};

use futures::TryStreamExt;
use object_store::{Error, GetOptions, ObjectStoreExt, PutMode};

use crate::prefix::{Result, TestPrefix, in_time};

const SAMPLES: usize = 20;
/// The pause between two kinds of writes. Google allows an object one write a second.
const REST: Duration = Duration::from_millis(1_100);

/// Returns a table of the latencies.
///
/// # Errors
/// Most requests of one kind have failed.
pub(crate) async fn measure(prefix: &TestPrefix) -> Result<String> {
    let objects = &prefix.objects;
    let folder = prefix.key("latencies");
    let keys: Vec<_> = (0..SAMPLES).map(|number| folder.clone().join(number.to_string())).collect();
    let list = || objects.list(Some(&folder)).try_collect::<Vec<_>>();
    // The first request also logs in and opens the connection.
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
                // Some servers ignore the condition, which locks tolerate.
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

/// The requests of one kind.
struct Samples {
    name: &'static str,
    times: Vec<Duration>,
    errors: Vec<Error>,
}

impl Samples {
    fn new(name: &'static str) -> Self {
        Self { name, times: Vec::new(), errors: Vec::new() }
    }

    /// Sends a request, and notes its time or its error. Real stores fail now and then.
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
            let cause = errors.first().map(Error::to_string).unwrap_or_default();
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
