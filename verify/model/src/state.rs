//! States of the world. They are small and contain no absolute times.

/// Ticks since an event, up to saturation.
pub(crate) type Age = u8;
/// Number of an acquisition. The high bits are its process.
pub(crate) type Id = u8;
/// Number of a write. The high bits are its process.
pub(crate) type Nonce = u8;
/// A fencing token.
pub(crate) type Token = u8;

/// Marks the writes of an operator.
pub(crate) const OPERATOR: Nonce = 0xF0;

/// The lease in a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub(crate) struct Entry {
    pub(crate) id: Id,
    pub(crate) token: Token,
    pub(crate) renewals: u8,
}

/// A record, without the fields that change no decision.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub(crate) struct Rec {
    pub(crate) token: Token,
    pub(crate) nonce: Nonce,
    /// Number of the write. It equals the nonce, unless the sabotage reuses nonces. Only the store
    /// uses it.
    pub(crate) serial: Nonce,
    pub(crate) entry: Option<Entry>,
    /// The run whose result is on record.
    pub(crate) done: Option<Id>,
}

/// Version of the object.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub(crate) enum Version {
    /// Each write has its own version.
    Of(Nonce),
    /// Equal contents have equal versions. Only a sabotage uses this.
    Like(Token, Option<Entry>),
}

/// The object on the store.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Object {
    pub(crate) rec: Rec,
    /// Time since the last write. It counts only with the store-clock rule.
    pub(crate) age: Age,
}

/// A request on its way to the store.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub(crate) struct Request {
    pub(crate) process: usize,
    pub(crate) put: Put,
}

/// A conditional write.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub(crate) struct Put {
    /// The version that must be there. `None` requires that there is no object.
    pub(crate) expected: Option<Version>,
    pub(crate) rec: Rec,
    /// Deletes the object instead. Only a sabotage uses this.
    pub(crate) delete: bool,
}

/// A write as its sender sees it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Write {
    pub(crate) put: Put,
    /// Time since its decision.
    pub(crate) age: Age,
    pub(crate) stage: Stage,
    /// Number of times it was sent.
    pub(crate) sent: u8,
    /// Whether it has landed. Only properties may read this, because the sender does not know it.
    pub(crate) landed: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Stage {
    /// The sender waits for the answer.
    Waiting,
    Acknowledged,
    /// The answer says nothing about the result: a refusal, a failure, 409.
    Unclear,
    /// The write certainly has no effect.
    NotApplied,
    /// The sender reads the write back.
    ReadingBack,
}

/// One process.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Process {
    pub(crate) role: Role,
    /// Remaining acquisitions.
    pub(crate) acquisitions: u8,
    /// Remaining writes.
    pub(crate) writes: u8,
    /// Ids used so far.
    pub(crate) begun: u8,
    /// Writes made so far.
    pub(crate) written: u8,
    pub(crate) cache: RecordCache,
}

/// The record cache of a process.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct RecordCache {
    pub(crate) highest: Token,
    pub(crate) seen: Option<SeenEntry>,
    /// The last free record that the process wrote.
    pub(crate) freed: Option<Rec>,
}

/// An entry, and the time since the process first saw it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct SeenEntry {
    pub(crate) entry: Entry,
    pub(crate) age: Age,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Role {
    Idle,
    Contending(Contending),
    Holding(Holding),
    /// The process undoes an abandoned acquisition.
    Undoing(Undoing),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Contending {
    pub(crate) id: Id,
    /// Time since the decision on the first write with this id.
    pub(crate) first_write: Option<Age>,
    /// The condition of a write with this id whose outcome is unknown.
    pub(crate) doubt: Option<Option<Version>>,
    /// The same, before the current write.
    pub(crate) earlier_doubt: Option<Option<Version>>,
    pub(crate) activity: ContenderActivity,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum ContenderActivity {
    /// A read is on its way to the store.
    ReadSent {
        since: Age,
    },
    /// The store's answer is on its way back.
    ReadAnswered {
        found: Option<Rec>,
        stamp: Age,
        since: Age,
    },
    /// The contender has read the record.
    Deciding(ObservedRecord),
    Writing(Write),
}

/// The record as a contender has read it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct ObservedRecord {
    pub(crate) found: Option<Rec>,
    /// Age of the object at the read, by the store's clock.
    pub(crate) stamp: Age,
    /// Time since the read.
    pub(crate) age: Age,
    /// Whether `stamp` is known. A cached record has no time stamp.
    pub(crate) stamped: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Holding {
    pub(crate) id: Id,
    pub(crate) token: Token,
    pub(crate) renewals: u8,
    pub(crate) unresolved: bool,
    /// The record as the holder knows it.
    pub(crate) rec: Rec,
    /// Time since the decision on the write that acquired or last renewed the lease.
    pub(crate) age: Age,
    /// The largest token that an acknowledged write has reserved for hand-offs.
    pub(crate) reserved: Token,
    /// Number of hand-offs so far. `token` belongs to the current task.
    pub(crate) handoffs: u8,
    /// Whether the guard was not reported lost yet.
    pub(crate) live: bool,
    pub(crate) activity: HolderActivity,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum HolderActivity {
    Idle,
    Renewing(Write),
    Releasing(Write),
    /// The run records its result.
    Finishing(Write),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Undoing {
    pub(crate) id: Id,
    pub(crate) expected: Option<Version>,
    pub(crate) write: Option<Write>,
}

/// The whole state.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct State {
    pub(crate) object: Option<Object>,
    /// Requests on their way to the store, sorted, because their order does not matter.
    pub(crate) network: Vec<Request>,
    pub(crate) processes: Vec<Process>,
    /// The lease that a process has left to others of its machine.
    pub(crate) left: Option<Holding>,
    pub(crate) crashes: u8,
    pub(crate) breaks: u8,
    pub(crate) deletions: u8,
    pub(crate) duplicates: u8,
    pub(crate) past: PastEvents,
}

/// Past events that properties need.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct PastEvents {
    /// The holder whose lease a watchdog is about to free.
    pub(crate) witnessed: Option<Id>,
    /// The largest token ever written.
    pub(crate) highest: Token,
    /// The token of the last new holder.
    pub(crate) entered: Token,
    /// Acquisitions whose entry was on record and has left it.
    pub(crate) left: Ids,
    /// Abandoned acquisitions that were undone.
    pub(crate) undone: Ids,
    /// Acquisitions whose guard was reported lost.
    pub(crate) lost: Ids,
    /// Holders without a promise of exclusion, because a person broke their lease or deleted the
    /// record.
    pub(crate) overridden: Ids,
    /// Acquisitions that contenders know to have crashed while they held the lock.
    pub(crate) crashed: Ids,
    /// Runs whose result has been on record.
    pub(crate) recorded: Ids,
    /// Runs that were told that their result is not on record.
    pub(crate) refused: Ids,
    pub(crate) violation: Option<Violation>,
}

/// A broken promise.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Violation {
    /// A later acquisition has no larger token.
    TokenDidNotRise,
    /// A released or lost holder is on record again.
    LeftAndReturned,
    /// An abandoned acquisition gets the lock.
    AbandonedEntered,
    /// A process takes its own write for a rival's.
    TookOwnWriteForRival,
    /// A process finds its own entry without having written.
    UnexplainedEntry,
    /// A result left the record too early.
    ResultRemovedEarly,
    /// A run recorded a result without holding the record.
    ResultOfAnother,
    /// A run was told that its result is on record, but it is not.
    ResultMissing,
    /// A process received a result that is not on record.
    WrongResultReported,
}

/// A set of acquisitions.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct Ids(u64);

impl Ids {
    fn bit(id: Id) -> u64 {
        // Four processes with sixteen acquisitions each.
        1 << ((id >> 4) * 16 + (id & 0xF))
    }

    /// Adds an acquisition.
    pub(crate) fn insert(&mut self, id: Id) {
        self.0 |= Self::bit(id);
    }

    /// Whether the acquisition is in the set.
    pub(crate) fn has(self, id: Id) -> bool {
        self.0 & Self::bit(id) != 0
    }

    /// Whether the sets have a common element.
    pub(crate) fn intersects(self, other: Self) -> bool {
        self.0 & other.0 != 0
    }

    /// Number of acquisitions.
    pub(crate) fn len(self) -> u32 {
        self.0.count_ones()
    }
}

impl Write {
    /// A write that was just decided and sent.
    pub(crate) fn new(put: Put) -> Self {
        Self { put, age: 0, stage: Stage::Waiting, sent: 1, landed: false }
    }
}

impl Process {
    /// The write whose answer the process waits for.
    pub(crate) fn write(&mut self) -> Option<&mut Write> {
        match &mut self.role {
            Role::Contending(Contending {
                activity: ContenderActivity::Writing(write), ..
            })
            | Role::Holding(Holding {
                activity:
                    HolderActivity::Renewing(write)
                    | HolderActivity::Releasing(write)
                    | HolderActivity::Finishing(write),
                ..
            })
            | Role::Undoing(Undoing { write: Some(write), .. }) => Some(write),
            _ => None,
        }
    }

    /// The same, for reading.
    pub(crate) fn waiting_for(&self) -> Option<&Write> {
        match &self.role {
            Role::Contending(Contending {
                activity: ContenderActivity::Writing(write), ..
            })
            | Role::Holding(Holding {
                activity:
                    HolderActivity::Renewing(write)
                    | HolderActivity::Releasing(write)
                    | HolderActivity::Finishing(write),
                ..
            })
            | Role::Undoing(Undoing { write: Some(write), .. }) => Some(write),
            _ => None,
        }
    }

    /// Whether the process records a result.
    pub(crate) fn is_finishing(&self) -> bool {
        matches!(self.role, Role::Holding(Holding { activity: HolderActivity::Finishing(_), .. }))
    }
}
