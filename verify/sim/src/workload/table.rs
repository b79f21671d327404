//! Users that write to a table through a fence. Some write long after they have lost the lock.

use std::time::Duration;

use leaselock::ErrorKind;
use leaselock::fencing::{Claimed, Objects};

use super::{Held, User};
use crate::plan::Plan;
use crate::rng::Draw;

impl User {
    /// Claims the table, and either adds a row now or saves the claim for later.
    pub(super) async fn write_table(&mut self, held: &Held) {
        let fence = held.guard.fence(&self.objects());
        let token = held.guard.token().get();
        match fence.claim(Plan::TABLE).await {
            Ok(mut claimed) => {
                self.with_world(|world| world.checker.table_claimed(token));
                if self.rng.chance(30) {
                    self.paused_claim = Some(claimed);
                } else {
                    self.add_row(&mut claimed).await;
                }
            }
            Err(error) => {
                self.with_world(|world| world.checker.table_not_claimed(world.now, token, &error));
                self.report_error("the table", error.kind());
            }
        }
    }

    /// Adds a row using the saved claim, if there is one.
    pub(super) async fn resume_claim(&mut self) {
        let Some(mut claimed) = self.paused_claim.take() else { return };
        self.add_row(&mut claimed).await;
    }

    async fn add_row(&mut self, claimed: &mut Claimed) {
        let row = self.with_world(|world| world.checker.new_row());
        let mut content = claimed.bytes().map_or_default(|old| old.to_vec());
        content.extend(format!("[{row}]\n").into_bytes());
        let limit = self.rng.up_to(self.plan.round_trip());
        let clock = self.clock.clone();
        let result = if self.rng.chance(15) {
            tokio::select! {
                biased;
                result = claimed.put(content) => result,
                () = clock.sleep(limit) => return self.with_world(|world| world.count("rows dropped")),
            }
        } else {
            claimed.put(content).await
        };
        match result {
            Ok(()) => {
                let token = claimed.token().get();
                self.with_world(|world| world.checker.row_acknowledged(world.now, token, row));
            }
            Err(error) => {
                let (kind, token) = (error.kind(), claimed.token().get());
                self.with_world(|world| {
                    world.checker.row_not_written(world.now, token, row, &error)
                });
                self.report_error("the table", kind);
                // The claim may still be valid, so sometimes use it again.
                if kind == ErrorKind::Unconfirmed && self.rng.chance(50) {
                    Box::pin(self.add_row(claimed)).await;
                }
            }
        }
    }

    fn objects(&self) -> Objects {
        self.store.objects().timeout(self.ttl().max(Duration::from_secs(4)))
    }
}
