//! The catalogue of mutants. Each one injects a mistake that we or other projects have made, or
//! that is easy to make.
//!
//! To add a mutant, copy an existing entry in the file for its area. [`crate::edit`] explains how
//! to write the edits, and [`Check`] lists what can catch a mutant. If the mutant undoes a bug fix,
//! name the fixing commit in a comment above it.

mod built_on_locks;
mod clouds;
mod command;
mod contention;
mod deadlines;
mod directory;
mod handoff;
mod leases;
mod node;
mod once;
mod primitives;
mod python;
mod queue;
mod repair;
mod steady;
mod storage;

use crate::check::Check;
use crate::edit::Edit;

pub(crate) struct Mutant {
    pub(crate) name: &'static str,
    pub(crate) mistake: &'static str,
    pub(crate) caught_by: Check,
    pub(crate) edits: &'static [Edit],
}

pub(crate) const AREAS: &[(&str, &[Mutant])] = &[
    ("leases", leases::MUTANTS),
    ("storage", storage::MUTANTS),
    ("once", once::MUTANTS),
    ("repair", repair::MUTANTS),
    ("handoff", handoff::MUTANTS),
    ("queue", queue::MUTANTS),
    ("steady", steady::MUTANTS),
    ("contention", contention::MUTANTS),
    ("primitives", primitives::MUTANTS),
    ("deadlines", deadlines::MUTANTS),
    ("command", command::MUTANTS),
    ("python", python::MUTANTS),
    ("node", node::MUTANTS),
    ("built-on-locks", built_on_locks::MUTANTS),
    ("clouds", clouds::MUTANTS),
    ("directory", directory::MUTANTS),
];

pub(crate) fn all() -> impl Iterator<Item = &'static Mutant> {
    AREAS.iter().flat_map(|(_, mutants)| *mutants)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn no_name_switches_two_mutants_on() {
        let mut names = BTreeSet::new();
        for mutant in all() {
            assert!(names.insert(mutant.name), "{}", mutant.name);
        }
    }
}
