//! Tests what happens when requests, clocks, processes or records fail.

mod ambiguity;
#[cfg(unix)]
mod cached_share;
mod clocks;
mod connections;
mod corruption;
mod dates;
mod dates_of_endpoints;
mod dead_tickets;
mod deadlines;
mod distances;
mod dropped;
mod duplicates;
mod ended_tickets;
mod environment_faults;
mod freezes;
mod hedging;
mod identity;
mod late_creation;
mod late_renewals;
mod newcomers;
mod once_recording;
mod pause;
mod readers;
mod renewal;
mod restored_bucket;
mod shutdown;
mod shutdown_during_work;
mod slow_links;
mod takeover;
mod ticket_holders;
mod waiters;
mod write_limit;
