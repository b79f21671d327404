//! Logs a run's events as a digest and, on request, as a timeline.
//!
//! The digest covers each event's time, process and kind, but not its text. Equal digests show that
//! a run is reproducible, or that a code change preserved behaviour. Event texts are built only for
//! a timeline, so other runs don't pay for them.

use std::hash::{DefaultHasher, Hash, Hasher};

use crate::clock::Time;

/// The kind of a timeline entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Kind {
    /// A process starts.
    Alive,
    /// A process ends.
    Dead,
    /// A process is paused or frozen.
    Paused,
    /// A process resumes.
    Resumed,
    /// A user starts acquiring a lock.
    Waiting,
    /// A user holds a lock.
    Holding,
    /// A user neither holds a lock nor waits for one.
    Idle,
    /// A process sends a request.
    Sent,
    /// The store applies a request.
    Applied,
    /// The store rejects a request.
    Refused,
    /// A request or its response is lost.
    Lost,
    /// A response arrives.
    Answered,
    /// A fault occurs.
    Fault,
    /// A guarantee is broken.
    Violation,
}

/// One event in a timeline.
#[derive(Clone, Debug)]
pub(crate) struct Entry {
    pub(crate) at: Time,
    pub(crate) process: Option<usize>,
    pub(crate) kind: Kind,
    pub(crate) text: String,
}

/// The timeline of one run, which can be printed ([`Display`](std::fmt::Display)) or
/// [drawn](crate::draw).
#[derive(Clone, Debug, Default)]
pub struct Timeline {
    pub(crate) entries: Vec<Entry>,
}

impl std::fmt::Display for Timeline {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        for entry in &self.entries {
            let who = entry.process.map_or("  ".to_owned(), |process| format!("p{process}"));
            let (at, kind) = (entry.at.as_secs_f64(), format!("{:?}", entry.kind));
            writeln!(f, "{at:>11.6} {who} {kind:<9} {}", entry.text)?;
        }
        Ok(())
    }
}

/// A run's event log.
///
/// The digest ignores the order of simultaneous events, because an unseeded tokio wakes a channel's
/// tasks in arbitrary order. That happens when the library shuts down, for example.
#[derive(Debug)]
pub(crate) struct Trace {
    digest: DefaultHasher,
    instant: (Time, u64),
    timeline: Option<Timeline>,
}

impl Trace {
    pub(crate) fn new(keep: bool) -> Self {
        Self {
            digest: DefaultHasher::new(),
            instant: (Time::ZERO, 0),
            timeline: keep.then(Timeline::default),
        }
    }

    pub(crate) fn note(
        &mut self,
        at: Time,
        process: Option<usize>,
        kind: Kind,
        text: impl FnOnce() -> String,
    ) {
        if self.instant.0 != at {
            self.instant.hash(&mut self.digest);
            self.instant = (at, 0);
        }
        let mut entry = DefaultHasher::new();
        (process, kind).hash(&mut entry);
        self.instant.1 = self.instant.1.wrapping_add(entry.finish());
        if let Some(timeline) = &mut self.timeline {
            timeline.entries.push(Entry { at, process, kind, text: text() });
        }
    }

    pub(crate) fn end(&mut self) -> (u64, Option<Timeline>) {
        self.instant.hash(&mut self.digest);
        (self.digest.finish(), self.timeline.take())
    }
}
