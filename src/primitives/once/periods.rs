//! One call of work that runs once in each period: which period it is for, and how the record gets
//! there.
//!
//! A call chooses its period when it begins, and keeps it however long it waits. Before each
//! acquisition it moves the record on to that period, if no run is in the way. The record may
//! move further while the call waits, so what counts is the period beside the call's own entry.
//! [`protocol::period`](crate::protocol::period) has the rules.

use std::convert::Infallible;
use std::ops::Range;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use crate::driver::{LockTarget, initial_token};
use crate::lease::guard::LockGuard;
use crate::lease::options::LockOptions;
use crate::machine::{Snapshot, Update, Wait, wrong_kind};
use crate::primitives::once::attempts::{look, retrying};
use crate::protocol::period::{self, Position};
use crate::record::{Kind, OnceResult, PeriodEntry, Record};
use crate::runtime::clock::{ClockReading, WallTime};
use crate::schedule::{Period, Schedule};
use crate::types::error::{Error, ErrorKind, Result};

/// The target of warnings that nothing else would bring to the user's notice. The command prints
/// them even with `-q`.
const WARNINGS: &str = "leaselock::schedule";

/// A call that comes at most this long before a firing time, and within a tenth of the period, is
/// for the coming period. Its scheduler's clock is probably a little ahead.
const MAX_EARLY_START: Duration = Duration::from_secs(30);

/// The bounds of how far a host's clock may be ahead of the store's and still be believed. Between
/// them it is half a period. The lower one covers the rounding of the store's dates.
const MIN_CLOCK_TOLERANCE: Duration = Duration::from_secs(5);
const MAX_CLOCK_TOLERANCE: Duration = Duration::from_secs(300);

/// No clock that we believe can have put a record further ahead than this.
const MAX_LEAD: Duration = MAX_CLOCK_TOLERANCE.saturating_mul(2);

/// How often a waiting call checks whether a later period has begun. That costs no request.
const OVERTAKING_CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// A call for one period.
pub(super) struct PeriodCall<'a> {
    target: &'a LockTarget,
    options: &'a LockOptions,
    schedule: &'a Schedule,
    period: Period,
    /// The caller's wait, without the time for which it came early.
    pub(super) wait: Wait,
    /// Our clocks when the call began, and the time that we took that moment for.
    began: ClockReading,
    began_at: WallTime,
    /// The record, if we have only just seen it.
    seen: Option<Snapshot>,
}

/// What [`PeriodCall::enter`] has found.
pub(super) enum Entered {
    /// The record has the call's period, without a success.
    Current(Box<Snapshot>),
    /// It still has an earlier period, whose run has to end first.
    Behind,
    /// The call's period has had this success.
    Done(Box<OnceResult>),
}

impl<'a> PeriodCall<'a> {
    /// Chooses the period, and waits for its start if the call has come a little early.
    pub(super) async fn begin(
        target: &'a LockTarget,
        options: &'a LockOptions,
        schedule: &'a Schedule,
        wait: Wait,
    ) -> Result<Self> {
        let began = target.client.store.clock.now();
        let snapshot = look(target, options, wait).await?;

        let mut began_at = began.wall;
        if options.store_clock {
            let by_store = store_time_at(began, target, options, &snapshot, wait).await?;
            began_at = believed_time(&target.name, schedule, began.wall, by_store)?;
        }
        let period = period_of_call(schedule, began_at)?;
        let seen = Some(snapshot);
        let mut call = Self { target, options, schedule, period, wait, began, began_at, seen };

        // Even a call that does not wait for holders waits here. If it gave up, and no other host
        // came, the period would have no run.
        let early_by = call.span().start.since(began_at);
        if !early_by.is_zero() {
            target.client.sleep_until(began.boot.plus(early_by)).await?;
            call.seen = None;
            if let Wait::Until(deadline) = wait {
                call.wait = Wait::Until(deadline.plus(early_by));
            }
        }
        Ok(call)
    }

    /// Finds out where the record stands. If it is behind and has no run, `may_advance` lets us
    /// move it on to the call's period.
    ///
    /// # Errors
    /// The record is ahead, belongs to work without a schedule, or cannot be read or written.
    pub(super) async fn enter(&mut self, may_advance: bool) -> Result<Entered> {
        loop {
            let snapshot = match self.seen.take() {
                Some(snapshot) => snapshot,
                None => look(self.target, self.options, self.wait).await?,
            };

            if let Some(record) = snapshot.readable(&self.target.name)? {
                // Our write would turn a semaphore into a key.
                if !record.kind.accepts(Kind::Once) {
                    return Err(wrong_kind(&self.target.name, Kind::Once, record.kind));
                }
                self.refuse_future(record)?;
                if let Some(done) = period::success_in(record, &self.span()) {
                    return Ok(Entered::Done(Box::new(done.clone())));
                }
                match period::position(record, &self.span()) {
                    Position::Current(_) => return Ok(Entered::Current(Box::new(snapshot))),
                    Position::Ahead(later) => return Err(self.overtaken_error(later)),
                    Position::Unscheduled => return Err(self.unscheduled_error()),
                    Position::Behind if record.run().is_none() => {}
                    Position::Behind => return Ok(Entered::Behind),
                }
            }
            if !may_advance {
                return Ok(Entered::Behind);
            }

            retrying(self.target, self.wait, || self.advance(&snapshot)).await?;
            // The machine has our version now, or the one that came first. But a creation has to be
            // read back, because only a read shows whether it was applied late (hazard H65).
            let latest = self.target.record()?.snapshot();
            if snapshot.record().is_some() && !latest.is_unknown() {
                self.seen = Some(latest);
            }
        }
    }

    /// Tells `guard` its period, and returns the start that the record has for that. Returns `None`
    /// if the guard's entry is not in the call's period, and no work may run under it (hazard H72).
    pub(super) fn claim(&self, guard: &mut LockGuard) -> Option<WallTime> {
        let record = self.last_seen()?;
        // The period of a later version would say nothing about our hold.
        record.entry(guard.id())?;
        let Position::Current(recorded) = period::position(&record, &self.span()) else {
            return None;
        };

        if recorded.missed > 0 {
            let (name, period) = (&self.target.name, &self.period);
            let periods = match recorded.missed {
                1 => "the period".to_owned(),
                count if u64::from(count) < Schedule::MAX_COUNT => format!("the {count} periods"),
                count => format!("at least {count} periods"),
            };
            tracing::warn!(target: WARNINGS, "{name}: no success in {periods} before {period}");
        }
        guard.set_period(self.period.clone(), recorded.missed);
        Some(recorded.start)
    }

    /// Runs `work`, which waits for the key, unless a later period begins first. Otherwise the call
    /// would sit through that period's run, only to learn that it has nothing to do.
    pub(super) async fn unless_overtaken<T>(&self, work: impl Future<Output = T>) -> Option<T> {
        let overtaking = async {
            while !self.has_seen_later_period() {
                let now = self.target.client.store.clock.now().boot;
                if self
                    .target
                    .client
                    .sleep_until(now.plus(OVERTAKING_CHECK_INTERVAL))
                    .await
                    .is_err()
                {
                    // The store is shutting down, which `work` will report.
                    match std::future::pending::<Infallible>().await {}
                }
            }
        };
        tokio::select! {
            biased;
            output = work => Some(output),
            () = overtaking => None,
        }
    }

    /// Whether the last version that this process has seen is ahead of the call.
    pub(super) fn has_seen_later_period(&self) -> bool {
        let is_ahead = |record: Arc<Record>| {
            matches!(period::position(&record, &self.span()), Position::Ahead(_))
        };
        self.last_seen().is_some_and(is_ahead)
    }

    fn last_seen(&self) -> Option<Arc<Record>> {
        self.target.record().ok()?.last_seen()
    }

    fn span(&self) -> Range<WallTime> {
        self.period.start().into()..self.period.end().into()
    }

    /// Writes the call's period over `snapshot`, which is absent, or behind and without a run. It
    /// does nothing if the record has another version by now.
    async fn advance(&self, snapshot: &Snapshot) -> Result<()> {
        let client = &self.target.client;
        let config = self.target.lease_config(self.options)?;
        let update = Update {
            request_timeout: config.request_timeout,
            total_timeout: config.request_allowance(),
            ..Update::DEFAULT
        };

        let store = Arc::clone(&client.store);
        let expected = snapshot.clone();
        let prepare = async move {
            // A store that ignores conditions would let our write replace a run (hazard H14).
            store.ensure_verified().await?;
            if let Some(record) = expected.record() {
                return Ok(record.clone());
            }
            let token =
                initial_token(&store, expected.store_time(), update.request_timeout).await?;
            Ok(Record::free(Kind::Once, 1, token.max(expected.token_floor())))
        };
        let current = client.call(prepare).await?;

        let count_since = |time: WallTime| {
            let count = self.schedule.periods_between(time.into(), self.period.start());
            u32::try_from(count).unwrap_or(u32::MAX)
        };
        let text = self.schedule.to_string();
        let next = period::advance(&current, &self.span(), text, count_since)
            .expect("the record is behind and has no run");
        let schedule_of = |record: &Record| record.period.as_ref().map(|it| it.schedule.clone());
        let change = schedule_of(&current).zip(schedule_of(&next)).filter(|(old, new)| old != new);

        client.ensure_open()?;
        let is_written = self.target.record()?.replace(snapshot, next, update).await?;
        // Hosts that disagree would each run the job in periods of their own.
        if is_written && let Some((old, new)) = change {
            let name = &self.target.name;
            tracing::warn!(target: WARNINGS, "{name}: the schedule has changed from {old:?} to {new:?}");
        }
        Ok(())
    }

    /// Refuses a record whose period has not begun. Every call until then would be skipped (hazard
    /// H75).
    fn refuse_future(&self, record: &Record) -> Result<()> {
        let elapsed = self.target.client.store.clock.now().since(self.began);
        let now = self.began_at.plus(elapsed);
        let Some(recorded) = &record.period else { return Ok(()) };
        if recorded.start.since(now) <= MAX_LEAD {
            return Ok(());
        }

        let message = format!(
            "the record of {:?} has a period that lies in the future: it starts at {}, and now it is {}",
            self.target.name,
            to_text(recorded.start),
            to_text(now),
        );
        let hint =
            "correct the clock that is wrong, on a host or at the store, and then `forget` the key";
        Err(Error::new(ErrorKind::UnreadableRecord, message).with_hint(hint))
    }

    fn overtaken_error(&self, later: &PeriodEntry) -> Error {
        let message = format!(
            "{:?} was not run for the period of {}, because that of {} has already begun",
            self.target.name,
            self.period,
            to_text(later.start),
        );
        Error::new(ErrorKind::Busy, message).with_hint("a new call is for the current period")
    }

    fn unscheduled_error(&self) -> Error {
        let message = format!("{:?} has the result of work without a schedule", self.target.name);
        Error::new(ErrorKind::WrongKind, message)
            .with_hint("use another name, or `forget` that result")
    }
}

/// The least that the store's clock showed at the moment `then`, which was before `snapshot`.
async fn store_time_at(
    then: ClockReading,
    target: &LockTarget,
    options: &LockOptions,
    snapshot: &Snapshot,
    wait: Wait,
) -> Result<WallTime> {
    let timeout = target.lease_config(options)?.request_timeout;
    let from_response = snapshot.store_time();
    let ask = || {
        let store = Arc::clone(&target.client.store);
        target.client.call(async move {
            match store.time_without_request(from_response, timeout).await {
                Some(bounds) => Ok(bounds),
                None => store.probe_time(timeout).await,
            }
        })
    };
    let bounds = retrying(target, wait, ask).await?;
    // The snapshot may have its time from an earlier read.
    Ok(bounds.at_least.plus(then.boot.since(bounds.at)).minus(bounds.at.since(then.boot)))
}

/// The time by which a call chooses its period, if our clock shows `own` and the store's `by_store`.
///
/// The scheduler may go by either clock, and has fired once that one has reached the firing time. So
/// the later of the two is right in both cases, unless ours is far ahead (hazard H75).
fn believed_time(
    name: &str,
    schedule: &Schedule,
    own: WallTime,
    by_store: WallTime,
) -> Result<WallTime> {
    let length = length_of(&schedule.period_at(by_store.into())?);
    let tolerance = (length / 2).clamp(MIN_CLOCK_TOLERANCE, MAX_CLOCK_TOLERANCE);
    if own.since(by_store).max(by_store.since(own)) <= tolerance {
        return Ok(own.max(by_store));
    }

    tracing::warn!(
        target: WARNINGS,
        "{name}: this host's clock shows {}, but the store's shows {}: going by the store's",
        to_text(own),
        to_text(by_store),
    );
    Ok(by_store)
}

/// The period for which a call at `time` is meant.
fn period_of_call(schedule: &Schedule, time: WallTime) -> Result<Period> {
    let current = schedule.period_at(time.into())?;
    let left = WallTime::from(current.end()).since(time);
    if left <= MAX_EARLY_START.min(length_of(&current) / 10) {
        return schedule.period_at(current.end());
    }
    Ok(current)
}

fn length_of(period: &Period) -> Duration {
    WallTime::from(period.end()).since(period.start().into())
}

/// RFC 3339 in UTC, with whole seconds.
fn to_text(time: WallTime) -> String {
    match jiff::Timestamp::try_from(SystemTime::from(time)) {
        Ok(time) => format!("{time:.0}"),
        Err(_) => "a time outside the calendar".to_owned(),
    }
}
