//! Pruners: processes that delete the records of unused locks.
//!
//! The kinds of lock are used in rotation, so each record is idle for a while. Two pruners start at
//! the end of every phase, racing each other and the next phase's first contenders. Some are killed
//! or frozen partway through. The checker needs no special rules for this: tokens must keep
//! increasing, and no holder may find its record deleted.
//!
//! `leaselock prune` rejects ages below an hour, so each pruner is a copy of this program that
//! calls the library directly.

use std::io;
use std::process::{Command, Stdio};
use std::sync::atomic::Ordering;
use std::time::Duration;

use fastrand::Rng;
use leaselock::prune::{PruneOptions, PruneReport, PrunedKind};
use leaselock::{ErrorKind, Store};
use leaselock_test_support::test_store::install_crypto_provider;
use rustix::process::Signal;

use crate::clock;
use crate::contender::StoreSetup;
use crate::process::Process;

/// How many pruners run concurrently on a store.
pub(crate) const AT_ONCE: usize = 2;
/// The age at which records are pruned. Must exceed the longest freeze of a contender, which is
/// 16 s. Otherwise, a create delayed by more than this age but less than ten minutes could lower
/// the token counter.
const AGE: Duration = Duration::from_secs(25);
/// A test of this length has several phases that start with a record older than `AGE`.
pub(crate) const ENOUGH_TIME: Duration = Duration::from_secs(150);
/// A pruner starts up to this long before the phase ends, because it checks the store first.
const LEAD: Duration = Duration::from_secs(3);
/// A pruner's exit code after a store outage.
const UNAVAILABLE: u8 = 69;
/// What a pruner prints instead of a count if the store fails the pruner's check.
const UNFIT: &str = "unfit";

#[derive(Clone, Debug, clap::Args)]
pub(crate) struct PrunerProcess {
    /// The URL of the store.
    url: String,
}

impl PrunerProcess {
    /// Prunes the store, prints how many records were deleted, and returns the exit code.
    pub(crate) fn run(&self) -> u8 {
        install_crypto_provider();
        match leaselock::block_on(self.prune()) {
            Ok(report) if report.unfit.is_some() => println!("{UNFIT}"),
            Ok(report) => {
                let count = |kind| report.deleted.get(&kind).copied().unwrap_or_default();
                println!("{}", count(PrunedKind::Lock) + count(PrunedKind::Once));
            }
            Err(error) => {
                eprintln!("{error:#}");
                return if error.kind() == ErrorKind::Unavailable { UNAVAILABLE } else { 1 };
            }
        }
        0
    }

    async fn prune(&self) -> leaselock::Result<PruneReport> {
        let store = Store::builder(&self.url).check_preconditions(false).open().await?;
        store.prune("", &PruneOptions::new().allow_any_age().older_than(AGE).crashes(true)).await
    }
}

impl StoreSetup<'_> {
    /// Runs a pruner at the end of each phase until the test ends.
    pub(crate) fn prune(&self, seed: u64) {
        let mut rng = Rng::with_seed(seed);
        while !self.is_over() {
            let phase = (self.begun.elapsed() + LEAD).div_duration_f64(self.phase_length) as u32;
            let start = self.begun + self.phase_length * (phase + 1) - LEAD.mul_f64(rng.f64());
            if clock::wait_until(start.saturating_duration_since(clock::now()), || self.is_over()) {
                return;
            }
            if let Err(error) = self.run_pruner(&mut rng) {
                return self.store.tally.violation(format!("a pruner did not start: {error}"));
            }
        }
    }

    fn run_pruner(&self, rng: &mut Rng) -> io::Result<()> {
        let mut command = Command::new(std::env::current_exe()?);
        command.args(["pruner", &self.url]).env("XDG_RUNTIME_DIR", &self.directory);
        command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let child = self.processes.start(&mut command)?;
        let pruner = Process::open(child.id().cast_signed())?;

        let mut is_killed = false;
        if !clock::wait_until(LEAD.mul_f64(rng.f64()), || pruner.is_dead()) {
            match rng.u8(..4) {
                0 => is_killed = pruner.signal(Signal::KILL),
                1 => {
                    pruner.signal(Signal::STOP);
                    std::thread::sleep(LEAD.mul_f64(rng.f64()));
                    pruner.signal(Signal::CONT);
                }
                _ => {}
            }
        }
        while !clock::wait_until(LEAD, || pruner.is_dead() || self.is_over()) {}
        if self.is_over() {
            is_killed |= pruner.signal(Signal::KILL);
        }

        let output = self.processes.wait(child)?;
        let printed = String::from_utf8_lossy(&output.stdout);
        let tally = &self.store.tally;
        tally.counts().pruners += 1;
        match (output.status.code(), printed.trim().parse::<u64>()) {
            (Some(0), Ok(deleted)) => tally.counts().pruned += deleted,
            (Some(0), Err(_)) if printed.trim() == UNFIT => tally.counts().pruners_refused += 1,
            (Some(code), _) if code == i32::from(UNAVAILABLE) => {}
            (None, _) if is_killed => {}
            _ => {
                let said = String::from_utf8_lossy(&output.stderr);
                tally.violation(format!("a pruner ended with {}: {said}", output.status));
            }
        }
        Ok(())
    }

    fn is_over(&self) -> bool {
        self.over.load(Ordering::SeqCst)
    }
}
