//! Explores a world with the `stateright` model checker, and defines the report of an exploration.
//!
//! The search is breadth-first, so the counterexample for the first violated invariant is a
//! shortest path to it. The report also says which interesting events occurred.
//!
//! Only the worlds for fenced objects are explored here. The lock worlds have their own search,
//! which produces the same kind of report.

use std::fmt::Debug;
use std::hash::Hash;

use stateright::{Checker, Expectation, HasDiscoveries, Model};

/// The result of exploring one world.
#[derive(Debug)]
pub(crate) struct Checked {
    /// The number of distinct states visited.
    pub(crate) states: usize,
    /// Each interesting event, with 1 if it occurred and 0 if it didn't.
    pub(crate) events: Vec<(&'static str, u64)>,
    /// The shortest path to an invariant violation, if one was found.
    pub(crate) violation: Option<Counterexample>,
}

/// A path to a state that violates an invariant.
#[derive(Debug)]
pub(crate) struct Counterexample {
    /// The description of the violated invariant.
    pub(crate) property: &'static str,
    /// The steps from the initial state to the violation.
    pub(crate) steps: Vec<String>,
}

/// Explores a world breadth-first, stopping at the first invariant violation.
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

/// Returns the number of states, the shortest path to an invariant violation, and the events that
/// occurred.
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
