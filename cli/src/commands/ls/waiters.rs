//! `leaselock ls --waiters`: who waits for whom, and which of them are in a deadlock.

use leaselock::Store;
use leaselock::inspect::Kind;
use leaselock::waits::{ContendedLock, Deadlock, DeadlockedWait};

use crate::args::{GlobalArgs, LsArgs};
use crate::clock;
use crate::output::exit::CliError;
use crate::output::{format, stdout};

/// How many of the locks that a waiter holds get their names into the table.
const MAX_LISTED: usize = 4;

pub(super) async fn print(
    global: &GlobalArgs,
    args: &LsArgs,
    store: &Store,
) -> Result<u8, CliError> {
    let waits = store.waits(&args.prefix).await?;
    if args.json {
        stdout::print_json_line(&waits)?;
        return Ok(0);
    }

    if !waits.locks.is_empty() {
        stdout::print(&table(&waits.locks))?;
    } else if !global.quiet {
        let scope = match args.prefix.as_str() {
            "" => String::new(),
            prefix => format!(" for names with the prefix {prefix:?}"),
        };
        format::print_status(&format!(
            "no waiters are known{scope} in {}; a wait may take 15s to appear, or half of its TTL",
            store.url()
        ));
    }

    for deadlock in &waits.deadlocks {
        stdout::print(&format!("\n{}", describe(deadlock)))?;
    }
    if !waits.deadlocks.is_empty() && !global.quiet {
        format::print_status(
            "hint: end one of these holders; a program with a library may work on after a `break`",
        );
    }
    Ok(0)
}

/// A row for each waiter.
fn table(locks: &[ContendedLock]) -> String {
    let mut rows = vec![["NAME", "WAITED", "WAITER", "HOLDS", "WAITS FOR"].map(str::to_owned)];
    for lock in locks {
        let holders = holders(lock);
        for waiter in &lock.waiters {
            let listed = waiter.holds.iter().take(MAX_LISTED);
            let names = listed.map(|held| held.name.as_str()).collect::<Vec<_>>().join(", ");
            let holds = match waiter.holds.len() {
                0 => "-".to_owned(),
                1..=MAX_LISTED => names,
                count => format!("{names} and {} more", count - MAX_LISTED),
            };
            let waited = format::duration(clock::age(waiter.since));
            let owner = format::owner(&waiter.owner);
            rows.push([lock.name.clone(), waited, owner, holds, holders.clone()]);
        }
    }
    format::table(&rows)
}

/// For whom the waiters of `lock` wait.
fn holders(lock: &ContendedLock) -> String {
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

/// A heading with the names of the locks, and a line for each wait.
fn describe(deadlock: &Deadlock) -> String {
    let mut names: Vec<_> = deadlock.waits.iter().map(|wait| wait.holds.as_str()).collect();
    names.dedup();
    let names = names.join(", ");

    let mut lines = vec![if deadlock.is_certain {
        format!("deadlock: {names}")
    } else {
        format!("possible deadlock, unless a guard was passed to another thread or task: {names}")
    }];
    lines.extend(deadlock.waits.iter().map(describe_wait));
    lines.iter().map(|line| format::printable(line)).collect::<Vec<_>>().join("\n")
}

fn describe_wait(wait: &DeadlockedWait) -> String {
    let holder = &wait.holder.owner;
    let mut text = format!(
        "  {} holds {} with token {}, and waits for {}",
        format::owner(holder),
        wait.holds,
        wait.holder.token,
        wait.waits_for
    );
    if let Some(pid) = wait.waiter.pid
        && holder.pid != Some(pid)
    {
        text += &format!(" in pid {pid}");
    }
    if let Some(until) = wait.until {
        text += &format!(", for another {}", format::duration(clock::ahead(until)));
    }
    text
}
