//! Watches the session of another member: notices a missing renewal, and ends the session once it has expired.

use std::sync::Arc;

use crate::driver::client::Client;
use crate::driver::session_handle::SessionCheckup;
use crate::machine::Known;
use crate::protocol::expiry::contender_wait;
use crate::record::Lease;
use crate::runtime::clock::BootTime;
use crate::storage::{RecordStore, USUAL_REQUEST};
use crate::types::error::Result;
use crate::types::holder::HolderId;

/// Judges the sessions of other members, as a contender would.
#[derive(Debug, Default)]
pub(crate) struct SessionWatcher {
    /// The session that was silent at the last check, and its renewals.
    silent: Option<(HolderId, u64)>,
    /// Whether a session was renewed that was silent by the clock. Our clock may be wrong, if the store's time is
    /// unknown.
    distrusts_clock: bool,
}

/// A member whose session is open.
#[derive(Clone, Copy, Debug)]
pub(crate) struct MemberCheck {
    pub(crate) id: HolderId,
    pub(crate) session: HolderId,
    /// When to check it again.
    pub(crate) again: BootTime,
    /// Whether a renewal is missing. The session then expires at `again`, unless its owner renews it.
    pub(crate) is_silent: bool,
}

impl SessionWatcher {
    /// Reads `session`, under which `holder` holds, and ends it if it has expired. `None` after its end.
    ///
    /// # Errors
    /// The store does not answer.
    pub(crate) async fn check(
        &mut self,
        client: &Arc<Client>,
        group: &str,
        session: HolderId,
        holder: &Lease,
    ) -> Result<Option<MemberCheck>> {
        let record = client.session_record(session)?;
        let checkup = SessionCheckup {
            lock: group,
            ttl: holder.ttl,
            store_clock: true,
            limit: USUAL_REQUEST,
        };
        let Some(alive) = checkup.run(&record, true).await? else { return Ok(None) };
        let open = MemberCheck { id: holder.id, session, again: alive.until, is_silent: false };
        Ok(Some(self.judge(&client.store, &record.known(), open)))
    }

    /// Every second renewal is read, right after it should have landed. If the store's time is unknown, this machine's
    /// wall clock takes its place: only the time of reads depends on it.
    fn judge(&mut self, store: &RecordStore, seen: &Known, open: MemberCheck) -> MemberCheck {
        let MemberCheck { session, again: end, .. } = open;
        let (now, margin) = (store.clock.now(), store.time_margin());
        let Some(lease) = seen.holder() else { return open };
        let interval = lease.renews_in().unwrap_or(lease.ttl / 3);
        // The renewal takes a moment, and so do the stamps of a store with whole seconds.
        let late = interval + lease.ttl / 30 + margin / 3;
        let (at, time) =
            seen.store_now.map_or((now.boot, now.wall), |store| (store.at, store.at_least));
        let age = seen.last_modified.map(|written| time.since(written)).unwrap_or_default();
        let due = at.plus(late.saturating_sub(age));

        let is_late = now.boot >= due;
        let was_silent = self.silent.filter(|(silent, _)| *silent == session);
        let false_alarm = was_silent.is_some_and(|(_, renewals)| renewals != lease.renewals);
        self.distrusts_clock = is_late && (self.distrusts_clock || false_alarm);
        let first_seen = seen.observations.since(lease).unwrap_or(now.boot);
        let is_silent =
            is_late && !self.distrusts_clock || now.boot >= first_seen.plus(late + interval / 10);
        self.silent = is_silent.then_some((session, lease.renewals));

        let has_age = seen.last_modified.is_some_and(|written| written <= time);
        let again = match (has_age && !self.distrusts_clock, is_silent) {
            (true, true) => {
                let expiry = at.plus((contender_wait(lease.ttl) + margin).saturating_sub(age));
                // Not at once, if the clocks disagree about the expiry.
                expiry.max(now.boot.plus(interval / 10)).min(end)
            }
            (true, false) => due.plus(interval),
            (false, true) => end,
            // Only the first sight of a renewal counts then.
            (false, false) => now.boot.plus(interval),
        };
        MemberCheck { again, is_silent, ..open }
    }
}
