//! How a contender at the store waits beside other processes of its machine. This affects only order and delay.

use std::time::Duration;

use futures::future::OptionFuture;

use crate::acquire::{Contender, ObservedRecord};
use crate::lease::host::Bell;
use crate::runtime::clock::BootTime;
use crate::types::error::Result;
use crate::types::holder::HolderId;

/// How long a free lock is left to an earlier process of this machine, and the same in round trips: the longer
/// time counts.
const PRECEDENCE: (Duration, u32) = (Duration::from_secs(1), 4);
/// A live queue has the name of one of this many last holders.
const RECENT: usize = 3;
/// The largest number of early polls of one contender. A busy lock must not multiply its reads.
const MAX_WAKEUPS: u32 = 4;

impl Contender {
    /// Reports the holders in `seen` to the caller, which joins their queue on this machine.
    pub(super) fn report_holders(&self, seen: &ObservedRecord) {
        if let Some(host) = &self.target.host {
            host.holders.send_replace(holders(seen).collect());
        }
    }

    /// Whether an earlier process of this machine holds the lock or contends for it.
    pub(super) fn is_behind_neighbour(&self, seen: &ObservedRecord) -> bool {
        let host = self.target.host.as_ref().filter(|_| !self.target.want.queue);
        let queues = host.and_then(|host| *host.ahead.borrow());
        queues.is_some_and(|queues| holders(seen).take(RECENT).any(|id| queues.folder(id).exists()))
    }

    /// Leaves the free lock to that process for a while, and returns what is known then.
    pub(super) async fn give_precedence(&mut self, seen: ObservedRecord) -> Result<ObservedRecord> {
        self.report_holders(&seen);
        self.sleep_until_woken(self.call.wait.cut(self.end_of_precedence()), true).await?;
        self.poll(seen).await
    }

    /// The earliest next poll of a contender behind a neighbour.
    pub(super) fn end_of_precedence(&self) -> BootTime {
        let time = PRECEDENCE.0.max(self.store().round_trip().saturating_mul(PRECEDENCE.1));
        self.clock().now().boot.plus(time)
    }

    /// Listens for the write that lets this contender in.
    pub(super) fn listen(&mut self) {
        let ticket = self.queued.then_some(self.id);
        if !self.client().handoffs.between_processes || self.wakeups >= MAX_WAKEUPS {
            self.bell = None;
        } else if self.bell.as_ref().is_none_or(|bell| bell.ticket != ticket) {
            self.bell = Bell::listen(self.client(), &self.call.key, ticket);
        }
    }

    /// Sleeps until `time`, and returns whether it was woken before: by its turn if it `is_behind` a neighbour,
    /// or else by the bell.
    pub(super) async fn sleep_until_woken(
        &mut self,
        time: BootTime,
        is_behind: bool,
    ) -> Result<bool> {
        if is_behind {
            self.bell = None;
        } else {
            self.listen();
        }
        let mut ahead =
            self.target.host.as_ref().filter(|_| is_behind).map(|host| host.ahead.clone());
        let turn =
            ahead.as_mut().map(|ahead| async { ahead.wait_for(Option::is_none).await.is_ok() });
        tokio::select! {
            biased;
            slept = self.call.sleep_until(time) => return slept.map(|()| false),
            Some(true) = OptionFuture::from(turn) => {}
            Some(()) = OptionFuture::from(self.bell.as_ref().map(Bell::rung)) => self.wakeups += 1,
        }
        // The next write may come during the poll.
        let _rung = self.bell.take();
        self.listen();
        Ok(true)
    }
}

/// The holders on record, and those before them, the last one first.
fn holders(seen: &ObservedRecord) -> impl Iterator<Item = HolderId> {
    seen.found.iter().flat_map(|record| {
        let past = record.history.iter().rev().map(|tenure| tenure.id);
        record.holders.iter().map(|lease| lease.id).chain(past)
    })
}
