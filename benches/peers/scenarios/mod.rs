//! One file per scenario.

mod contention;
mod cycle;
mod handoff;
mod held;
pub mod in_memory;
mod latency;
mod many_locks;
mod one_lock;
mod processes;
pub mod shared;
mod takeover;
mod throttled;

use anyhow::{Result, bail};

use crate::run::Run;

pub const ALL: [&str; 12] = [
    "cycle",
    "many_locks",
    "one_lock",
    "processes",
    "handoff",
    "takeover",
    "held",
    "latency",
    "contention",
    "throttled",
    "shared",
    "in_memory",
];

pub async fn run(scenario: &str, run: &mut Run) -> Result<()> {
    match scenario {
        "cycle" => cycle::run(run).await,
        "many_locks" => many_locks::run(run).await,
        "one_lock" => one_lock::run(run).await,
        "processes" => processes::run(run).await,
        "handoff" => handoff::run(run).await,
        "takeover" => takeover::run(run).await,
        "held" => held::run(run).await,
        "latency" => latency::run(run).await,
        "contention" => contention::run(run).await,
        "throttled" => throttled::run(run).await,
        "shared" => shared::run(run).await,
        "in_memory" => in_memory::run(run).await,
        other => bail!("unknown scenario {other}; there are {}", ALL.join(", ")),
    }
    Ok(())
}
