//! Options of `leaselock latch` and `barrier`.

use std::time::Duration;

use clap::Subcommand;

use super::values::duration;

#[derive(Debug, Subcommand)]
pub(crate) enum LatchCommand {
    /// Arrive, without waiting for other members; safe to repeat
    Arrive {
        #[arg(value_name = "LATCH")]
        name: String,
        /// How many different members open the latch; 1 to 1024
        #[arg(long, value_name = "N")]
        needed: u32,
        /// The member that arrives. The same work needs the same name when it runs again; no default
        #[arg(long, value_name = "NAME")]
        member: String,
        /// Print one JSON object
        #[arg(long)]
        json: bool,
    },
    /// Wait until the latch is open; exit with 75 at the timeout
    Wait {
        #[arg(value_name = "LATCH")]
        name: String,
        /// How many different members open the latch; 1 to 1024
        #[arg(long, value_name = "N")]
        needed: u32,
        /// Wait at most this long, for example 30s or 5m [default: forever]
        #[arg(short, long, alias = "timeout", value_name = "DUR", value_parser = duration)]
        wait: Option<Duration>,
        /// Print one JSON object
        #[arg(long)]
        json: bool,
    },
    /// Show the members that have arrived
    Show {
        #[arg(value_name = "LATCH")]
        name: String,
        /// Print one JSON object
        #[arg(long)]
        json: bool,
    },
}

#[derive(Debug, Subcommand)]
pub(crate) enum BarrierCommand {
    /// Arrive, and wait until all members have arrived; exit with 75 at the timeout
    Wait {
        #[arg(value_name = "BARRIER")]
        name: String,
        /// How many members wait for each other; 1 to 1024
        #[arg(long, value_name = "N")]
        parties: u32,
        /// The member that arrives. The same work needs the same name when it runs again; no default
        #[arg(long, value_name = "NAME")]
        member: String,
        /// The number of the round. A round that has passed returns at once
        #[arg(long, value_name = "R")]
        round: u64,
        /// Wait at most this long, for example 30s or 5m [default: forever]
        #[arg(short, long, alias = "timeout", value_name = "DUR", value_parser = duration)]
        wait: Option<Duration>,
        /// Print one JSON object
        #[arg(long)]
        json: bool,
    },
}
