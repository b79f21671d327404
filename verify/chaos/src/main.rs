//! Chaos testing: kills, freezes and cuts off real processes on real stores.
//!
//! On each store, many `leaselock run` processes contend for a few locks. Each *run* consists of a
//! *wrapper* (the CLI process), its watchdog, and a *worker* (its child). This program kills and
//! freezes all three, skews the CLI's clocks, disrupts the network and restarts the emulators.
//! Meanwhile, [pruners](pruner) delete the records that aren't in use.
//!
//! Workers report to a checker, which accepts or refuses work based on its fencing token and
//! detects overlaps. See [`section`] for the rules.
//!
//! Usage: `cargo run -p leaselock-chaos -- --seconds 60`, or `--minutes 30 --store gcs`.
//!
//! `./test bucket` runs this with `--store bucket`. That mode injects only process faults, because
//! we can't restart a real bucket, and our proxy can't read its encrypted connections.

use std::io;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use clap::Parser;
use leaselock_test_support::emulators::Backend;
use leaselock_test_support::proxy::draw;
use signal_hook::consts::{SIGHUP, SIGINT, SIGTERM};
use tempfile::TempDir;

use crate::checker::Checker;
use crate::contender::{Mutant, StoreSetup};
use crate::director::Director;
use crate::emulators::Emulators;
use crate::lock_kind::LockKind;
use crate::network_faults::Network;
use crate::process_tracker::ProcessTracker;
use crate::pruner::PrunerProcess;
use crate::report::Outcome;
use crate::store_run::{ProcessFault, StoreRun};
use crate::worker::WorkerProcess;

mod checker;
mod clock;
mod command;
mod contender;
mod director;
mod emulators;
mod lock_kind;
mod log;
mod network_faults;
mod process;
mod process_tracker;
mod pruner;
mod report;
mod section;
mod store_run;
mod tally;
mod worker;

/// Number of contenders per lock.
const CONTENDERS: usize = 3;
/// Maximum length of a phase, after which contenders move on to the next kinds of lock.
const MAX_PHASE_LENGTH: Duration = Duration::from_secs(20);
/// The exit code that a shell reports for a process killed by Ctrl-C.
const INTERRUPTED: u8 = 130;
/// Maximum number of violations to print per store.
const PRINTED: usize = 20;
/// How long runs get to exit after SIGTERM before we kill them.
const TERM_TIMEOUT: Duration = Duration::from_secs(15);
/// How long runs get to exit after SIGKILL.
const KILL_TIMEOUT: Duration = Duration::from_secs(30);

/// Kills, freezes and cuts off real processes on real stores, and checks mutual exclusion.
#[derive(Debug, Parser)]
#[command(name = "leaselock-chaos", max_term_width = 100, args_conflicts_with_subcommands = true)]
struct Chaos {
    /// Duration in seconds
    #[arg(long, default_value_t = 60)]
    seconds: u64,

    /// Duration in minutes
    #[arg(long, conflicts_with = "seconds")]
    minutes: Option<u64>,

    /// Use only this store: file, ministack, minio, azurite, gcs, or bucket for the URL in
    /// LEASELOCK_TEST_BUCKET (repeatable) [default: all but bucket]
    #[arg(long, value_name = "NAME", value_parser = parse_store)]
    store: Vec<Backend>,

    /// The leaselock binary to test, built with the test-clock feature [default: build it]
    #[arg(long, value_name = "PATH")]
    command: Option<PathBuf>,

    /// Seed for choosing the faults
    #[arg(long, default_value_t = 1)]
    seed: u64,

    /// Break a part of the lock. The test must detect this, and then exits with 1
    #[arg(long, value_enum)]
    mutant: Option<Mutant>,

    #[command(subcommand)]
    role: Option<Role>,
}

#[derive(Debug, clap::Subcommand)]
enum Role {
    /// Acts as the child that the CLI runs while holding the lock.
    #[command(hide = true)]
    Worker(WorkerProcess),
    /// Prunes a store once.
    #[command(hide = true)]
    Pruner(PrunerProcess),
}

fn parse_store(name: &str) -> Result<Backend, String> {
    stores()
        .chain([Backend::Bucket])
        .find(|backend| backend.name() == name)
        .ok_or_else(|| "file, ministack, minio, azurite, gcs or bucket".to_owned())
}

/// Returns the stores that several processes can share.
fn stores() -> impl Iterator<Item = Backend> {
    Backend::ALL.into_iter().filter(|backend| *backend != Backend::Memory)
}

fn main() -> ExitCode {
    let chaos = Chaos::parse();
    match &chaos.role {
        Some(Role::Worker(worker)) => {
            return ExitCode::from(worker.run().unwrap_or(worker::NO_CHECKER));
        }
        Some(Role::Pruner(pruner)) => return ExitCode::from(pruner.run()),
        None => {}
    }
    match chaos.run() {
        Ok(code) => code,
        Err(error) => {
            eprintln!("chaos: {error}");
            ExitCode::from(2)
        }
    }
}

impl Chaos {
    fn run(&self) -> io::Result<ExitCode> {
        let over = AtomicBool::new(false);
        let interrupted = Arc::new(AtomicBool::new(false));
        for signal in [SIGINT, SIGTERM, SIGHUP] {
            signal_hook::flag::register(signal, Arc::clone(&interrupted))?;
        }
        let time = self.time();
        let backends = if self.store.is_empty() { stores().collect() } else { self.store.clone() };
        let processes = ProcessTracker::new()?;
        let directory = tempfile::Builder::new().prefix("leaselock-chaos-").tempdir()?;
        let command = match &self.command {
            Some(command) => command.canonicalize()?,
            None => command::build(&processes, directory.path())?,
        };
        let emulated: Vec<_> = backends.iter().copied().filter(emulators::is_emulated).collect();
        let mut emulators =
            Emulators::start(&processes, &directory.path().join("stores"), &emulated)?;
        let stores: Vec<_> =
            backends.iter().map(|backend| Arc::new(StoreRun::new(*backend))).collect();
        let checker = Checker::start(stores.clone())?;

        // Shorten the phases if necessary, so that even a short test uses every kind of lock.
        let (begun, phase_length) = (clock::now(), MAX_PHASE_LENGTH.min(time / LockKind::PHASES));
        let mut setups = Vec::new();
        for (number, store) in stores.iter().enumerate() {
            let (network, url) = self.connect(store, &emulators, directory.path())?;
            let files = directory.path().join(format!("{}-runs", store.backend));
            std::fs::create_dir_all(&files)?;
            setups.push(StoreSetup {
                store,
                number,
                url,
                network,
                processes: &processes,
                command: &command,
                checker: checker.address(),
                directory: files,
                mutant: self.mutant,
                over: &over,
                begun,
                phase_length,
            });
        }
        let names: Vec<_> = backends.iter().map(Backend::name).collect();
        eprintln!("chaos: {time:?} on {}, seed {}", names.join(", "), self.seed);
        let ended = self.contend(&setups, &emulators, time, &interrupted);
        drop(setups);
        drop(checker);
        emulators.stop()?;
        let mut violations = Vec::from_iter(end_orphans(&processes));
        if !ended {
            violations.push("commands did not end after TERM".to_owned());
        }
        Ok(self.judge(&stores, violations, interrupted.load(Ordering::SeqCst), directory))
    }

    fn time(&self) -> Duration {
        Duration::from_secs(self.minutes.map_or(self.seconds, |minutes| minutes * 60))
    }

    /// Returns the store's fault-injecting network, if it has one, and the URL that clients should
    /// use.
    fn connect(
        &self,
        store: &Arc<StoreRun>,
        emulators: &Emulators<'_>,
        directory: &Path,
    ) -> io::Result<(Option<Network>, String)> {
        if store.backend == Backend::Bucket {
            let url = store.backend.url();
            let url = url.ok_or_else(|| io::Error::other("LEASELOCK_TEST_BUCKET is not set"))?;
            return Ok((None, url));
        }
        if !store.backend.is_http() {
            let locks = directory.join("locks");
            std::fs::create_dir_all(&locks)?;
            return Ok((None, format!("file://{}", locks.display())));
        }
        let url = emulators.url(store.backend)?;
        let (network, url) = Network::new(url, Arc::clone(store), self.seed_for(store.backend, 0));
        Ok((Some(network), url))
    }

    fn seed_for(&self, backend: Backend, role: u64) -> u64 {
        let store = stores().position(|other| other == backend).unwrap_or(0) as u64;
        draw(draw(self.seed, store), role)
    }

    /// Runs all contenders and directors, then stops them. Returns whether every run exited after
    /// SIGTERM.
    fn contend(
        &self,
        setups: &[StoreSetup<'_>],
        emulators: &Emulators<'_>,
        time: Duration,
        interrupted: &AtomicBool,
    ) -> bool {
        let director = |setup| Director {
            setup,
            emulators,
            faults: match self.mutant {
                None => &ProcessFault::ALL,
                // This is the only fault that the mutated parts protect against.
                Some(_) => &[ProcessFault::FreezeWrapper],
            },
            // Even a short test gets a restart, and a long test gets only about one a minute.
            restarts: (time * 2 / 3).min(Duration::from_secs(60)),
        };
        let directors: Vec<_> = setups.iter().map(director).collect();
        std::thread::scope(|scope| {
            for (setup, director) in setups.iter().zip(&directors) {
                let seed = |role| self.seed_for(setup.store.backend, role as u64);
                for slot in 0..LockKind::AT_ONCE {
                    for contender in 0..CONTENDERS {
                        let seed = seed(2 + slot * CONTENDERS + contender);
                        scope.spawn(move || setup.contend(slot, seed));
                    }
                }
                // Don't prune a real bucket. Its leases are longer, so freezes would outlast the
                // age at which pruners delete a record.
                if self.mutant.is_none() && setup.store.backend != Backend::Bucket {
                    for number in 0..pruner::AT_ONCE {
                        let seed = seed(2 + LockKind::AT_ONCE * CONTENDERS + number);
                        scope.spawn(move || setup.prune(seed));
                    }
                }
                if self.mutant != Some(Mutant::NoLock) {
                    let seed = seed(1);
                    scope.spawn(move || director.direct(scope, seed));
                }
            }
            self.watch(setups, time, interrupted);
            end_commands(setups)
        })
    }

    /// Waits until the time is up, a signal arrives, or the mutant is detected.
    fn watch(&self, setups: &[StoreSetup<'_>], time: Duration, interrupted: &AtomicBool) {
        let (mut last, mut stall) = (clock::now(), Duration::ZERO);
        let (mut reap, mut report) = (last, last + Duration::from_secs(60));
        let end = last + time;
        let detected = || {
            let mut sections = setups.iter().flat_map(|setup| setup.store.sections());
            self.mutant.is_some() && sections.any(|section| section.results.overlaps > 0)
        };
        while last < end && !interrupted.load(Ordering::SeqCst) && !detected() {
            std::thread::sleep(Duration::from_millis(20));
            let now = clock::now();
            stall = stall.max(now - last);
            last = now;
            if now >= reap {
                reap = now + Duration::from_millis(200);
                setups[0].processes.orphans(false);
            }
            if now >= report && now < end {
                report = now + Duration::from_secs(60);
                let acquired = setups.iter().map(|StoreSetup { store, .. }| {
                    format!("{} {}", store.backend, store.tally.counts().acquired)
                });
                let acquired = acquired.collect::<Vec<_>>().join(", ");
                let left = end.saturating_duration_since(now).as_secs();
                eprintln!("chaos: {left} s left; acquired: {acquired}");
            }
        }
        eprintln!("chaos: the longest stall of this machine took {} ms", stall.as_millis());
    }

    fn judge(
        &self,
        stores: &[Arc<StoreRun>],
        mut violations: Vec<String>,
        interrupted: bool,
        files: TempDir,
    ) -> ExitCode {
        let outcomes: Vec<_> = stores.iter().map(|store| Outcome::of(store)).collect();
        println!("{}", report::print(&outcomes));
        for (store, outcome) in stores.iter().zip(&outcomes) {
            let name = store.backend;
            let more = outcome.violations.len().saturating_sub(PRINTED);
            let first = outcome.violations.iter().take(PRINTED);
            violations.extend(first.map(|text| format!("{name}: {text}")));
            violations.extend((more > 0).then(|| format!("{name}: and {more} more")));
            if !interrupted {
                let missing = outcome.missing.iter();
                violations.extend(missing.map(|what| format!("{name}: proves nothing: {what}")));
            }
        }
        if !interrupted {
            let missing = report::missing(&outcomes, self.time()).into_iter();
            violations.extend(missing.map(|what| format!("proves nothing: {what}")));
        }
        for text in &violations {
            println!("VIOLATION {text}");
        }
        if violations.is_empty() {
            println!("no violation{}", if interrupted { ", but interrupted" } else { "" });
            return if interrupted { ExitCode::from(INTERRUPTED) } else { ExitCode::SUCCESS };
        }
        // With a mutant, we already know what caused the violations, so don't keep the logs.
        if self.mutant.is_none() {
            let (count, files) = (violations.len(), files.keep());
            println!(
                "{count} violations; the last logs of the commands are in {}",
                files.display()
            );
        }
        ExitCode::FAILURE
    }
}

/// Stops all runs with SIGTERM, escalating to SIGKILL after [`TERM_TIMEOUT`]. Returns whether
/// SIGTERM was enough.
fn end_commands(setups: &[StoreSetup<'_>]) -> bool {
    for setup in setups {
        setup.over.store(true, Ordering::SeqCst);
    }
    let begun = clock::now();
    let ended = clock::wait_until(TERM_TIMEOUT + KILL_TIMEOUT, || {
        std::thread::sleep(Duration::from_millis(200));
        let kill = begun.elapsed() > TERM_TIMEOUT;
        let left: usize = setups.iter().map(|setup| setup.store.end_all(kill)).sum();
        setups[0].processes.orphans(false);
        left == 0
    });
    ended && begun.elapsed() <= TERM_TIMEOUT
}

/// Kills any orphans that don't exit on their own, and returns a violation if there were any.
fn end_orphans(processes: &ProcessTracker) -> Option<String> {
    let timeout = Duration::from_secs(10);
    if clock::wait_until(timeout, || processes.orphans(false).is_empty()) {
        return None;
    }
    let orphans = processes.orphans(true).join(", ");
    clock::wait_until(timeout, || processes.orphans(true).is_empty());
    Some(format!("orphans were left and had to be killed: {orphans}"))
}
