//! A model checker that runs the production code through every interleaving of events in small
//! worlds. A *world* is a few processes with a budget of faults.
//!
//! - [`locks`] runs the record state machine, covering locks, `once`, hand-offs, queues, breaks,
//!   quorums and pruning.
//! - [`fence`] runs the functions in [`proto::protocol::fencing`] for fenced objects, and
//!   reimplements the requests around them.
//!
//! # Use
//! `cargo run --profile verify -p leaselock-model` checks the standard worlds, and verifies that
//! each mutant (a deliberate bug) is caught.
//!
//! - `… -- --deep` checks larger worlds.
//! - `… -- WORD…` checks only the worlds whose names contain one of the words.

mod catalogue;
mod check;
mod fence;
mod locks;

use std::collections::BTreeMap;
use std::process::ExitCode;

use catalogue::{fence_mutants, fence_worlds};
use check::{Checked, check_world};

fn main() -> ExitCode {
    let words: Vec<String> = std::env::args().skip(1).filter(|word| word != "--deep").collect();
    let deep = std::env::args().any(|word| word == "--deep");
    let wanted = |name: &str| words.is_empty() || words.iter().any(|word| name.contains(word));
    let mut failed = false;

    println!("worlds, explored completely:");
    let mut events = BTreeMap::new();
    let mut report = |name: &str, checked: Checked, purpose: Option<&'static str>| {
        let missing = purpose.filter(|event| checked.events.contains(&(event, 0)));
        let verdict = match (&checked.violation, missing) {
            (Some(_), _) => "VIOLATED".to_owned(),
            (None, Some(event)) => format!("HOLDS, BUT THIS NEVER HAPPENED: {event}"),
            (None, None) => "holds".to_owned(),
        };
        failed |= verdict != "holds";
        println!("  {name:<44} {:>10} states  {verdict}", checked.states);
        print_violation(&checked);
        for (what, count) in checked.events {
            *events.entry(what).or_insert(0) += count;
        }
    };
    for (name, purpose, world) in locks::worlds(deep).into_iter().filter(|it| wanted(it.0)) {
        report(name, locks::check(world), Some(purpose));
    }
    let chosen = |name: &str, of_deep: bool| wanted(name) && (deep || !of_deep);
    for entry in fence_worlds().iter().filter(|entry| chosen(entry.name, entry.deep)) {
        report(entry.name, check_world(&entry.world), None);
    }
    if words.is_empty() {
        println!("events, each with the number of worlds in which it happened:");
        for (what, count) in events {
            let warning = if count == 0 { "  NEVER HAPPENED: the checks prove little" } else { "" };
            println!("  {what:<50} {count:>2}{warning}");
            failed |= count == 0;
        }
    }

    println!("mutants, each with its counterexample:");
    let locks = locks::mutants().into_iter().filter(|(name, _)| wanted(name));
    let fences = fence_mutants().into_iter().filter(|(name, _)| wanted(name));
    let broken = locks
        .map(|(name, world)| (name, locks::check(world)))
        .chain(fences.map(|(name, world)| (name, check_world(&world))));
    for (name, checked) in broken {
        match &checked.violation {
            Some(violation) => println!(
                "  {name:<44} after {:>2} steps: {}",
                violation.steps.len(),
                violation.property
            ),
            None => {
                failed = true;
                println!("  {name:<44} NOT FOUND in {} states", checked.states);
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
