//! A call that asks the user whether the holders are dead, and force-releases those that are.
//!
//! **Invariant.** An answer ends only the entry that it is about, and only if nothing has renewed that since.

use std::convert::Infallible;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;

use crate::driver::{AcquireOutcome, LockTarget};
use crate::inspect::HolderInfo;
use crate::lease::options::LeaseConfig;
use crate::machine::{Snapshot, Update, Wait};
use crate::protocol::expiry::session;
use crate::protocol::lock::{break_lease, may_be_declared_dead};
use crate::record::PendingBreak;
use crate::runtime::clock::timeout;
use crate::types::error::Result;
use crate::types::holder::Owner;

/// The pauses between questions double within these bounds. GitHub allows workflows 1,000 requests an hour.
const PAUSE: (Duration, Duration) = (Duration::from_millis(250), Duration::from_secs(30));
const ANSWER_TIMEOUT: Duration = Duration::from_secs(30);

/// The callback of `dead_if`.
#[derive(Clone)]
pub(crate) struct DeadIf(pub Arc<dyn Fn(HolderInfo) -> BoxFuture<'static, bool> + Send + Sync>);

impl DeadIf {
    /// Asks while the call waits. A call that does not wait is repeated after one round of questions.
    pub(super) async fn beside(
        &self,
        target: &LockTarget,
        terms: Arc<LeaseConfig>,
        wait: Wait,
    ) -> Result<AcquireOutcome> {
        let (mut call, waiter) = (target.new_call(Arc::clone(&terms), wait)?, &terms.owner);
        let outcome = tokio::select! {
            biased;
            outcome = call.reply() => outcome?,
            never = self.keep_asking(target, waiter, wait), if wait != Wait::Try => match never {},
        };
        let (AcquireOutcome::Busy(..), Wait::Try) = (&outcome, wait) else { return Ok(outcome) };
        self.ask(target, waiter).await?;
        target.new_call(terms, wait)?.reply().await
    }

    async fn keep_asking(&self, target: &LockTarget, waiter: &Owner, wait: Wait) -> Infallible {
        let clock = &target.client.store.clock;
        let now = clock.now().boot;
        // A short wait has its first question halfway.
        let mut pause = wait.clamp_to_deadline(now.plus(PAUSE.0 * 2)).since(now) / 2;
        loop {
            clock.sleep_until(clock.now().boot.plus(pause)).await;
            pause = (pause * 2).clamp(PAUSE.0, PAUSE.1);
            if let Err(error) = self.ask(target, waiter).await {
                tracing::warn!(lock = target.name, %error, "cannot end the lease of a dead holder");
            }
        }
    }

    /// Asks about the holders that the call has seen last, so a question costs no request.
    async fn ask(&self, target: &LockTarget, waiter: &Owner) -> Result<()> {
        let (known, clock) = (target.record()?.snapshot(), &*target.client.store.clock);
        let Some(record) = known.record() else { return Ok(()) };
        for (lease, holder) in record.holders.iter().zip(known.info(&target.name).holders) {
            if !may_be_declared_dead(record, lease) {
                tracing::info!(lock = target.name, "no question is asked: this lease only expires");
            } else if timeout(clock, ANSWER_TIMEOUT, self.0(holder.clone())).await == Ok(true) {
                tracing::warn!(lock = target.name, holder = %holder.owner, "the holder is dead");
                force_release(target, holder, waiter).await?;
            }
        }
        Ok(())
    }
}

async fn force_release(target: &LockTarget, dead: HolderInfo, waiter: &Owner) -> Result<()> {
    let (by, reason) = (Some(waiter.to_string()), Some("found dead".to_owned()));
    let marks = [PendingBreak { id: dead.id, by, reason }];
    // Hazard H48: after a wrong answer, a holder under a session learns of its loss only there.
    if let Some(session) = dead.session {
        let marks = marks.clone();
        let tell = move |known: &Snapshot, _| {
            let open = known.record().filter(|record| !record.holders.is_empty());
            Ok(open.and_then(|record| session::add_breaks(record, &marks)))
        };
        target.client.session_record(session)?.update(Update::DEFAULT, tell).await?;
    }
    let released = target.rewrite(Update::DEFAULT, move |found, now| {
        // Hazard H54: a hand-off to another process, a `resume` and a minimum hold all begin with a renewal.
        let renewals = found.and_then(|found| Some(found.entry(dead.id)?.renewals));
        let unchanged = found.filter(|_| renewals == Some(dead.renewals));
        Ok(unchanged.map(|found| break_lease(found, &marks, |_| true, now)))
    });
    released.await.map(drop)
}

impl fmt::Debug for DeadIf {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("DeadIf")
    }
}
