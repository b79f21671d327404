//! The worlds and mutants that are checked for fenced objects.
//!
//! A *world* is a set of processes with a budget of faults, small enough to explore exhaustively. A
//! *mutant* is a deliberate bug, paired with a world in which it must violate an invariant. If it
//! doesn't, the invariants are too weak or the world is too small.

use crate::fence::{FenceMutant, FenceWorld};

/// A world in which every invariant must hold.
#[derive(Debug)]
pub(crate) struct Entry {
    pub(crate) name: &'static str,
    pub(crate) world: FenceWorld,
    /// Whether the world is checked only with `--deep`.
    pub(crate) deep: bool,
}

const TWO_HOLDERS: FenceWorld = FenceWorld {
    holders: 2,
    updaters: 0,
    puts: 2,
    sends: 2,
    faults: 2,
    digests: false,
    mutant: None,
};
const AMONG_UPDATES: FenceWorld = FenceWorld { updaters: 1, puts: 1, ..TWO_HOLDERS };
const ON_S3: FenceWorld = FenceWorld { digests: true, ..TWO_HOLDERS };

/// Returns all fence worlds, with the standard ones first.
pub(crate) fn fence_worlds() -> Vec<Entry> {
    let entry = |name, world, deep| Entry { name, world, deep };
    let three = FenceWorld { holders: 3, puts: 1, sends: 1, faults: 0, ..TWO_HOLDERS };
    let one_fault = |world: FenceWorld| FenceWorld { faults: 1, ..world };
    vec![
        entry("fence: two holders", TWO_HOLDERS, false),
        entry("fence: ETags are digests", ON_S3, false),
        entry("fence: updates without a lock", one_fault(AMONG_UPDATES), false),
        entry("fence: three holders", three.clone(), false),
        entry("fence: updates, more faults", AMONG_UPDATES, true),
        entry("fence: three holders, a fault", one_fault(three), true),
    ]
}

/// Returns every fence mutant, each in a world that can expose it.
pub(crate) fn fence_mutants() -> Vec<(&'static str, FenceWorld)> {
    use FenceMutant as M;
    let with = |mutant, world| FenceWorld { mutant: Some(mutant), ..world };
    vec![
        ("fence: claim skipped", with(M::ClaimSkipped, TWO_HOLDERS)),
        ("fence: unconditional write", with(M::Unconditional, TWO_HOLDERS)),
        ("fence: no padding on S3", with(M::NoPadding, ON_S3)),
        ("fence: write ids ignored", with(M::WriteIdsIgnored, TWO_HOLDERS)),
        ("fence: no read-back", with(M::NoReadBack, TWO_HOLDERS)),
        ("fence: token removed", with(M::TokenRemoved, AMONG_UPDATES)),
    ]
}
