//! Options of `leaselock latch` and `barrier`.

use std::time::Duration;

use clap::Subcommand;

use super::help;
use super::values::duration;

#[derive(Debug, Subcommand)]
pub(crate) enum LatchCommand {
    /// Report that this job is done, without waiting for the others
    #[command(after_help = help::short!("latch"), after_long_help = help::long!("latch"))]
    Arrive {
        /// The name of the latch
        #[arg(value_name = "LATCH")]
        name: String,
        /// How many different members open the latch, 1 to 1024
        #[arg(long, value_name = "N")]
        needed: u32,
        /// This job's name; keep it on a retry, or it counts twice
        #[arg(long, value_name = "NAME")]
        member: String,
        /// Print one JSON object
        #[arg(long)]
        json: bool,
    },
    /// Wait until enough members are done
    #[command(after_help = help::short!("latch"), after_long_help = help::long!("latch"))]
    Wait {
        /// The name of the latch
        #[arg(value_name = "LATCH")]
        name: String,
        /// How many different members open the latch, 1 to 1024
        #[arg(long, value_name = "N")]
        needed: u32,
        /// Exit with 75 after this long [default: wait forever]
        #[arg(short, long, alias = "timeout", value_name = "DUR", value_parser = duration)]
        wait: Option<Duration>,
        /// Print one JSON object
        #[arg(long)]
        json: bool,
    },
    /// Show the members that have arrived
    #[command(after_help = help::short!("latch"), after_long_help = help::long!("latch"))]
    Show {
        /// The name of the latch
        #[arg(value_name = "LATCH")]
        name: String,
        /// Print one JSON object
        #[arg(long)]
        json: bool,
    },
}

#[derive(Debug, Subcommand)]
pub(crate) enum BarrierCommand {
    /// Finish a round, and wait until all members have finished it
    #[command(after_help = help::short!("barrier"), after_long_help = help::long!("barrier"))]
    // clap does not wrap this line by itself.
    #[command(override_usage = "leaselock barrier wait [OPTIONS] --parties <N> --member <NAME>
       --round <R> <BARRIER>")]
    Wait {
        /// The name of the barrier
        #[arg(value_name = "BARRIER")]
        name: String,
        /// How many members wait for each other, 1 to 1024
        #[arg(long, value_name = "N")]
        parties: u32,
        /// This job's name; keep it on a retry, or it counts twice
        #[arg(long, value_name = "NAME")]
        member: String,
        /// The number of the round that this job has finished
        #[arg(long, value_name = "R")]
        round: u64,
        /// Exit with 75 after this long [default: wait forever]
        #[arg(short, long, alias = "timeout", value_name = "DUR", value_parser = duration)]
        wait: Option<Duration>,
        /// Print one JSON object
        #[arg(long)]
        json: bool,
    },
}
