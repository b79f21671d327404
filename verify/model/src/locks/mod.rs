//! Model-checks the production state machine, [`proto::machine::RecordMachine`], in small worlds. A
//! *world* is a few processes with a budget of faults.
//!
//! Each process has one machine per record that it uses: the lock, its own tickets, the tickets
//! that it checks, or the members of a quorum. The model supplies everything around those machines:
//! callers, timers, guards, the network and the store.
//!
//! # Time
//! Time advances in ticks, and each process's clock runs at its own rate. Tick lengths are chosen
//! so that a missing safety margin would be exposed. A timer may fire at any time after it's due,
//! or never, which models a frozen process.
//!
//! # Bounds
//! Each world has a [budget](config::Budget) of ticks, delays and faults, and a fixed number of
//! acquisitions. Within those bounds, the search tries every interleaving of events. It computes
//! each transition of a machine only once, and compares states by their 64-bit fingerprints.
//!
//! # Layers
//! Each module imports only those below it in this table. `tests/it/architecture.rs` enforces that.
//!
//! | module | what it is |
//! | --- | --- |
//! | this one | the search |
//! | `worlds` | the worlds to explore, and the world that must expose each mutant |
//! | `world` | the steps from one state to the next, and the checks after each |
//! | `driver` | one step of one state machine |
//! | `judge` | whether a process trusts a guard |
//! | `state` | one point of the search, as plain data |
//! | `config` | the processes, clocks and bounds of a world |
//! | `terms` | the types for steps, records, invariants, milestones and mutants |
//! | `shared` | large values that are shared between states |

mod config;
mod driver;
mod judge;
mod shared;
mod state;
mod terms;
mod world;
mod worlds;

use std::collections::{HashSet, VecDeque};

use foldhash::fast::FixedState;

use crate::check::{Checked, Counterexample};
use crate::locks::config::Config;
use crate::locks::shared::fingerprint;
use crate::locks::state::State;
use crate::locks::terms::action::Action;
use crate::locks::terms::address::Key;
use crate::locks::terms::invariant::Invariant;
use crate::locks::world::World;

pub(crate) use crate::locks::worlds::{mutants, worlds};

/// Explores a world breadth-first, stopping at the first invariant violation.
pub(crate) fn check(config: Config) -> Checked {
    let mut world = World::new(config);
    let (states, broken) = search(&mut world);
    let violation = broken.map(|(invariant, path)| {
        let mut state = world.start();
        let describe = |action| {
            world.act(&mut state, action);
            format!("{:<64} {}", format!("{action:?}"), summary(&state))
        };
        Counterexample {
            property: invariant.text(),
            steps: path.into_iter().map(describe).collect(),
        }
    });
    Checked { states, events: world.milestones.counts(), violation }
}

/// Returns the number of states visited, and the shortest path to an invariant violation, if any.
fn search(world: &mut World) -> (usize, Option<(Invariant, Vec<Action>)>) {
    let start = world.start();
    let mut seen: HashSet<_, FixedState> = HashSet::from_iter([fingerprint(&start)]);
    // For each state, the index of its predecessor and the action that led from there.
    let mut origins: Vec<Option<(usize, Action)>> = vec![None];
    let mut queue = VecDeque::from([(0, start)]);
    while let Some((number, state)) = queue.pop_front() {
        let actions = world.actions(&state);
        let broken = state.past.broken.map(|invariant| (invariant, Vec::new()));
        if let Some((invariant, rest)) = broken.or_else(|| world.check_progress(&state, &actions)) {
            let back = std::iter::successors(origins[number], |(before, _)| origins[*before]);
            let mut path: Vec<_> = back.map(|(_, action)| action).collect();
            path.reverse();
            path.extend(rest);
            return (seen.len(), Some((invariant, path)));
        }
        for action in actions {
            let mut next = state.clone();
            world.act(&mut next, action);
            if seen.insert(fingerprint(&next)) {
                match next.past.broken {
                    Some(_) => queue.push_front((origins.len(), next)),
                    None => queue.push_back((origins.len(), next)),
                }
                origins.push(Some((number, action)));
            }
        }
    }
    (seen.len(), None)
}

/// Summarises a state for a counterexample: the lock's records, the processes that hold them, and
/// the tickets in the queue.
fn summary(state: &State) -> String {
    let locks = state.objects.iter().filter(|(key, _)| matches!(key, Key::Lock(_)));
    let records = locks.map(|(key, object)| {
        let holders: Vec<_> =
            object.body.acquisitions.iter().map(|acquisition| acquisition.process).collect();
        format!("{key:?}: token {}, holders {holders:?}", object.body.record.token)
    });
    let tickets: Vec<_> = state.stored_tickets().collect();
    format!("{}; queue {tickets:?}", records.collect::<Vec<_>>().join("; "))
}
