//! Explores a world with the `stateright` model checker, and defines what an exploration reports.
//!
//! The search is breadth-first, so the first broken invariant comes with a shortest path to it, the
//! counterexample. The report also says which interesting events occurred. The worlds of fenced
//! objects are explored here. Those of locks have a search of their own, which gives the same
//! report.

use std::fmt::Debug;
use std::hash::Hash;

use stateright::{Checker, Expectation, HasDiscoveries, Model};

/// Result of a check.
#[derive(Debug)]
pub(crate) struct Checked {
    /// Number of distinct states.
    pub(crate) states: usize,
    /// Events, each with 1 if it happened.
    pub(crate) events: Vec<(&'static str, u64)>,
    /// The shortest path to a broken invariant.
    pub(crate) violation: Option<Counterexample>,
}

/// A path to a broken invariant.
#[derive(Debug)]
pub(crate) struct Counterexample {
    /// The invariant.
    pub(crate) property: &'static str,
    /// The steps of the path.
    pub(crate) steps: Vec<String>,
}

/// Explores a world breadth-first, and stops at the first broken invariant.
pub(crate) fn check_world<M>(world: &M) -> Checked
where
    M: Model + Clone + Send + Sync + 'static,
    M::State: Hash + Debug + Clone + PartialEq + Send + Sync + 'static,
    M::Action: Clone + PartialEq + Debug + Send + Sync + 'static,
{
    let (states, violation, seen) = explore(world.clone());
    let sometimes = world.properties().into_iter();
    let sometimes = sometimes.filter(|property| property.expectation == Expectation::Sometimes);
    let events =
        sometimes.map(|property| (property.name, u64::from(seen.contains(&property.name))));
    Checked { states, events: events.collect(), violation }
}

/// Returns the number of states, the shortest path to a broken invariant, and the events that
/// happened.
fn explore<M>(world: M) -> (usize, Option<Counterexample>, Vec<&'static str>)
where
    M: Model + Send + Sync + 'static,
    M::State: Hash + Debug + Clone + PartialEq + Send + Sync + 'static,
    M::Action: Clone + PartialEq + Debug + Send + Sync + 'static,
{
    let names = |expectation: Expectation| {
        let properties = world.properties().into_iter();
        let properties = properties.filter(|property| property.expectation == expectation);
        properties.map(|property| property.name).collect::<Vec<_>>()
    };
    let interesting = names(Expectation::Sometimes);
    let threads = std::thread::available_parallelism().map_or(1, usize::from);
    let checker = world
        .checker()
        .threads(threads)
        .finish_when(HasDiscoveries::AnyFailures)
        .spawn_bfs()
        .join();
    let (seen, broken): (Vec<_>, Vec<_>) =
        checker.discoveries().into_iter().partition(|(name, _)| interesting.contains(name));
    let violation = broken
        .into_iter()
        .map(|(property, path)| Counterexample {
            property,
            steps: path.into_actions().iter().map(|step| format!("{step:?}")).collect(),
        })
        .min_by_key(|example| example.steps.len());
    let seen = seen.into_iter().map(|(name, _)| name).collect();
    (checker.unique_state_count(), violation, seen)
}
