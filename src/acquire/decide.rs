//! What a contender knows when it decides on a record.

use crate::acquire::{Contender, ObservedRecord};
use crate::protocol::expiry::{Evidence, Observations, Sessions, StoreTime};
use crate::protocol::lock::{Acquire, AcquireDecision};
use crate::record::{Kind, Record};
use crate::runtime::clock::ClockReading;
use crate::types::error::Result;
use crate::types::token::FencingToken;

impl Contender {
    /// Decides on the record that was seen. Also returns the time of the decision: the record carries it, and
    /// the holder's lease counts from it.
    pub(super) async fn decide(
        &self,
        seen: &ObservedRecord,
        above: FencingToken,
        decide: impl FnOnce(Option<&Record>, &Evidence<'_>, &Acquire) -> AcquireDecision,
    ) -> (AcquireDecision, ClockReading) {
        let store = self.store_time(seen).await;
        let sessions = self.session_statuses().await;
        let observations = self.observations(seen);
        let evidence = self.evidence(&observations, store, &sessions);
        let intent = Acquire {
            kind: self.target.kind,
            want: self.want(),
            id: self.id,
            ttl: self.config.ttl,
            owner: self.config.owner.clone(),
            identity: self.config.identity.clone(),
            payload: self.config.payload.clone(),
            nonce: self.store().nonce(),
            above,
            reserve: self.target.sharing.map_or(0, |plan| plan.reserve),
            renews_in: self.renews_in,
        };
        (decide(seen.found.as_deref(), &evidence, &intent), evidence.now)
    }

    pub(super) fn evidence<'a>(
        &self,
        observations: &'a Observations,
        store: Option<StoreTime>,
        sessions: &'a Sessions,
    ) -> Evidence<'a> {
        let now = self.clock().now();
        Evidence { now, observations, store, sessions }
    }

    /// What this contender knows of the holders in `seen`. Only its identity can show that one is dead (hazard H37).
    pub(super) fn observations(&self, seen: &ObservedRecord) -> Observations {
        let mut known = seen.observations.clone();
        if let Some((record, own)) = seen.found.as_ref().zip(self.config.identity.as_ref()) {
            known.note_crashes(record, |lease| {
                lease.identity.as_ref().is_some_and(|before| own.replaces(before))
            });
        }
        known
    }

    /// The evidence of the store-clock rule, unless that is off.
    pub(super) async fn store_time(&self, seen: &ObservedRecord) -> Option<StoreTime> {
        if !self.config.store_clock {
            return None;
        }
        seen.store_time(self.store(), self.config.request_timeout).await
    }

    /// A token that the new one must exceed.
    pub(super) async fn token_floor(&self, seen: &ObservedRecord) -> Result<FencingToken> {
        // The name of a session is used once, so its tokens need not rise.
        let is_new = seen.found.is_none() && self.target.kind != Kind::Session;
        self.call.token_floor(is_new, seen.now).await
    }
}
