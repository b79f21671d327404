//! [`ItemRun`]: the lease under which the work of an item runs, and the ways to end it.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use leaselock::inspect::PastHolder;
use leaselock::once::{Outcome, Run};
use leaselock::{Error, ErrorKind, LockGuard, ReleaseOutcome, Result, Store};

use crate::recipes::output::Output;

/// One attempt at an item. End it with [`finish`](Self::finish) or [`fail`](Self::fail). If you drop
/// it, the attempt counts as interrupted.
#[derive(Debug)]
#[must_use = "the attempt counts as interrupted if it is dropped"]
pub enum ItemRun {
    /// The item has a key of its own.
    Key(Run),
    /// It runs under the lease of its [group](super::Each::groups).
    Group(GroupRun),
}

/// The first attempt at an item of a group. Ending it sends no request, but only tells the batch.
#[derive(Debug)]
pub struct GroupRun {
    guard: Arc<LockGuard>,
    ending: SharedEnding,
}

/// How an attempt in a group has ended.
#[derive(Clone, Debug)]
pub(super) enum Ending {
    Succeeded,
    /// The work has not begun.
    Unused,
    Failed(String),
    Interrupted(String),
}

/// Carries the [`Ending`] from a [`GroupRun`] to its batch.
#[derive(Clone, Debug, Default)]
pub(super) struct SharedEnding(Arc<Mutex<Notes>>);

#[derive(Debug, Default)]
struct Notes {
    ending: Option<Ending>,
    output: Option<String>,
}

impl ItemRun {
    /// The guard of the lease. In a group it has the group's name and token, and its payload is
    /// the group's progress, so do not set one.
    pub fn guard(&self) -> &LockGuard {
        match self {
            Self::Key(run) => run.guard(),
            Self::Group(run) => &run.guard,
        }
    }

    /// The number of this attempt, from 1.
    pub fn attempt(&self) -> u32 {
        match self {
            Self::Key(run) => run.attempt(),
            Self::Group(_) => 1,
        }
    }

    /// How the attempt before this one has ended. In a group, that is only known if its last holder
    /// has not come to an orderly end, and may have begun this item.
    pub fn previous(&self) -> Option<PastHolder> {
        let previous = self.guard().previous();
        match self {
            Self::Key(_) => previous,
            Self::Group(_) => previous.filter(|hold| hold.ended.may_be_half_done()),
        }
    }

    /// Lets [`abandon`](Self::abandon) say that the work has failed: see [`LockGuard::mark_failed`].
    pub fn mark_failed(&self, reason: impl Into<String>) {
        match self {
            Self::Key(run) => run.guard().mark_failed(reason),
            Self::Group(run) => run.ending.set(Ending::Failed(reason.into())),
        }
    }

    /// Lets [`abandon`](Self::abandon) say that the work was stopped: see
    /// [`LockGuard::mark_interrupted`].
    pub fn mark_interrupted(&self, reason: impl Into<String>) {
        match self {
            Self::Key(run) => run.guard().mark_interrupted(reason),
            Self::Group(run) => run.ending.set(Ending::Interrupted(reason.into())),
        }
    }

    /// Records the success, without a result.
    ///
    /// # Errors
    /// As [`Run::finish`] or [`GroupRun::finish`].
    ///
    /// # Cancel safety
    /// Dropping the future does not stop the write.
    pub async fn finish(self) -> Result<()> {
        match self {
            Self::Key(run) => run.finish(&()).await,
            Self::Group(run) => run.finish(),
        }
    }

    /// Ends the attempt as failed: see [`Run::fail`].
    ///
    /// # Errors
    /// As [`abandon`](Self::abandon).
    ///
    /// # Cancel safety
    /// Dropping the future does not stop the release.
    pub async fn fail(self, reason: impl Into<String>) -> Result<ReleaseOutcome> {
        self.mark_failed(reason);
        self.abandon().await
    }

    /// Ends the attempt without a success, and as it was marked: see [`Run::abandon`]. In a group, one
    /// without a mark counts as interrupted. Under a key it counts as no attempt, so the worker gives the item up.
    ///
    /// # Errors
    /// As [`LockGuard::release`].
    ///
    /// # Cancel safety
    /// Dropping the future does not stop the release.
    pub async fn abandon(self) -> Result<ReleaseOutcome> {
        match self {
            Self::Key(run) => run.abandon().await,
            Self::Group(run) => run.guard.check().map(|()| ReleaseOutcome::Released),
        }
    }

    /// As [`abandon`](Self::abandon), and then [keeps](Output::keep) `text` for this attempt in `store`, which
    /// is that of the run. If the text cannot be stored, that is only logged.
    ///
    /// # Errors
    /// As [`LockGuard::release`].
    ///
    /// # Cancel safety
    /// Dropping the future does not stop the release, but may lose the text.
    pub async fn abandon_with_output(self, store: &Store, text: &str) -> Result<ReleaseOutcome> {
        if let Self::Group(run) = &self {
            run.keep_output(text);
            return self.abandon().await;
        }
        let output = Output::new(store.clone(), self.guard().name().to_owned());
        let token = self.guard().token();
        let released = self.abandon().await;
        output.keep_or_warn(token, text).await;
        released
    }

    /// Gives back an item whose work has not begun, which counts as no attempt: see
    /// [`Run::release_unused`].
    ///
    /// # Errors
    /// As [`LockGuard::release`].
    ///
    /// # Cancel safety
    /// The release begins with this call, and dropping the future does not stop it.
    pub fn release_unused(self) -> impl Future<Output = Result<ReleaseOutcome>> + Send + use<> {
        let release = match self {
            Self::Key(run) => Some(run.release_unused()),
            Self::Group(run) => {
                run.ending.set(Ending::Unused);
                None
            }
        };
        async move {
            match release {
                Some(release) => release.await,
                None => Ok(ReleaseOutcome::Released),
            }
        }
    }

    /// Runs `work` under the lease and ends the attempt, as [`Run::with`] does.
    pub(super) async fn with<E>(
        self,
        work: impl AsyncFnOnce(&LockGuard) -> Result<(), E>,
    ) -> Result<Outcome<(), E>> {
        let run = match self {
            Self::Key(run) => return run.with(work).await,
            Self::Group(run) => run,
        };
        match run.guard.run(work(&run.guard)).await? {
            Ok(()) => run.finish().map(Outcome::Ran),
            Err(error) => {
                run.ending.set(Ending::Failed(std::any::type_name::<E>().to_owned()));
                Ok(Outcome::Failed(error))
            }
        }
    }
}

impl GroupRun {
    /// The run, and where its batch will find out how it has ended.
    pub(super) fn new(guard: Arc<LockGuard>) -> (Self, SharedEnding) {
        let ending = SharedEnding::default();
        (Self { guard, ending: ending.clone() }, ending)
    }

    /// Notes the success, which the batch saves with the progress of the group.
    ///
    /// # Errors
    /// [`Lost`](crate::ErrorKind::Lost): the lease of the group has ended, so the item may run again.
    pub fn finish(self) -> Result<()> {
        self.ending.set(Ending::Succeeded);
        self.guard.check()
    }

    /// Lets the batch [keep](Output::keep) `text` if this attempt goes wrong. You cannot do that yourself,
    /// because the failure gets its token only later, when the batch writes it to the key of the item.
    pub fn keep_output(&self, text: impl Into<String>) {
        self.ending.lock().output = Some(text.into());
    }
}

impl SharedEnding {
    /// How the run has ended. `None` while it exists.
    pub(super) fn get(&self) -> Option<Ending> {
        if Arc::strong_count(&self.0) > 1 {
            return None;
        }
        let unmarked = || Ending::Interrupted("the work did not finish".to_owned());
        Some(self.lock().ending.clone().unwrap_or_else(unmarked))
    }

    pub(super) fn take_output(&self) -> Option<String> {
        self.lock().output.take()
    }

    fn set(&self, ending: Ending) {
        self.lock().ending = Some(ending);
    }

    fn lock(&self) -> MutexGuard<'_, Notes> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The error for a worker that has found `name` held by the run within which it was called.
pub(super) fn deadlock(name: &str) -> Error {
    let message = format!(
        "{name:?} is held by the work that this batch runs under, so it would wait for itself"
    );
    Error::new(ErrorKind::Deadlock, message).with_hint("give the inner batch another prefix")
}
