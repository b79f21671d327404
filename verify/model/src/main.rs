//! Checks the protocol exhaustively: the shipped code of `leaselock::protocol`, in a world with
//! every fault.
//!
//! # What is explored
//! Two or three processes contend for one lock on one object. The shipped functions make every
//! decision: to acquire, renew, release or break the lock, to undo an acquisition, and when a lease
//! has expired. The model calls them through [`decisions`].
//!
//! The library runs these functions from asynchronous code, which a model checker cannot run. That
//! code decides when to read, how to read back an unclear write, and when a holder trusts its
//! lease. [`process`] restates it in small steps. The simulation of the whole library checks that
//! the restatement is right.
//!
//! Between two steps anything may happen:
//! - A write lands, lands without an answer, lands twice, or lands after its sender has given up.
//! - The store refuses a write for no reason.
//! - A process pauses for any time, or crashes and restarts without its memory.
//! - A person breaks the lease or deletes the record.
//! - Time passes.
//!
//! A holder may hand its lease on inside its process, as [`leaselock::protocol::handoff`] allows.
//!
//! [`world`] explores all this. Other worlds explore what builds on the lock, and rely on what
//! [`world`] has shown:
//! - [`session_locks`]: queues, read-write locks and semaphores under sessions;
//! - [`quorum`]: a lock over several stores, of which a majority decides;
//! - [`fence`]: objects that only the holder may change;
//! - [`latch`]: latches and barriers;
//! - [`breaks`]: a broken entry stays until its holder has stopped;
//! - [`tickets`]: ticket objects, which a release adds to the queue;
//! - [`first_lease`]: the short lease of a waiter that a release has let in.
//!
//! # Time
//! The model counts time in ticks. States contain *ages* instead of clock readings, such as the
//! ticks since a write was decided. An age stops counting when it can no longer change a decision,
//! so the number of states is finite. Each process's clock has its own rate. The length of a tick
//! is chosen so that a missing margin would show.
//!
//! # What bounds it
//! The number of acquisitions, writes, crashes, breaks and deletions is limited. Every step except
//! a tick uses up some of it, and ticks end when all ages are saturated. So there are no cycles. A
//! state without a successor ends a path, and what must hold eventually must hold there.
//!
//! Sessions may be renewed forever, and a quorum may lose and regain members forever. For these
//! worlds the model checks in every state that the live processes make progress without further
//! faults.
//!
//! # Use
//! `cargo run --profile verify -p leaselock-model` checks the standard worlds, and that each
//! sabotage is found. `… -- --deep` also checks the large worlds. `… -- WORD…` checks only worlds
//! with one of the words in their name.

mod breaks;
mod catalogue;
mod check;
mod config;
mod coverage;
mod decisions;
mod fence;
mod first_lease;
mod latch;
mod process;
mod quorum;
mod session_locks;
mod state;
mod store;
mod tickets;
mod world;

use std::collections::BTreeMap;
use std::process::ExitCode;

use catalogue::{
    break_sabotages, break_worlds, fence_sabotages, fence_worlds, first_lease_sabotages,
    first_lease_worlds, latch_sabotages, latch_worlds, lock_sabotages, lock_worlds,
    quorum_sabotages, quorum_worlds, session_lock_sabotages, session_lock_worlds, ticket_sabotages,
    ticket_worlds,
};
use check::{
    Checked, check, check_fence, check_first_lease, check_latch, check_quorum, check_session_locks,
    check_tickets, check_world,
};

fn main() -> ExitCode {
    let words: Vec<String> = std::env::args().skip(1).filter(|word| word != "--deep").collect();
    let deep = std::env::args().any(|word| word == "--deep");
    let wanted = |name: &str| words.is_empty() || words.iter().any(|word| name.contains(word));
    let mut failed = false;

    println!("worlds, explored completely:");
    let mut events = BTreeMap::new();
    let mut report = |name: &str, checked: Checked, expected: usize| {
        let verdict = match &checked.violation {
            Some(_) => "VIOLATED".to_owned(),
            None if checked.states == expected => "holds".to_owned(),
            None => format!("HOLDS, BUT {expected} STATES WERE EXPECTED"),
        };
        failed |= verdict != "holds";
        println!("  {name:<36} {:>10} states  {verdict}", checked.states);
        print_violation(&checked);
        for (what, count) in checked.events {
            *events.entry(what).or_insert(0) += count;
        }
    };
    let chosen = |name: &str, of_deep: bool| wanted(name) && (deep || !of_deep);
    for entry in lock_worlds().iter().filter(|entry| chosen(entry.name, entry.deep)) {
        report(entry.name, check(&entry.world), entry.states);
    }
    for entry in fence_worlds().iter().filter(|entry| chosen(entry.name, entry.deep)) {
        report(entry.name, check_fence(&entry.world), entry.states);
    }
    for entry in latch_worlds().iter().filter(|entry| chosen(entry.name, entry.deep)) {
        report(entry.name, check_latch(&entry.world), entry.states);
    }
    for entry in session_lock_worlds().iter().filter(|entry| chosen(entry.name, entry.deep)) {
        report(entry.name, check_session_locks(&entry.world), entry.states);
    }
    for entry in quorum_worlds().iter().filter(|entry| chosen(entry.name, entry.deep)) {
        report(entry.name, check_quorum(&entry.world), entry.states);
    }
    for entry in ticket_worlds().iter().filter(|entry| chosen(entry.name, entry.deep)) {
        report(entry.name, check_tickets(&entry.world), entry.states);
    }
    for entry in first_lease_worlds().iter().filter(|entry| chosen(entry.name, entry.deep)) {
        report(entry.name, check_first_lease(&entry.world), entry.states);
    }
    for entry in break_worlds().iter().filter(|entry| chosen(entry.name, entry.deep)) {
        report(entry.name, check_world(&entry.world), entry.states);
    }
    println!("events in all of these worlds:");
    for (what, count) in events {
        println!("  {what:<36} {count:>10}");
        if count == 0 && words.is_empty() {
            println!("  NEVER HAPPENED: the checks prove little");
            failed = true;
        }
    }

    println!("sabotages, each with its counterexample:");
    let locks = lock_sabotages().into_iter().filter(|(name, _)| wanted(name));
    let fences = fence_sabotages().into_iter().filter(|(name, _)| wanted(name));
    let gatherings = latch_sabotages().into_iter().filter(|(name, _)| wanted(name));
    let session_lock_worlds = session_lock_sabotages().into_iter().filter(|(name, _)| wanted(name));
    let quorum_worlds = quorum_sabotages().into_iter().filter(|(name, _)| wanted(name));
    let tickets = ticket_sabotages().into_iter().filter(|(name, _)| wanted(name));
    let first_leases = first_lease_sabotages().into_iter().filter(|(name, _)| wanted(name));
    let breaks = break_sabotages().into_iter().filter(|(name, _)| wanted(name));
    let broken = locks
        .map(|(name, config)| (name, check(&config)))
        .chain(fences.map(|(name, world)| (name, check_fence(&world))))
        .chain(gatherings.map(|(name, world)| (name, check_latch(&world))))
        .chain(session_lock_worlds.map(|(name, world)| (name, check_session_locks(&world))))
        .chain(quorum_worlds.map(|(name, world)| (name, check_quorum(&world))))
        .chain(breaks.map(|(name, world)| (name, check_world(&world))))
        .chain(tickets.map(|(name, world)| (name, check_tickets(&world))))
        .chain(first_leases.map(|(name, world)| (name, check_first_lease(&world))));
    for (name, checked) in broken {
        match &checked.violation {
            Some(violation) => println!(
                "  {name:<36} after {:>2} steps: {}",
                violation.steps.len(),
                violation.property
            ),
            None => {
                failed = true;
                println!("  {name:<36} NOT FOUND in {} states", checked.states);
            }
        }
        if !words.is_empty() {
            print_violation(&checked);
        }
    }
    if failed { ExitCode::FAILURE } else { ExitCode::SUCCESS }
}

fn print_violation(checked: &Checked) {
    if let Some(violation) = &checked.violation {
        println!("      {}", violation.property);
        for (number, step) in violation.steps.iter().enumerate() {
            println!("      {:>3} {step}", number + 1);
        }
    }
}
