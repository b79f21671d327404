//! `leaselock latch` and `leaselock barrier`.

use std::time::Duration;

use leaselock::{Barrier, BarrierInfo, BarrierStatus, BarrierWaitResult, Latch};
use serde_json::{Value, json};

use crate::args::{BarrierCommand, GlobalArgs, LatchCommand};
use crate::display::{field, printable, time_and_age};
use crate::exit::{self, Failure};
use crate::output;
use crate::signals::Signals;
use crate::stores;

pub(crate) async fn latch(global: &GlobalArgs, command: &LatchCommand) -> Result<u8, Failure> {
    let store = stores::open(global).await?;
    match command {
        LatchCommand::Arrive { name, needed, member, json } => {
            let status = store.latch(name, *needed).arrive(member).await?;
            print_status(global, name, status, *json)?;
            Ok(0)
        }
        LatchCommand::Wait { name, needed, wait, json } => {
            let latch = store.latch(name, *needed);
            wait_for(global, name, *needed, *json, wait_at_latch(&latch, *wait)).await
        }
        // `inspect` ignores the number of members.
        LatchCommand::Show { name, json } => {
            show("latch", store.latch(name, 1).inspect().await?, *json)
        }
        LatchCommand::Reset { name, needed, epoch, json } => {
            let latch = store.latch(name, *needed);
            let epoch = match epoch {
                Some(epoch) => latch.reset_from(*epoch).await?,
                None => latch.reset().await?,
            };
            let line = format!("{}: in epoch {epoch}", printable(name));
            print(global, &json!({ "epoch": epoch }), &line, *json)?;
            Ok(0)
        }
    }
}

pub(crate) async fn barrier(global: &GlobalArgs, command: &BarrierCommand) -> Result<u8, Failure> {
    let store = stores::open(global).await?;
    match command {
        BarrierCommand::Arrive { name, parties, member, json } => {
            let status = store.barrier(name, *parties).arrive(member).await?;
            print_status(global, name, status, *json)?;
            Ok(0)
        }
        BarrierCommand::Wait { name, parties, member, epoch, wait, json } => {
            let barrier = store.barrier(name, *parties);
            let waiting = wait_at_barrier(&barrier, *epoch, member, *wait);
            wait_for(global, name, *parties, *json, waiting).await
        }
        BarrierCommand::Show { name, json } => {
            show("barrier", store.barrier(name, 1).inspect().await?, *json)
        }
    }
}

async fn wait_at_latch(
    latch: &Latch,
    wait: Option<Duration>,
) -> leaselock::Result<BarrierWaitResult> {
    match wait {
        Some(time) => latch.wait_timeout(time).await,
        None => latch.wait().await.map(BarrierWaitResult::Passed),
    }
}

async fn wait_at_barrier(
    barrier: &Barrier,
    epoch: Option<u64>,
    member: &str,
    wait: Option<Duration>,
) -> leaselock::Result<BarrierWaitResult> {
    match (epoch, wait) {
        (Some(epoch), Some(time)) => barrier.wait_at_timeout(epoch, member, time).await,
        (Some(epoch), None) => barrier.wait_at(epoch, member).await.map(BarrierWaitResult::Passed),
        (None, Some(time)) => barrier.wait_timeout(member, time).await,
        (None, None) => barrier.wait(member).await.map(BarrierWaitResult::Passed),
    }
}

/// Waits until the end or a signal. An arrival stays on record.
async fn wait_for(
    global: &GlobalArgs,
    name: &str,
    needed: u32,
    json: bool,
    waiting: impl Future<Output = leaselock::Result<BarrierWaitResult>>,
) -> Result<u8, Failure> {
    let mut signals = Signals::listen()?;
    let waited = tokio::select! {
        biased;
        signal = signals.request() => return Ok(exit::of_signal(signal)),
        waited = waiting => waited?,
    };
    match waited {
        BarrierWaitResult::Passed(epoch) => {
            let line = format!("{}: epoch {epoch}: all {needed} have arrived", printable(name));
            print(global, &object(epoch, needed, needed, true), &line, json)?;
            Ok(0)
        }
        BarrierWaitResult::TimedOut(status) => {
            print_status(global, name, status, json)?;
            Ok(exit::BUSY)
        }
    }
}

fn print_status(
    global: &GlobalArgs,
    name: &str,
    status: BarrierStatus,
    json: bool,
) -> Result<(), Failure> {
    let BarrierStatus { epoch, arrived, needed, is_open, .. } = status;
    let line = format!("{}: epoch {epoch}: {arrived} of {needed} have arrived", printable(name));
    print(global, &object(epoch, arrived, needed, is_open), &line, json)
}

fn object(epoch: u64, arrived: u32, needed: u32, open: bool) -> Value {
    json!({ "epoch": epoch, "arrived": arrived, "needed": needed, "open": open })
}

/// Prints the object for `--json`, or else the line, unless `--quiet` is set.
fn print(global: &GlobalArgs, object: &Value, line: &str, json: bool) -> Result<(), Failure> {
    match (json, global.quiet) {
        (true, _) => output::print(&object.to_string()).map(drop),
        (false, true) => Ok(()),
        (false, false) => output::print(line).map(drop),
    }
}

fn show(kind: &str, info: BarrierInfo, json: bool) -> Result<u8, Failure> {
    let text = if json { info.to_json() } else { lines(kind, &info).join("\n") };
    output::print(&text)?;
    Ok(0)
}

fn lines(kind: &str, info: &BarrierInfo) -> Vec<String> {
    let open = if info.is_open { ": open" } else { "" };
    let mut lines = vec![
        field(kind, &printable(&info.name)),
        field("epoch", &info.epoch.to_string()),
        field("arrived", &format!("{} of {}{open}", info.members.len(), info.needed)),
    ];
    lines.extend(info.members.iter().map(|member| {
        field("  member", &format!("{}, {}", printable(&member.member), time_and_age(member.at)))
    }));
    lines.extend(info.token.map(|token| field("token", &token.to_string())));
    lines.extend(info.last_modified.map(|time| field("written", &time_and_age(time))));
    lines
}
