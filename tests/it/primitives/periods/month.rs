//! Simulates a monitor that calls `status` every five minutes while three hosts run four jobs. Its
//! verdicts are compared with the ground truth, which the hosts record outside the store.
//!
//! A job must count as healthy even though hosts start late, runs spill into the next period, and
//! the store fails one request in a hundred with a 503. Between healthy stretches, each job has
//! faults that last for three periods.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};
use std::time::{Duration, SystemTime};

use futures::future::join_all;
use leaselock::ErrorKind;
use leaselock::clock::Clock;
use leaselock::once::Start;
use leaselock::schedule::{Period, Schedule};
use leaselock_test_support::bucket::{Line, RequestOutcome};
use leaselock_test_support::world::World;
use proto::types::rng::{Randomness, SeededRandomness};

use super::hosts::{Process, new_process, time_of, world_at};
use super::{DAY, HOUR, MINUTE};

const HOSTS: usize = 3;
const FAULTY_PERIODS: usize = 3;
const FAULTS: [Fault; 4] = [Fault::Fails, Fault::Dies, Fault::Hangs, Fault::NotStarted];

/// A simulated job. All times are in minutes.
struct Job {
    name: &'static str,
    schedule: &'static str,
    /// The documented default grace for this schedule.
    grace: u32,
    /// How late a host may start the job.
    max_delay: u32,
    /// How long a call waits for another host's run.
    wait: u32,
    long_run: u32,
    /// The number of healthy periods between faults.
    good_periods: usize,
}

#[rustfmt::skip]
const JOBS: [Job; 4] = [
    Job { name: "sync", schedule: "10m", grace: 5, max_delay: 2, wait: 0, long_run: 12, good_periods: 9 },
    Job { name: "etl/hourly", schedule: "@hourly", grace: 30, max_delay: 10, wait: 0, long_run: 75, good_periods: 20 },
    Job { name: "etl/nightly", schedule: "30 1 * * *", grace: 60, max_delay: 20, wait: 5, long_run: 1470, good_periods: 4 },
    Job { name: "weekdays", schedule: "0 6 * * 1-5", grace: 60, max_delay: 55, wait: 5, long_run: 300, good_periods: 4 },
];

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Fault {
    Fails,
    Dies,
    Hangs,
    NotStarted,
}

/// A job's true state.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Truth {
    NeverRun,
    Well,
    /// Every verdict after `report_by` must be an alarm.
    Faulty {
        fault: Fault,
        report_by: SystemTime,
    },
    /// The fault is over, but the job hasn't succeeded again yet.
    Recovering,
}

/// Tracks which interesting cases actually occurred.
#[derive(Debug, Default)]
struct Seen {
    calm_verdicts: u32,
    required_alarms: u32,
    reported: BTreeSet<(&'static str, Fault)>,
    runs_into_next_period: u32,
    refusals_of_the_monitor: u32,
}

struct Scene {
    world: World,
    rng: SeededRandomness,
    /// Indexed like [`JOBS`].
    truths: Mutex<[Truth; JOBS.len()]>,
    seen: Mutex<Seen>,
}

#[tokio::test(start_paused = true)]
async fn monitor_is_right_for_a_night() {
    let seen = play(9 * HOUR).await;
    assert_eq!(seen.reported.len(), FAULTS.len(), "{seen:?}");
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn monitor_is_right_for_a_month() {
    let seen = play(31 * DAY).await;
    // The weekday job has too few periods to reach its last fault.
    assert_eq!(seen.reported.len(), JOBS.len() * FAULTS.len() - 1, "{seen:?}");
}

async fn play(length: Duration) -> Seen {
    let scene = Arc::new(Scene {
        // Berlin's clocks go back during the simulated month.
        world: world_at("2026-09-30T22:59:00Z"),
        rng: SeededRandomness::new(1),
        truths: Mutex::new([Truth::NeverRun; JOBS.len()]),
        seen: Mutex::default(),
    });
    tokio::select! {
        biased;
        () = scene.monitor(length) => {}
        _ = join_all((0..JOBS.len()).map(|job| scene.cron(job))) => unreachable!("cron never ends"),
    }

    let seen = std::mem::take(&mut *scene.seen.lock().expect("no panic"));
    println!("{seen:?}");
    assert!(seen.calm_verdicts > seen.required_alarms, "{seen:?}");
    assert!(seen.runs_into_next_period > 0 && seen.refusals_of_the_monitor > 0, "{seen:?}");
    seen
}

impl Scene {
    async fn monitor(self: &Arc<Self>, length: Duration) {
        let process = self.process(|seen| seen.refusals_of_the_monitor += 1).await;
        while self.world.clock.elapsed() < length {
            self.world.clock.pass(5 * MINUTE).await;
            let asked_at = self.now();
            let before = self.truths();
            let overview = process.store.status().read().await.expect("tolerates a few errors");

            let time = time_of(&self.world);
            let mut seen = self.seen.lock().expect("no panic");
            for ((job, before), truth) in JOBS.iter().zip(before).zip(self.truths()) {
                let verdict = overview.jobs.iter().find(|verdict| verdict.name == job.name);
                let is_ok = verdict.map(|verdict| verdict.is_ok);
                match truth {
                    // The true state changed during the call, so either verdict is acceptable.
                    _ if truth != before => {}
                    Truth::Well => {
                        assert_eq!(is_ok, Some(true), "false alarm at {time}: {verdict:#?}");
                        seen.calm_verdicts += 1;
                    }
                    Truth::Faulty { fault, report_by } if asked_at > report_by => {
                        assert_eq!(is_ok, Some(false), "{fault:?} at {time}: {verdict:#?}");
                        assert!(!overview.is_ok);
                        seen.required_alarms += 1;
                        seen.reported.insert((job.name, fault));
                    }
                    Truth::NeverRun | Truth::Faulty { .. } | Truth::Recovering => {}
                }
            }
        }
    }

    /// Starts `JOBS[index]` on every host at each firing time.
    async fn cron(self: &Arc<Self>, index: usize) {
        let job = &JOBS[index];
        for fault in FAULTS.into_iter().cycle() {
            for number in 0..job.good_periods {
                self.next_firing(job).await;
                if matches!(self.truths()[index], Truth::Faulty { .. }) {
                    self.set_truth(index, Truth::Recovering);
                }
                let work = if number % 4 == 1 { job.long_run * MINUTE } else { MINUTE };
                self.start_calls(index, work, None);
            }

            for number in 0..FAULTY_PERIODS {
                let period = self.next_firing(job).await;
                if number == 0 {
                    assert_eq!(self.truths()[index], Truth::Well, "{} has recovered", job.name);
                    let report_by = period.end() + job.grace * MINUTE;
                    self.set_truth(index, Truth::Faulty { fault, report_by });
                }
                if fault != Fault::NotStarted {
                    self.start_calls(index, MINUTE, Some(fault));
                }
            }
        }
    }

    async fn next_firing(&self, job: &Job) -> Period {
        let firing = job.schedule().period_at(self.now()).expect("has a period").end();
        self.world.clock.pass(firing.duration_since(self.now()).expect("is ahead")).await;
        job.schedule().period_at(firing).expect("has a period")
    }

    fn start_calls(self: &Arc<Self>, index: usize, work: Duration, fault: Option<Fault>) {
        for _ in 0..HOSTS {
            tokio::spawn(Arc::clone(self).call(index, work, fault));
        }
    }

    async fn call(self: Arc<Self>, index: usize, work: Duration, fault: Option<Fault>) {
        let job = &JOBS[index];
        self.world.clock.pass(self.rng.up_to(job.max_delay * MINUTE)).await;
        let process = self.process(|_| {}).await;
        // With the default TTL, a month of renewals would dominate the test's run time.
        let once = process.store.once_per(job.name, job.schedule()).ttl(job.grace * MINUTE);
        let run = match once.start_timeout(job.wait * MINUTE).await {
            Ok(Start::Run(run)) => run,
            Ok(Start::Done(_)) => return,
            Err(error) => return assert_eq!(error.kind(), ErrorKind::Busy, "{error:?}"),
        };

        self.world.clock.pass(work).await;
        match fault {
            None => {
                if self.now() > run.guard().period().expect("has a schedule").end() {
                    self.seen.lock().expect("no panic").runs_into_next_period += 1;
                }
                run.finish(&()).await.expect("records");
                self.set_truth(index, Truth::Well);
            }
            Some(Fault::Fails) => {
                run.fail("exit 1").await.expect("releases");
            }
            Some(Fault::Dies) => process.connection.set_line(Line::Down),
            Some(Fault::Hangs) => {
                while matches!(self.truths()[index], Truth::Faulty { .. }) {
                    self.world.clock.pass(MINUTE).await;
                }
            }
            Some(Fault::NotStarted) => unreachable!("no host makes a call"),
        }
    }

    /// Returns a new process that has one request in a hundred throttled.
    async fn process(self: &Arc<Self>, on_refusal: fn(&mut Seen)) -> Process {
        let process = new_process(&self.world).await;
        let scene = Arc::clone(self);
        process.connection.on_request(move |_| {
            if !scene.rng.bits().is_multiple_of(100) {
                return RequestOutcome::Plain;
            }
            on_refusal(&mut scene.seen.lock().expect("no panic"));
            RequestOutcome::THROTTLED
        });
        process
    }

    fn now(&self) -> SystemTime {
        self.world.clock.now().wall.into()
    }

    fn truths(&self) -> [Truth; JOBS.len()] {
        *self.truths.lock().expect("no panic")
    }

    fn set_truth(&self, index: usize, truth: Truth) {
        self.truths.lock().expect("no panic")[index] = truth;
    }
}

impl Job {
    fn schedule(&self) -> Schedule {
        Schedule::parse(self.schedule, Some("Europe/Berlin")).expect("is a schedule")
    }
}
