//! `leaselock ls --waiters`: lists the waiters that have a ticket in a lock's queue, and the
//! holders they're waiting for.

use leaselock::Store;
use leaselock::inspect::{Kind, LockInfo};

use crate::args::{GlobalArgs, LsArgs};
use crate::clock;
use crate::output::exit::CliError;
use crate::output::{format, stdout};

pub(super) async fn print(
    global: &GlobalArgs,
    args: &LsArgs,
    store: &Store,
) -> Result<u8, CliError> {
    let locks = store.waiters(&args.prefix).await?;
    if args.json {
        for lock in &locks {
            stdout::print_json_line(lock)?;
        }
    } else if !locks.is_empty() {
        stdout::print(&table(&locks))?;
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

/// Formats a table with one row per waiter.
fn table(locks: &[LockInfo]) -> String {
    let mut rows = vec![["NAME", "WAITED", "WAITER", "WAITS FOR"].map(str::to_owned)];
    for lock in locks {
        let holders = holders(lock);
        for waiter in &lock.waiters {
            let waited = format::duration(clock::age(waiter.since));
            let owner = format::owner(&waiter.owner);
            rows.push([lock.name.clone(), waited, owner, holders.clone()]);
        }
    }
    format::table(&rows)
}

/// Describes the holders that `lock`'s waiters are waiting for.
fn holders(lock: &LockInfo) -> String {
    let mut text = match lock.holders.as_slice() {
        [] => "its turn".to_owned(),
        [holder] => format::owner(&holder.owner),
        [first, others @ ..] => {
            format!("{} and {} more", format::owner(&first.owner), others.len())
        }
    };
    if let Some(kind) = lock.kind
        && kind != Kind::Lock
    {
        text += &format!("  [{}]", kind.as_str());
    }
    text
}
