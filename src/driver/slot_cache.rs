//! Finds the state of a record by its name.
//!
//! A *slot* holds the machine of one record. All users of a name must get the same slot, because
//! two machines for one record would race with each other's writes, and could not hand a lease off.
//! A slot that nobody uses is kept for a while, since its snapshot can save the next acquisition a
//! read. But a program may use millions of names once each, so idle slots are evicted in the end.

use std::collections::HashMap;
use std::sync::Arc;

use proto::record::Kind;

/// How many records a namespace remembers, beyond twice those in use, before it evicts the idle
/// ones. The value is a judgment call between memory and the reads that their snapshots save.
const IDLE_RECORDS: usize = 4096;

/// Numbers the slots of a store in the order of their creation. Wherever we visit several slots we
/// do so in this order, since that of a hash map would keep a simulation from repeating.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct SlotId(u64);

/// The slots of one store. Equal names mean the same record only within a namespace.
#[derive(Debug)]
pub(super) struct SlotCache<S> {
    tickets: Namespace<S>,
    /// All other kinds, which share the keys of locks.
    locks: Namespace<S>,
    last_id: SlotId,
}

#[derive(Debug)]
struct Namespace<S> {
    slots: HashMap<Arc<str>, Arc<S>>,
    /// How many slots have survived the last eviction.
    in_use: usize,
}

impl<S> SlotCache<S> {
    pub(super) fn new() -> Self {
        Self { tickets: Namespace::new(), locks: Namespace::new(), last_id: SlotId::default() }
    }

    /// The slot for this name. `None` if the name is new, or if its slot was evicted or removed.
    pub(super) fn get(&mut self, kind: Kind, name: &str) -> Option<Arc<S>> {
        self.namespace(kind).slots.get(name).cloned()
    }

    /// Adds the slot that `create` makes, for a name that has none.
    pub(super) fn insert(
        &mut self,
        kind: Kind,
        name: &str,
        create: impl FnOnce(SlotId, Arc<str>) -> S,
    ) -> Arc<S> {
        self.last_id = SlotId(self.last_id.0 + 1);
        let name = Arc::from(name);
        let slot = Arc::new(create(self.last_id, Arc::clone(&name)));

        let namespace = self.namespace(kind);
        namespace.evict_if_full();
        let replaced = namespace.slots.insert(name, Arc::clone(&slot));
        debug_assert!(replaced.is_none(), "a record has only one slot");
        slot
    }

    /// Removes this very slot. Another one of the same name, in whichever namespace, stays: it may
    /// be in use, and the next user of its name would get a second machine for that record.
    pub(super) fn remove(&mut self, name: &str, slot: &Arc<S>) {
        for namespace in [&mut self.tickets, &mut self.locks] {
            if namespace.slots.get(name).is_some_and(|cached| Arc::ptr_eq(cached, slot)) {
                namespace.slots.remove(name);
            }
        }
    }

    /// All slots, in no particular order.
    pub(super) fn all(&self) -> Vec<Arc<S>> {
        let namespaces = [&self.tickets, &self.locks];
        namespaces.into_iter().flat_map(|namespace| namespace.slots.values()).cloned().collect()
    }

    /// The slots among which `kind` looks for a name. A ticket has keys of its own. All
    /// other kinds use the same key for a name, so they have to share its machine too.
    fn namespace(&mut self, kind: Kind) -> &mut Namespace<S> {
        match kind {
            Kind::Ticket => &mut self.tickets,
            _ => &mut self.locks,
        }
    }
}

impl<S> Namespace<S> {
    fn new() -> Self {
        Self { slots: HashMap::new(), in_use: 0 }
    }

    /// Drops all idle slots once there are too many. That only loses what their machines have
    /// learned, so the next acquisition of such a name begins with a read.
    fn evict_if_full(&mut self) {
        // An eviction visits every slot. With a fixed threshold, a process that holds more locks
        // than that would pay this for each new name.
        if self.slots.len() < self.in_use * 2 + IDLE_RECORDS {
            return;
        }

        // Every acquisition, guard, request and timer entry has a reference to its slot. If ours is
        // the only one, the slot is idle, and nobody can get another without asking us. To evict
        // any other would give its record a second machine.
        self.slots.retain(|_, slot| Arc::strong_count(slot) > 1);
        self.in_use = self.slots.len();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn insert(cache: &mut SlotCache<SlotId>, kind: Kind, name: &str) -> Arc<SlotId> {
        cache.insert(kind, name, |id, _| id)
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
        for number in 0..IDLE_RECORDS {
            insert(&mut cache, Kind::Lock, &number.to_string());
        }

        assert_eq!(cache.get(Kind::Lock, "0"), None);
        assert_eq!(cache.get(Kind::Lock, "held"), Some(held));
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
