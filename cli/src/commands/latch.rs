//! `leaselock latch` and `leaselock barrier`.

use leaselock::LatchInfo;

use crate::args::{BarrierCommand, GlobalArgs, LatchCommand};
use crate::config::open;
use crate::output::exit::{self, CliError};
use crate::output::format::{field, printable, time_and_age};
use crate::output::stdout;
use crate::sys::signals::Signals;

pub(crate) async fn latch(global: &GlobalArgs, command: &LatchCommand) -> Result<u8, CliError> {
    let store = open::open(global).await?;
    match command {
        LatchCommand::Arrive { name, needed, member, json } => {
            print(global, &store.latch(name, *needed).arrive(member).await?, *json).map(|()| 0)
        }
        LatchCommand::Wait { name, needed, wait, json } => {
            wait_for(global, *json, store.latch(name, *needed).wait_timeout(*wait)).await
        }
        LatchCommand::Show { name, json } => {
            // `inspect` ignores the number of members.
            let info = store.latch(name, 1).inspect().await?;
            stdout::print(&if *json { info.to_json() } else { lines(&info).join("\n") })?;
            Ok(0)
        }
    }
}

pub(crate) async fn barrier(global: &GlobalArgs, command: &BarrierCommand) -> Result<u8, CliError> {
    let BarrierCommand::Wait { name, parties, member, round, wait, json } = command;
    let latch = open::open(global).await?.barrier(name, *parties).round(*round);
    let waiting = async {
        latch.arrive(member).await?;
        latch.wait_timeout(*wait).await
    };
    wait_for(global, *json, waiting).await
}

/// Waits until the end or a signal. An arrival stays on record.
async fn wait_for(
    global: &GlobalArgs,
    json: bool,
    waiting: impl Future<Output = leaselock::Result<LatchInfo>>,
) -> Result<u8, CliError> {
    let mut signals = Signals::listen()?;
    let waited = tokio::select! {
        biased;
        signal = signals.termination_signal() => return Ok(exit::of_signal(signal)),
        waited = waiting => waited,
    };
    match waited {
        Ok(info) => print(global, &info, json).map(|()| 0),
        Err(error) => match error.latch_info() {
            Some(closed) => print(global, closed, json).map(|()| exit::BUSY),
            None => Err(error.into()),
        },
    }
}

/// Prints the object for `--json`, or else a line, unless `--quiet` is set.
fn print(global: &GlobalArgs, info: &LatchInfo, json: bool) -> Result<(), CliError> {
    let LatchInfo { name, arrived, needed, .. } = info;
    if json {
        stdout::print(&info.to_json())?;
    } else if !global.quiet {
        stdout::print(&format!("{}: {arrived} of {needed} have arrived", printable(name)))?;
    }
    Ok(())
}

fn lines(info: &LatchInfo) -> Vec<String> {
    let open = if info.is_open { ": open" } else { "" };
    let mut lines = vec![
        field("latch", &printable(&info.name)),
        field("arrived", &format!("{} of {}{open}", info.arrived, info.needed)),
    ];
    lines.extend(info.members.iter().map(|one| {
        field("  member", &format!("{}, {}", printable(&one.member), time_and_age(one.at.into())))
    }));
    lines
}
