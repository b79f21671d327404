//! The loader of `docs/tasks/pipelines.md`, which explains it and says how to start it. It needs a bucket.

#![allow(clippy::disallowed_methods, reason = "the names of its files are really random")]

use std::collections::{BTreeMap, HashMap};
use std::env;
use std::sync::Arc;

use anyhow::{Context, Result, bail};
use futures::TryStreamExt;
use leaselock::each::Claim;
use leaselock::fencing::Objects;
use leaselock::{Store, escape};
use object_store::aws::AmazonS3Builder;
use object_store::azure::MicrosoftAzureBuilder;
use object_store::buffered::BufWriter;
use object_store::path::Path;
use object_store::{ObjectStore, ObjectStoreExt};
use serde::{Deserialize, Serialize};
use tokio::io::AsyncWriteExt;
use tokio::signal::unix::{SignalKind, signal};
use uuid::Uuid;

// Each table needs its own values for all four.
const BATCH: &str = "load/orders";
const LOCK: &str = "tables/orders";
const MANIFEST: &str = "orders/manifest.json";
const DATA: &str = "orders/data";

#[derive(Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)] // or a commit would erase what another job has added
struct Manifest {
    /// The data files of each input that has been loaded.
    inputs: BTreeMap<String, Vec<String>>,
}

struct Table {
    locks: Store,
    /// Your own client, for the data files.
    lake: Arc<dyn ObjectStore>,
    /// `lake`, wrapped for fenced writes of the manifest.
    objects: Objects,
}

#[tokio::main]
async fn main() -> Result<()> {
    let url = env::var("LEASELOCK_STORE").context("set LEASELOCK_STORE to the URL of the locks")?;
    let locks = leaselock::open(url).await?;
    let lake: Arc<dyn ObjectStore> = if env::var_os("AZURE_CONTAINER_NAME").is_some() {
        Arc::new(MicrosoftAzureBuilder::from_env().build()?)
    } else {
        Arc::new(AmazonS3Builder::from_env().build()?)
    };
    let objects = locks.objects_on(Arc::clone(&lake));
    let table = Table { locks, lake, objects };

    let arguments: Vec<String> = env::args().skip(1).collect();
    let result = match arguments.split_first() {
        Some((command, inputs)) if command == "load" => load_all(&table, inputs).await,
        Some((command, [])) if command == "clean-up" => clean_up(&table).await,
        _ => bail!("usage: loader load FILE... | loader clean-up"),
    };
    // Also after an error, because a release may still be running in the background.
    table.locks.shutdown().await;
    result
}

fn prefix_of(input: &str) -> Result<String> {
    Ok(format!("{DATA}/{}", escape(input)?))
}

/// Writes the data files of an input, and returns their keys.
async fn upload(table: &Table, input: &str) -> Result<Vec<String>> {
    let mut rows = tokio::fs::File::open(input).await?;
    let file = format!("{}/{}.csv", prefix_of(input)?, Uuid::new_v4());

    let mut writer = BufWriter::new(Arc::clone(&table.lake), Path::parse(&file)?);
    tokio::io::copy(&mut rows, &mut writer).await?; // your transformation goes here
    writer.shutdown().await?; // completes the upload
    Ok(vec![file])
}

/// Adds all files of an input to the table, unless an earlier attempt has loaded that input.
async fn commit(table: &Table, input: &str, files: Vec<String>) -> Result<()> {
    let lock = table.locks.lock(LOCK);
    lock.with(async |guard| {
        // From here on, the bucket refuses the commits of all earlier holders.
        let mut claimed = guard.fence(&table.objects).claim(MANIFEST).await?;
        let json = claimed.bytes().context("the table has no manifest")?;
        let mut manifest: Manifest = serde_json::from_slice(json)?;

        if !manifest.inputs.contains_key(input) {
            manifest.inputs.insert(input.to_owned(), files);
            claimed.put(serde_json::to_vec(&manifest)?).await?;
        }
        Ok(())
    })
    .await
}

async fn load_all(table: &Table, inputs: &[String]) -> Result<()> {
    let mut sigterm = signal(SignalKind::terminate())?;
    create_manifest(table).await?;

    let mut batch = table.locks.each(BATCH).start(inputs)?;
    loop {
        let next = tokio::select! {
            biased;
            _ = sigterm.recv() => break,
            next = batch.next() => next?,
        };
        let Some(Claim { item: input, run, .. }) = next else { break };
        let load = async |_: &_| {
            let files = upload(table, &input).await?;
            commit(table, &input, files).await
        };
        if let Err(error) = run.with(load).await {
            eprintln!("{input}: {error:#}");
        }
    }

    let loaded = read_manifest(table).await?.inputs;
    let missing: Vec<_> = inputs.iter().filter(|input| !loaded.contains_key(*input)).collect();
    if let Some(first) = missing.first() {
        bail!("{} of {} inputs are not loaded, such as {first}", missing.len(), inputs.len());
    }
    Ok(())
}

/// Writes nothing if the manifest exists, so it needs no lock.
async fn create_manifest(table: &Table) -> Result<()> {
    let empty = serde_json::to_vec(&Manifest::default())?;
    let create = |old: Option<&_>| anyhow::Ok(old.is_none().then(|| empty.clone()));
    table.objects.update(MANIFEST, create).await?;
    Ok(())
}

async fn read_manifest(table: &Table) -> Result<Manifest> {
    let object = table.objects.read(MANIFEST).await?.context("the table has no manifest")?;
    Ok(serde_json::from_slice(object.bytes())?)
}

/// Deletes the files that can never be committed.
async fn clean_up(table: &Table) -> Result<()> {
    let mut committed_by_prefix = HashMap::new();
    for (input, files) in read_manifest(table).await?.inputs {
        committed_by_prefix.insert(prefix_of(&input)?, files);
    }

    let mut listing = table.lake.list(Some(&Path::parse(DATA)?));
    while let Some(object) = listing.try_next().await? {
        let file = object.location.to_string();
        let Some((prefix, _)) = file.rsplit_once('/') else { continue };
        // If the manifest lacks the input, a loader may be about to commit this file.
        let Some(committed) = committed_by_prefix.get(prefix) else { continue };
        if committed.contains(&file) {
            continue;
        }
        match table.lake.delete(&object.location).await {
            Ok(()) => println!("deleted {file}"),
            Err(object_store::Error::NotFound { .. }) => {} // another clean-up was faster
            Err(error) => return Err(error.into()),
        }
    }
    Ok(())
}
