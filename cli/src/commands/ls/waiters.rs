//! `leaselock ls --waiters`: lists the waiters that have a ticket in a lock's queue, and the
//! holders they're waiting for.

use std::collections::BTreeMap;

use leaselock::inspect::{Kind, LockInfo};
use leaselock::{HolderId, Store, status};
use serde::Serialize;

use crate::args::{GlobalArgs, LsArgs};
use crate::clock;
use crate::output::exit::CliError;
use crate::output::{format, layout, stdout, summary, times};

/// One line of the `--json` output.
#[derive(Serialize)]
struct JsonLine<'a> {
    #[serde(flatten)]
    lock: &'a LockInfo,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    jobs: BTreeMap<&'a HolderId, &'a String>,
}

pub(super) async fn print(
    global: &GlobalArgs,
    args: &LsArgs,
    store: &Store,
) -> Result<u8, CliError> {
    let locks = store.waiters(&args.prefix).await?;
    let jobs = jobs_of_waiters(store, &locks).await;
    if args.json {
        for lock in &locks {
            stdout::print_json_line(&json_line(lock, &jobs))?;
        }
    } else if !locks.is_empty() {
        stdout::print(&table(&locks, &jobs))?;
    } else if !global.quiet {
        let scope = match args.prefix.as_str() {
            "" => String::new(),
            prefix => format!(" for names with the prefix {prefix:?}"),
        };
        format::print_status(&format!(
            "no waiters are in a queue{scope} in {}; a wait may take half of its TTL to appear",
            store.url()
        ));
    }
    Ok(0)
}

/// Returns the scheduled job of each waiter that has one. An error only causes a warning, because
/// the waiters are still worth showing.
async fn jobs_of_waiters(store: &Store, locks: &[LockInfo]) -> BTreeMap<HolderId, String> {
    if locks.is_empty() {
        return BTreeMap::new();
    }
    status::jobs_of_waiters(store, locks).await.unwrap_or_else(|error| {
        let cause = format::printable(&CliError::from(error).message);
        format::print_status(&format!("cannot tell which jobs the waiters belong to: {cause}"));
        BTreeMap::new()
    })
}

fn json_line<'a>(lock: &'a LockInfo, jobs: &'a BTreeMap<HolderId, String>) -> JsonLine<'a> {
    let own_jobs = lock.waiters.iter().filter_map(|waiter| jobs.get_key_value(&waiter.id));
    JsonLine { lock, jobs: own_jobs.collect() }
}

/// Formats a table with one row per waiter.
fn table(locks: &[LockInfo], jobs: &BTreeMap<HolderId, String>) -> String {
    let mut rows = vec![["NAME", "WAITED", "WAITER", "WAITS FOR"].map(str::to_owned)];
    for lock in locks {
        let holders = holders(lock);
        for waiter in &lock.waiters {
            let waited = times::duration(clock::age(waiter.since));
            let mut owner = summary::owner(&waiter.owner);
            if let Some(job) = jobs.get(&waiter.id) {
                owner = format!("job {}: {owner}", format::printable(job));
            }
            rows.push([lock.name.clone(), waited, owner, holders.clone()]);
        }
    }
    layout::table(&rows)
}

/// Describes the holders that `lock`'s waiters are waiting for.
fn holders(lock: &LockInfo) -> String {
    let mut text = match lock.holders.as_slice() {
        [] => "its turn".to_owned(),
        [holder] => summary::owner(&holder.owner),
        [first, others @ ..] => {
            format!("{} and {} more", summary::owner(&first.owner), others.len())
        }
    };
    if let Some(kind) = lock.kind
        && kind != Kind::Lock
    {
        text += &format!("  [{}]", kind.as_str());
    }
    text
}
