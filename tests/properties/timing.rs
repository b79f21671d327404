//! Checks that no contender takes over while a holder still trusts its lease, provided that all
//! clock rates are within 13 % of each other. This must hold regardless of the times that the
//! clocks show, request delays and lost responses.
//!
//! The holder, the contender and the store each have their own clock. Real time is measured in
//! nanoseconds, and none of them can read it.

use std::assert_matches;
use std::cell::Cell;
use std::time::Duration;

use leaselock::clock::{BootTime, ClockReading, WallTime};
use proptest::collection::vec;
use proptest::prelude::*;
use proptest::test_runner::{Config, TestRunner};
use proto::protocol::expiry::{
    Evidence, Expiry, ExpiryRule, Observations, StoreTime, TicketStatuses, check_expiry,
    holder_validity, remaining,
};
use proto::record::Record;

use super::cases;
use super::generators::ttl;

/// The rate of the slowest clock, in millionths of real time.
const SLOWEST: u64 = 1_000_000;
/// How much faster than `SLOWEST` the fastest clock may run.
const MARGIN: u64 = 130_000;

/// A clock that runs at a constant `rate`, given in millionths of real time.
#[derive(Clone, Copy, Debug)]
struct LinearClock {
    rate: u64,
    at_start: u64,
}

impl LinearClock {
    fn timestamp_at(self, real: u64) -> Duration {
        let passed = u128::from(real) * u128::from(self.rate) / 1_000_000;
        Duration::from_nanos(self.at_start + passed as u64)
    }

    /// Returns the real time at which this clock first shows `timestamp`.
    fn time_of(self, timestamp: Duration) -> u64 {
        let passed = timestamp.as_nanos().saturating_sub(u128::from(self.at_start));
        (passed * 1_000_000).div_ceil(u128::from(self.rate)) as u64
    }
}

/// One of the holder's writes. The first write acquires the lock.
#[derive(Clone, Copy, Debug)]
struct Write {
    sent: u64,
    applied: u64,
    /// When the holder receives the response, if it ever does.
    answered: Option<u64>,
}

/// One of the contender's reads.
#[derive(Clone, Copy, Debug)]
struct Read {
    /// When the store read the record.
    at_store: u64,
    received: u64,
}

/// The clocks that a store uses to timestamp its objects and its responses.
#[derive(Clone, Copy, Debug)]
struct StoreClocks {
    clock: LinearClock,
    /// How far the response clock is ahead of the object clock.
    offset: i64,
    resolution: u64,
    /// The margin that the contender adds to cover `resolution` and `offset`.
    margin: Duration,
}

impl StoreClocks {
    fn date(self, real: u64, offset: i64) -> WallTime {
        let nanos = self.clock.timestamp_at(real).as_nanos() as i64 + offset;
        let nanos = nanos - nanos.rem_euclid(self.resolution as i64);
        WallTime::from_micros(nanos / 1000)
    }
}

#[derive(Clone, Debug)]
struct Scenario {
    ttl: Duration,
    holder: LinearClock,
    /// When the holder's wall clock jumps, and by how many seconds.
    jump: (u64, i64),
    contender: LinearClock,
    store: Option<StoreClocks>,
    writes: Vec<Write>,
    reads: Vec<Read>,
}

impl Scenario {
    fn holder_at(&self, real: u64) -> ClockReading {
        let boot = self.holder.timestamp_at(real);
        let set = if real >= self.jump.0 { self.jump.1 * 1_000_000 } else { 0 };
        ClockReading {
            boot: BootTime::new(boot),
            wall: WallTime::from_micros(boot.as_micros() as i64 + set),
        }
    }

    /// Returns how much longer the holder trusts its lease at time `real`, or zero if the lease has
    /// already expired.
    fn trusted_for(&self, real: u64) -> Duration {
        let left = |sent, now| remaining(self.ttl, self.holder_at(sent), self.holder_at(now));
        let mut sent = self.writes[0].sent;
        for write in &self.writes[1..] {
            let Some(answered) = write.answered.filter(|answered| *answered <= real) else {
                continue;
            };
            if left(sent, answered).is_zero() {
                return Duration::ZERO;
            }
            sent = write.sent;
        }
        left(sent, real)
    }

    /// Returns the index of the last write that was applied by time `real`.
    fn last_applied(&self, real: u64) -> Option<usize> {
        self.writes.iter().rposition(|write| write.applied <= real)
    }

    /// Runs the scenario. If the contender took over, returns the expiry rule that it used.
    ///
    /// # Errors
    /// Fails if the contender took over while the holder still trusted its lease. The error is the
    /// time that the holder had left.
    fn run(&self, record: &Record) -> Result<Option<ExpiryRule>, Duration> {
        let mut record = record.clone();
        let mut observations = Observations::default();
        for read in &self.reads {
            let Some(number) = self.last_applied(read.at_store) else { continue };
            record.holders[0].renewals = number as u64;
            let received = BootTime::new(self.contender.timestamp_at(read.received));
            observations.observe(&record, received);
            let store = self.store.map(|clocks| StoreTime {
                at_least: clocks.date(read.at_store, clocks.offset),
                at: received,
                // Assume the worst case, in which the contender's wall clock confirms any age.
                wall: WallTime::from_micros(i64::MAX),
                last_modified: clocks.date(self.writes[number].applied, 0),
                margin: clocks.margin,
            });
            let mut real = read.received;
            // The contender writes as early as it's allowed to, without reading again. The store
            // rejects that write if it has applied one of the holder's writes in the meantime.
            let rule = loop {
                let boot = BootTime::new(self.contender.timestamp_at(real));
                let now = ClockReading { boot, wall: WallTime::from_micros(0) };
                let tickets = &TicketStatuses::new();
                let evidence = Evidence { now, observations: &observations, store, tickets };
                match check_expiry(&record.holders[0], &evidence) {
                    Expiry::Expired(rule) => break rule,
                    Expiry::AliveUntil(end) => {
                        real = self.contender.time_of(end.since_origin()).max(real + 1);
                    }
                }
            };
            if self.last_applied(real) == Some(number) {
                let trusted_for = self.trusted_for(real);
                return if trusted_for.is_zero() { Ok(Some(rule)) } else { Err(trusted_for) };
            }
        }
        Ok(None)
    }
}

fn linear_clock() -> impl Strategy<Value = LinearClock> {
    let rate = prop_oneof![
        2 => Just(SLOWEST),
        2 => Just(SLOWEST + MARGIN),
        1 => SLOWEST..=SLOWEST + MARGIN,
    ];
    let at_start = 1_000_000_000_000_000..2_000_000_000_000_000_u64;
    (rate, at_start).prop_map(|(rate, at_start)| LinearClock { rate, at_start })
}

/// Generates a store with either separate clocks for responses and objects, or one clock for both.
fn store_clocks() -> impl Strategy<Value = StoreClocks> {
    let second = 1_000_000_000_i64;
    let http = (linear_clock(), -3 * second..=3 * second).prop_map(|(clock, offset)| StoreClocks {
        clock,
        offset,
        resolution: 1_000_000_000,
        margin: Duration::from_secs(4),
    });
    let own = (linear_clock(), prop::sample::select(vec![1000, 4_000_000, 10_000_000])).prop_map(
        |(clock, resolution)| StoreClocks { clock, offset: 0, resolution, margin: Duration::ZERO },
    );
    prop_oneof![http, own]
}

/// Generates a delay that is often zero, and occasionally longer than the lease.
fn delay(ttl: u64) -> impl Strategy<Value = u64> {
    prop_oneof![3 => Just(0), 2 => 0..ttl / 10, 1 => 0..ttl * 3 / 2]
}

fn writes(ttl: u64) -> impl Strategy<Value = Vec<Write>> {
    let pause = prop_oneof![ttl / 4..ttl / 2, 0..ttl];
    let write = (pause, delay(ttl), delay(ttl), prop::bool::weighted(0.8));
    vec(write, 1..5).prop_map(|plan| {
        let mut real = 0;
        plan.into_iter()
            .map(|(pause, there, back, is_answered)| {
                let sent = real + pause;
                let applied = sent + there;
                // The holder has one write in flight at a time, so the next write waits for this
                // one to succeed or fail.
                real = applied + back;
                Write { sent, applied, answered: is_answered.then_some(real) }
            })
            .collect()
    })
}

fn reads(ttl: u64) -> impl Strategy<Value = Vec<Read>> {
    let pause = prop_oneof![2 => 0..ttl / 5, 1 => 0..ttl * 2];
    vec((pause, delay(ttl), delay(ttl)), 1..12).prop_map(|plan| {
        let mut real = 0;
        plan.into_iter()
            .map(|(pause, there, back)| {
                let at_store = real + pause + there;
                real = at_store + back;
                Read { at_store, received: real }
            })
            .collect()
    })
}

fn scenario() -> impl Strategy<Value = Scenario> {
    ttl().prop_flat_map(|ttl| {
        let nanos = ttl.as_nanos() as u64;
        let jump = (0..nanos * 3, prop_oneof![Just(0), -100_000..100_000_i64]);
        let store = prop::option::of(store_clocks());
        (linear_clock(), jump, linear_clock(), store, writes(nanos), reads(nanos)).prop_map(
            move |(holder, jump, contender, store, writes, reads)| Scenario {
                ttl,
                holder,
                jump,
                contender,
                store,
                writes,
                reads,
            },
        )
    })
}

/// Returns a record whose holder has the given TTL.
fn record(ttl: Duration) -> Record {
    let held = include_str!("../it/format/golden/held.json");
    let mut record = Record::decode(held.as_bytes()).expect("is a record");
    record.holders[0].ttl = ttl;
    record
}

#[test]
fn takeover_comes_after_the_holder_stops_trusting_its_lease() {
    let config = Config { source_file: Some(file!()), ..cases(3000) };
    let count = config.cases;
    let (by_observation, by_store) = (Cell::new(0), Cell::new(0));
    let outcome = TestRunner::new(config).run(&scenario(), |scenario| {
        match scenario.run(&record(scenario.ttl)) {
            Ok(Some(ExpiryRule::Observation)) => by_observation.set(by_observation.get() + 1),
            Ok(Some(ExpiryRule::StoreClock)) => by_store.set(by_store.get() + 1),
            Ok(_) => {}
            Err(trusted_for) => {
                prop_assert!(false, "the holder trusts its lease for another {:?}", trusted_for);
            }
        }
        Ok(())
    });
    if let Err(failure) = outcome {
        panic!("{failure}");
    }
    let (by_observation, by_store) = (by_observation.get(), by_store.get());
    let enough = count / 20;
    assert!(
        by_observation > enough && by_store > enough,
        "{by_observation} and {by_store} of {count}"
    );
}

/// Runs the worst case: the holder has the slowest clock, all other clocks are the fastest, and
/// requests take no time.
fn worst_case(faster: u64, store: Option<StoreClocks>) -> Result<Option<ExpiryRule>, Duration> {
    let at_start = 1_000_000_000_000_000;
    let fast = LinearClock { rate: SLOWEST + faster, at_start };
    let ttl = Duration::from_hours(1);
    let scenario = Scenario {
        ttl,
        holder: LinearClock { rate: SLOWEST, at_start },
        jump: (0, 0),
        contender: fast,
        store: store.map(|clocks| StoreClocks { clock: fast, ..clocks }),
        writes: vec![Write { sent: 0, applied: 0, answered: Some(0) }],
        reads: vec![Read { at_store: 0, received: 0 }],
    };
    scenario.run(&record(ttl))
}

#[test]
fn takeover_is_too_early_only_if_clocks_exceed_the_margin() {
    let clocks = StoreClocks {
        clock: LinearClock { rate: SLOWEST, at_start: 0 },
        offset: 0,
        resolution: 1_000_000,
        margin: Duration::ZERO,
    };
    for store in [None, Some(clocks)] {
        assert_matches!(worst_case(MARGIN, store), Ok(Some(_)), "13 % are within the margin");
        let trusted_for = worst_case(140_000, store).expect_err("14 % are not");
        assert!(trusted_for < holder_validity(Duration::from_hours(1)) / 50, "{trusted_for:?}");
    }
    // The next case is the reason for the four-second margin.
    let second = 1_000_000_000;
    let shifted = StoreClocks { offset: 3 * second, resolution: 1_000_000_000, ..clocks };
    let sloppy = StoreClocks { margin: Duration::ZERO, ..shifted };
    let late = Read { at_store: 3590 * second as u64, received: 3590 * second as u64 };
    let take_over = |clocks: StoreClocks| {
        let clock = LinearClock { rate: SLOWEST, at_start: 999_999_999 };
        let even = LinearClock { rate: SLOWEST, at_start: 0 };
        let write = Write { sent: 0, applied: 0, answered: Some(0) };
        let ttl = Duration::from_secs(1);
        let scenario = Scenario {
            ttl,
            holder: even,
            jump: (0, 0),
            contender: even,
            store: Some(StoreClocks { clock, ..clocks }),
            writes: vec![write],
            reads: vec![Read { at_store: 1, received: 1 }, late],
        };
        scenario.run(&record(ttl))
    };
    assert!(take_over(sloppy).is_err(), "1 s of rounding and 3 s of offset");
    assert_eq!(
        take_over(StoreClocks { margin: Duration::from_secs(4), ..shifted }),
        Ok(Some(ExpiryRule::Observation))
    );
}

#[test]
fn extrapolated_probe_bounds_a_clock_that_differs_by_13_percent() {
    let kept = Duration::from_secs(30);
    let (stamp, at) = (WallTime::from_micros(1_795_000_000_000_000), BootTime::new(kept));
    let probe =
        proto::storage::StoreTimeBounds { at_least: stamp, at_most: stamp, at, is_confirmed: true };
    let passed = kept - Duration::from_millis(1);
    let now = probe.extrapolate_to(at.plus(passed)).expect("is kept");
    assert!(now.at_least <= stamp.plus(passed.mul_f64(0.9 / 1.02)), "{now:?}");
    assert!(now.at_most >= stamp.plus(passed.mul_f64(1.02 / 0.9)), "{now:?}");
    assert_eq!(probe.extrapolate_to(at.plus(kept)), None);
    // Another thread may have read the clock before the probe did. The bounds aren't valid for that
    // earlier timestamp, so they must stay unchanged.
    assert_eq!(now.extrapolate_to(at), Some(now));
}
