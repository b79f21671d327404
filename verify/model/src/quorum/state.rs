//! State of the world, and the changes of one member.

use super::decisions;

pub(crate) type Token = u8;

/// State of the world.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct State {
    /// Sorted.
    pub(crate) members: Vec<Member>,
    pub(crate) contenders: Vec<Contender>,
    pub(crate) outages: u8,
    pub(crate) past: PastEvents,
}

/// A store, with the votes of all contenders.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct Member {
    pub(crate) rec: Option<Rec>,
    pub(crate) up: bool,
    /// By contender.
    pub(crate) votes: Vec<MemberVote>,
    /// Writes that replace the current version, sorted.
    pub(crate) in_flight: Vec<PendingWrite>,
}

/// A member's record.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct Rec {
    pub(crate) token: Token,
    pub(crate) entry: Option<Entry>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct Entry {
    pub(crate) of: u8,
    /// Whether its contender no longer counts it.
    pub(crate) orphaned: bool,
    pub(crate) token: Token,
}

impl Entry {
    /// The owner and token of an orphaned entry do not matter.
    pub(crate) const ORPHANED: Self = Self { of: 0, orphaned: true, token: 0 };
}

/// A vote or a join on its way. An orphaned one has no owner.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct PendingWrite {
    pub(crate) by: u8,
    pub(crate) orphaned: bool,
    pub(crate) token: Token,
    pub(crate) joins: bool,
}

/// State of a member for one contender.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) enum MemberVote {
    /// Unused: the contender does not need it, or it was taken, did not answer, or was lost.
    Unused,
    /// The contender is about to read it.
    Unread,
    /// It was free, and had issued this token.
    Free(Token),
    /// It was taken, and had issued this token.
    Taken(Token),
    /// A vote or a join is on its way.
    Sent { joins: bool },
    /// It has the contender's entry, whose lease has not ended.
    Landed { joined: bool },
    /// It still has the entry, but its lease has ended. A late renewal can land.
    Overdue,
}

impl MemberVote {
    pub(crate) fn is_free(self) -> bool {
        matches!(self, Self::Free(_))
    }

    pub(crate) fn is_sent(self) -> bool {
        matches!(self, Self::Sent { .. })
    }

    pub(crate) fn has_landed(self) -> bool {
        matches!(self, Self::Landed { .. })
    }

    pub(crate) fn floor(self) -> Option<Token> {
        match self {
            Self::Free(floor) | Self::Taken(floor) => Some(floor),
            _ => None,
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct Contender {
    pub(crate) phase: Phase,
    /// Remaining rounds, and remaining attempts to join members.
    pub(crate) rounds: u8,
    pub(crate) joins: u8,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) enum Phase {
    /// Has no round.
    Idle,
    Reading,
    /// Votes with this token.
    Proposed(Token),
    /// Holds the lock with this token.
    Won(Token),
}

impl Phase {
    pub(crate) fn token(self) -> Option<Token> {
        match self {
            Self::Proposed(token) | Self::Won(token) => Some(token),
            Self::Idle | Self::Reading => None,
        }
    }
}

/// Past events that properties need.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct PastEvents {
    /// The token of the last acquisition.
    pub(crate) acquired: Token,
    pub(crate) violation: Option<Violation>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Violation {
    TokenDidNotRise,
    CounterDecreased,
    OtherToken,
}

impl Member {
    /// Sends a write that replaces the current version.
    pub(crate) fn send(&mut self, contender: usize, token: Token, joins: bool) {
        let by = decisions::small(contender);
        self.votes[contender] = MemberVote::Sent { joins };
        self.in_flight.push(PendingWrite { by, orphaned: false, token, joins });
        self.in_flight.sort_unstable();
    }

    /// Stores a new version. Earlier writes can no longer land, and their senders learn that.
    pub(crate) fn write(&mut self, rec: Rec) {
        self.rec = Some(rec);
        for pending in std::mem::take(&mut self.in_flight) {
            if pending.orphaned {
                continue;
            }
            // A contender votes again. A join need not be repeated.
            let again = if pending.joins { MemberVote::Unused } else { MemberVote::Free(0) };
            self.votes[usize::from(pending.by)] = again;
        }
    }

    /// Orphans the contender's entry and writes at this member.
    pub(crate) fn orphan(&mut self, contender: usize) {
        let contender = decisions::small(contender);
        let entry = self.rec.as_mut().and_then(|rec| rec.entry.as_mut());
        if let Some(entry) = entry.filter(|entry| entry.of == contender) {
            *entry = Entry::ORPHANED;
        }
        for pending in self.in_flight.iter_mut().filter(|pending| pending.by == contender) {
            *pending = PendingWrite { by: 0, orphaned: true, ..*pending };
        }
        self.in_flight.sort_unstable();
        self.in_flight.dedup();
    }

    /// Whether an orphaned write may still land.
    pub(crate) fn has_orphaned_write(&self) -> bool {
        self.in_flight.iter().any(|pending| pending.orphaned)
    }
}
