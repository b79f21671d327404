//! Claims a slot's next item while its last success is being recorded, which saves a round trip.
//!
//! The claim belongs to a library task until the slot asks for it, and a slot asks only once that
//! success is stored. If the slot is dropped, is slow to ask, or the store shuts down, the task
//! releases the claim as unused. So only a crash can charge an item whose work never began.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures::channel::oneshot;
use futures::future::{Either, select};

use crate::each::call::{Call, InFlight, TaskResult};
use crate::each::items::Index;
use crate::each::scheduler::Task;
use crate::once::Run;

/// How long a claim waits for its slot. Meanwhile no other call can run the item.
const LONGEST_WAIT: Duration = Duration::from_secs(1);

/// The wait is also at most `max_hold` divided by this, because it counts towards that limit.
const MAX_HOLD_DIVISOR: u32 = 10;

type Reply = oneshot::Sender<TaskResult>;

/// A slot's right to the claim that goes out with its success. If this is dropped before the
/// success, the next item is only read.
pub(super) struct EarlyClaim {
    ask: oneshot::Sender<Reply>,
}

impl EarlyClaim {
    /// Arranges for the claim to go out with the success of `run`, whose item is at `index`.
    pub(super) fn after(call: &Arc<Call>, index: Index, run: &mut Run) -> Self {
        let (ask, mut asked) = oneshot::channel();
        let call = Arc::clone(call);
        run.with_success(move || {
            let is_wanted = asked.try_recv().is_ok();
            let turn = call.schedule(|it, now| it.on_work_succeeded(index, is_wanted, now.boot));
            let Some(turn) = turn else { return };
            let task = InFlight::new(&call, Task::Try(turn));
            call.settings.store.spawn(offer(Arc::clone(&call), task, asked));
        });
        Self { ask }
    }

    /// Returns the result of the try, or `None` if there was none or its claim has been released.
    /// The success must have been stored.
    pub(super) async fn take(self) -> Option<TaskResult> {
        let (reply_to, reply) = oneshot::channel();
        self.ask.send(reply_to).ok()?;
        reply.await.ok()
    }
}

/// Tries the item, and passes the result to the slot if it asks in time.
async fn offer(call: Arc<Call>, task: InFlight, asked: oneshot::Receiver<Reply>) {
    let result = task.perform().await;

    let max_hold = call.settings.options.max_hold.unwrap_or(Duration::MAX);
    // A shutdown ends this sleep too.
    let too_late = call.settings.store.sleep(LONGEST_WAIT.min(max_hold / MAX_HOLD_DIVISOR));
    if let Either::Right((Ok(reply_to), _)) = select(pin!(too_late), asked).await {
        drop(reply_to.send(result));
    }
}
