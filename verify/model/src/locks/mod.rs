//! Explores the state machine that ships, [`proto::machine::RecordMachine`], in small worlds.
//!
//! Each process has one machine for each record: the lock, its own tickets, those that it checks, or the
//! members of a quorum. The model is all that surrounds them: callers, timers, guards, the network and
//! the store.
//!
//! # Time
//! Time passes in ticks, and each process's clock has its own rate. The length of a tick is chosen so that a
//! missing margin would show. A timer may run any time after it is due, or never: its process is paused.
//!
//! # Bounds
//! Each world has a [budget](config::Budget) of ticks, delays and faults, and a number of
//! acquisitions. Within these, the search takes every order of events. It computes each transition
//! of a machine once, and compares states by fingerprints of 64 bits.
//!
//! # Layers
//! Each module imports only those below it, which `tests/it/architecture.rs` checks.
//!
//! | module | what it is |
//! | --- | --- |
//! | this one | the search |
//! | `worlds` | the worlds to explore, and those in which each mutant must be found |
//! | `world` | the steps from one state to the next, and the checks after each |
//! | `driver` | one step of one state machine |
//! | `judge` | whether a process trusts a guard |
//! | `state` | one point of the search, as plain data |
//! | `config` | the processes, clocks and bounds of a world |
//! | `terms` | the names of steps, records, invariants, milestones and mutants |
//! | `shared` | values that many states have in common |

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

/// Explores a world breadth-first, and stops at the first broken invariant.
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

/// Returns the number of states, and the shortest path to a broken invariant.
fn search(world: &mut World) -> (usize, Option<(Invariant, Vec<Action>)>) {
    let start = world.start();
    let mut seen: HashSet<_, FixedState> = HashSet::from_iter([fingerprint(&start)]);
    // For each state: the number of the one before it, and the action between them.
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

/// The records of the lock with the processes of their holders, and the tickets in its queue.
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
