//! A cache of per-record state, keyed by name.
//!
//! A *slot* holds one record's machine. All users of a name must get the same slot: two machines
//! for one record would race with each other's writes, and couldn't hand off a lease.
//!
//! A slot with no users is *idle*. A program may use millions of names once each, so we keep only
//! the most recently used idle slots. Each [`EvictionCost`] has its own limit, and the costlier a
//! slot is to lose, the higher the limit.

use std::cmp::Reverse;
use std::collections::HashMap;
use std::sync::Arc;

use proto::record::Kind;

/// Minimum number of insertions between evictions.
const EVICTION_INTERVAL: usize = 64;

/// What we lose by evicting an idle slot.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum EvictionCost {
    /// The key is done. Its stored result can be up to 64 KiB, and the next caller reads the record
    /// anyway.
    StoredResult,
    /// The snapshot can save the next acquisition a read.
    SavedRead,
    /// The machine knows how long a holder has gone without renewing. Without the store's clock, a
    /// caller that doesn't wait can take over only if this observation survives until its next
    /// attempt.
    ObservedHolder,
}

impl EvictionCost {
    /// Returns how many idle slots with this cost survive an eviction. Each takes about 3 kB,
    /// plus its result or payload.
    fn slots_to_keep(self) -> usize {
        match self {
            Self::StoredResult => 16,
            Self::SavedRead => 256,
            Self::ObservedHolder => 4096,
        }
    }
}

/// The cache's interface to a slot.
pub(super) trait Evictable {
    /// Only called on an idle slot, so no other thread can have it locked.
    fn eviction_cost(&self) -> EvictionCost;
}

/// Identifies a slot within a store. Ids increase in creation order, and we always process slots in
/// this order, because hash map order would make simulations nondeterministic.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct SlotId(u64);

/// The slots of one store. Tickets (places in a lock's queue) and locks have separate namespaces,
/// so the same name can refer to a different record in each.
#[derive(Debug)]
pub(super) struct SlotCache<S> {
    tickets: Namespace<S>,
    /// All kinds other than tickets. They use the same object keys as locks.
    locks: Namespace<S>,
    last_id: SlotId,
}

#[derive(Debug)]
struct Namespace<S> {
    slots: HashMap<Arc<str>, Entry<S>>,
    /// Counts lookup hits and insertions. Serves as the logical clock for `last_use`.
    uses: u64,
    names_until_eviction: usize,
}

#[derive(Debug)]
struct Entry<S> {
    slot: Arc<S>,
    last_use: u64,
}

impl<S: Evictable> SlotCache<S> {
    pub(super) fn new() -> Self {
        Self { tickets: Namespace::new(), locks: Namespace::new(), last_id: SlotId::default() }
    }

    /// Returns the slot for `name`, or `None` if the name is new or its slot was evicted or
    /// removed.
    pub(super) fn get(&mut self, kind: Kind, name: &str) -> Option<Arc<S>> {
        self.namespace(kind).get(name)
    }

    /// Creates a slot with `create` and inserts it. `name` must not already have a slot.
    pub(super) fn insert(
        &mut self,
        kind: Kind,
        name: &str,
        create: impl FnOnce(SlotId, Arc<str>) -> S,
    ) -> Arc<S> {
        self.last_id = SlotId(self.last_id.0 + 1);
        let name = Arc::from(name);
        let slot = Arc::new(create(self.last_id, Arc::clone(&name)));

        self.namespace(kind).insert(name, Arc::clone(&slot));
        slot
    }

    /// Removes exactly this `slot`, leaving any other slot with the same name in either namespace.
    /// That other slot may be in use, and removing it would give the next user of its name a second
    /// machine for the record.
    pub(super) fn remove(&mut self, name: &str, slot: &Arc<S>) {
        for namespace in [&mut self.tickets, &mut self.locks] {
            if namespace.slots.get(name).is_some_and(|entry| Arc::ptr_eq(&entry.slot, slot)) {
                namespace.slots.remove(name);
            }
        }
    }

    /// Returns all slots, in no particular order.
    pub(super) fn all(&self) -> Vec<Arc<S>> {
        let namespaces = [&self.tickets, &self.locks];
        let entries = namespaces.into_iter().flat_map(|namespace| namespace.slots.values());
        entries.map(|entry| Arc::clone(&entry.slot)).collect()
    }

    /// Returns the namespace for `kind`. Tickets have their own object keys. All other kinds map a
    /// name to the same key, so they must also share its machine.
    fn namespace(&mut self, kind: Kind) -> &mut Namespace<S> {
        match kind {
            Kind::Ticket => &mut self.tickets,
            _ => &mut self.locks,
        }
    }
}

impl<S: Evictable> Namespace<S> {
    fn new() -> Self {
        Self { slots: HashMap::new(), uses: 0, names_until_eviction: EVICTION_INTERVAL }
    }

    fn get(&mut self, name: &str) -> Option<Arc<S>> {
        let entry = self.slots.get_mut(name)?;
        self.uses += 1;
        entry.last_use = self.uses;
        Some(Arc::clone(&entry.slot))
    }

    fn insert(&mut self, name: Arc<str>, slot: Arc<S>) {
        if self.names_until_eviction == 0 {
            self.evict();
        }
        self.names_until_eviction -= 1;

        self.uses += 1;
        let replaced = self.slots.insert(name, Entry { slot, last_use: self.uses });
        debug_assert!(replaced.is_none(), "a record has only one slot");
    }

    /// Evicts the least recently used idle slots over each limit. This only loses what their
    /// machines had learned, so the next acquisition of such a name starts with a read.
    fn evict(&mut self) {
        let mut idle = Vec::new();
        for (name, entry) in &self.slots {
            // Every acquisition, guard, request and timer entry holds a reference to its slot. If
            // ours is the only one, the slot is idle, and a new reference can only come from this
            // cache. Evicting a slot in use would give its record a second machine.
            if Arc::strong_count(&entry.slot) == 1 {
                idle.push((entry.slot.eviction_cost(), Reverse(entry.last_use), Arc::clone(name)));
            }
        }

        // An eviction scans every slot, so scale the interval with the number in use. With a fixed
        // interval, the cost per insertion would grow with the number of locks held.
        let in_use = self.slots.len() - idle.len();
        self.names_until_eviction = EVICTION_INTERVAL + in_use / 8;

        idle.sort_unstable();
        for of_equal_cost in idle.chunk_by(|(a, ..), (b, ..)| a == b) {
            let (eviction_cost, ..) = of_equal_cost[0];
            for (.., name) in of_equal_cost.iter().skip(eviction_cost.slots_to_keep()) {
                self.slots.remove(name);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    type TestSlot = (SlotId, EvictionCost);

    impl Evictable for TestSlot {
        fn eviction_cost(&self) -> EvictionCost {
            self.1
        }
    }

    fn insert(cache: &mut SlotCache<TestSlot>, kind: Kind, name: &str) -> Arc<TestSlot> {
        cache.insert(kind, name, |id, _| (id, EvictionCost::SavedRead))
    }

    /// Inserts `count` idle slots named after their cost: `SavedRead-0`, `SavedRead-1` and so on.
    fn insert_idle(cache: &mut SlotCache<TestSlot>, eviction_cost: EvictionCost, count: usize) {
        for number in 0..count {
            cache.insert(Kind::Lock, &format!("{eviction_cost:?}-{number}"), |id, _| {
                (id, eviction_cost)
            });
        }
    }

    #[test]
    fn kinds_share_a_slot_only_if_they_share_a_key() {
        let mut cache = SlotCache::new();
        let lock = insert(&mut cache, Kind::Lock, "job");

        assert_eq!(cache.get(Kind::Once, "job"), Some(lock));
        assert_eq!(cache.get(Kind::Ticket, "job"), None);
    }

    #[test]
    fn only_idle_slots_are_evicted() {
        let mut cache = SlotCache::new();
        let held = insert(&mut cache, Kind::Lock, "held");
        insert_idle(&mut cache, EvictionCost::SavedRead, 1000);

        assert_eq!(cache.get(Kind::Lock, "SavedRead-0"), None);
        assert_eq!(cache.get(Kind::Lock, "held"), Some(held));
    }

    #[test]
    fn each_worth_has_its_own_bound() {
        let mut cache = SlotCache::new();
        let worths =
            [EvictionCost::ObservedHolder, EvictionCost::SavedRead, EvictionCost::StoredResult];
        for eviction_cost in worths {
            insert_idle(&mut cache, eviction_cost, 5000);
        }

        for eviction_cost in worths {
            let kept =
                cache.all().iter().filter(|slot| slot.eviction_cost() == eviction_cost).count();
            let least = eviction_cost.slots_to_keep();
            assert!(
                (least..=least + EVICTION_INTERVAL).contains(&kept),
                "{eviction_cost:?}: {kept}"
            );
        }
    }

    #[test]
    fn slot_that_is_used_again_outlasts_newer_ones() {
        let mut cache = SlotCache::new();
        insert(&mut cache, Kind::Lock, "popular");
        for number in 0..1000 {
            insert(&mut cache, Kind::Lock, &number.to_string());
            assert!(cache.get(Kind::Lock, "popular").is_some());
        }

        assert_eq!(cache.get(Kind::Lock, "0"), None);
    }

    #[test]
    fn removal_spares_another_slot_of_the_same_name() {
        let mut cache = SlotCache::new();
        let lock = insert(&mut cache, Kind::Lock, "job");
        let ticket = insert(&mut cache, Kind::Ticket, "job");

        cache.remove("job", &lock);

        assert_eq!(cache.all(), [ticket]);
    }
}
