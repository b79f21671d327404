//! `leaselock latch` and `leaselock barrier`: wait until enough members have arrived.
//!
//! A *latch* opens for good once a given number of different members have arrived at it. A
//! *barrier* is a latch for each round, at which every member both arrives and waits. Neither has a
//! lease, so there is nothing to renew or release, and an arrival stays when its process ends.

use leaselock::Store;
use leaselock::latch::LatchInfo;

use crate::args::{BarrierCommand, GlobalArgs, LatchCommand};
use crate::config::open;
use crate::output::exit::{self, CliError};
use crate::output::format::{field, printable, time_and_age};
use crate::output::stdout;
use crate::sys::signals::Signals;

/// Runs one subcommand of `latch`. `arrive` counts a member and returns without waiting, while
/// `wait` waits for the latch to open without counting as a member.
pub(crate) async fn latch(global: &GlobalArgs, command: &LatchCommand) -> Result<u8, CliError> {
    match command {
        LatchCommand::Arrive { name, needed, member, json } => {
            let store = open::open(global).await?;
            let info = store.latch(name, *needed).arrive(member).await?;
            print_progress(global, &info, *json)?;
            // If we have opened the latch, this waits for the deletion of its arrival objects.
            store.shutdown().await;
            Ok(0)
        }
        LatchCommand::Wait { name, needed, wait, json } => {
            let waiting =
                async |store: &Store| store.latch(name, *needed).wait_timeout(*wait).await;
            wait_for(global, *json, waiting).await
        }
        LatchCommand::Show { name, json } => {
            let store = open::open(global).await?;
            // `inspect` ignores the number of members.
            let info = store.latch(name, 1).inspect().await?;
            if *json {
                stdout::print_json(&info)?;
            } else {
                stdout::print(&lines(&info).join("\n"))?;
            }
            Ok(0)
        }
    }
}

/// Arrives at the latch of this round, and waits for the other parties. The timeout begins after
/// the arrival, but a signal can interrupt either step.
pub(crate) async fn barrier(global: &GlobalArgs, command: &BarrierCommand) -> Result<u8, CliError> {
    let BarrierCommand::Wait { name, parties, member, round, wait, json } = command;
    let waiting = async |store: &Store| {
        let latch = store.barrier(name, *parties).round(*round);
        latch.arrive(member).await?;
        latch.wait_timeout(*wait).await
    };
    wait_for(global, *json, waiting).await
}

/// Opens the store, awaits `waiting` or a termination signal, prints how many have arrived, and
/// returns the exit code. Neither a signal nor a timeout takes our arrival back.
async fn wait_for(
    global: &GlobalArgs,
    json: bool,
    waiting: impl AsyncFnOnce(&Store) -> leaselock::Result<LatchInfo>,
) -> Result<u8, CliError> {
    // We listen before the store starts its threads, in which an early signal could be lost.
    let mut signals = Signals::listen()?;
    let store = tokio::select! {
        biased;
        signal = signals.termination_signal() => return Ok(exit::for_signal(signal)),
        store = open::open(global) => store?,
    };
    let waited = tokio::select! {
        biased;
        signal = signals.termination_signal() => return Ok(exit::for_signal(signal)),
        waited = waiting(&store) => waited,
    };

    match waited {
        Ok(open) => {
            print_progress(global, &open, json)?;
            // If we have opened the latch, this waits for the deletion of its arrival objects.
            store.shutdown().await;
            Ok(0)
        }
        Err(error) => {
            // A timeout is the only error that carries the latch. It is an ordinary outcome, with
            // the exit code of a busy lock and the number that has arrived.
            let Some(closed) = error.latch_info() else { return Err(error.into()) };
            print_progress(global, closed, json)?;
            Ok(exit::BUSY)
        }
    }
}

/// Says how many members have arrived. `--quiet` suppresses only the line for people, because a
/// script that has asked for `--json` needs its object all the same.
fn print_progress(global: &GlobalArgs, info: &LatchInfo, json: bool) -> Result<(), CliError> {
    let LatchInfo { name, arrived, needed, .. } = info;
    if json {
        stdout::print_json(&info)?;
    } else if !global.quiet {
        stdout::print(&format!("{}: {arrived} of {needed} have arrived", printable(name)))?;
    }
    Ok(())
}

/// The text of `latch show`.
fn lines(info: &LatchInfo) -> Vec<String> {
    let open = if info.is_open { ": open" } else { "" };
    let mut lines = vec![
        field("latch", &printable(&info.name)),
        field("arrived", &format!("{} of {}{open}", info.arrived, info.needed)),
    ];
    for arrival in &info.members {
        let when = time_and_age(arrival.at.into());
        lines.push(field("  member", &format!("{}, {when}", printable(&arrival.member))));
    }
    lines
}
