//! Contenders: threads that run the CLI repeatedly, each time for the current kind of lock.

use std::fs::{self, File};
use std::io;
use std::net::SocketAddr;
use std::os::unix::process::ExitStatusExt;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus, Stdio};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use clap::ValueEnum;
use fastrand::Rng;
use leaselock_test_support::emulators::Backend;

use crate::lock_kind::LockKind;
use crate::log::CommandLog;
use crate::network_faults::Network;
use crate::process_tracker::ProcessTracker;
use crate::section::RunFacts;
use crate::store_run::StoreRun;
use crate::worker::{NO_CHECKER, REFUSED};

/// A part of the lock that we deliberately break. The checker must detect it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Mutant {
    /// Workers run without the lock, using made-up increasing tokens.
    NoLock,
    /// Nothing stops a worker when its lease is lost (`--on-lost warn`).
    NoWatchdog,
    /// Clock rates differ by more than leases tolerate.
    Clocks,
}

/// One store, and the state that its contenders share.
#[derive(Debug)]
pub(crate) struct StoreSetup<'a> {
    pub(crate) store: &'a StoreRun,
    /// The index that identifies this store to the checker.
    pub(crate) number: usize,
    pub(crate) url: String,
    /// `None` for a directory store or a real bucket.
    pub(crate) network: Option<Network>,
    pub(crate) processes: &'a ProcessTracker,
    /// Path of the CLI binary.
    pub(crate) command: &'a Path,
    pub(crate) checker: SocketAddr,
    /// The working directory of the CLI processes, which also holds their logs.
    pub(crate) directory: PathBuf,
    pub(crate) mutant: Option<Mutant>,
    pub(crate) over: &'a AtomicBool,
    pub(crate) begun: Instant,
    /// The length of a phase, after which contenders move on to the next kinds of lock.
    pub(crate) phase_length: Duration,
}

/// How many recent logs to keep for debugging violations.
const LOGS: usize = 200;
/// How long the watchdog may take to stop a worker whose wrapper has exited.
const WORKER_EXIT_TIMEOUT: Duration = Duration::from_secs(20);
/// Exit codes of `leaselock run` after it loses its lease.
const LOST: [i32; 2] = [120, 121];
/// Exit code of `leaselock run` after a long store outage.
const UNAVAILABLE: i32 = 69;
/// Exit code of `leaselock elect` if its watchdog dies while it's campaigning again.
const UNWATCHED: i32 = 70;
/// The next made-up token for `Mutant::NoLock`.
static INVENTED: AtomicU64 = AtomicU64::new(1);

/// The randomly chosen parameters of one run.
#[derive(Clone, Debug)]
struct Plan {
    ttl: Duration,
    hold: Duration,
    permits: u32,
    /// Whether the run also holds a second lock.
    second: bool,
    stubborn: bool,
    /// The clock's offset in ms, and its rate error in parts per million.
    clock: (i64, i32),
}

impl Plan {
    fn draw(kind: LockKind, backend: Backend, rng: &mut Rng) -> Self {
        // Use longer TTLs on a real bucket, which is far away and may allow only one write per
        // second to an object.
        let shortest_ttl = if backend == Backend::Bucket { 6 } else { 2 };
        let ttl = Duration::from_secs(shortest_ttl + [0, 0, 0, 1, 1, 3][rng.usize(..6)]);
        let hold = match rng.u8(..10) {
            0..4 => Duration::from_millis(rng.u64(50..300)),
            4..7 => ttl.mul_f64(0.3 + 0.7 * rng.f64()),
            _ => ttl.mul_f64(1.2 + rng.f64()),
        };
        let hour = 3_600_000;
        let slight = rng.i64(-5_000..5_000);
        let offsets: &[i64] = match backend {
            // Keep the offset small. Temporary credentials would look expired to a clock that's
            // hours ahead.
            Backend::Bucket => &[0, slight],
            _ => &[0, 0, hour, -hour, 24 * hour, -24 * hour, slight],
        };
        let rates = [0, 0, 5_000, -5_000, 30_000, -30_000];
        let clock = (offsets[rng.usize(..offsets.len())], rates[rng.usize(..rates.len())]);
        let permits = kind.draw_permits(rng);
        let second = kind.draw_second(rng);
        Self { ttl, hold, permits, second, stubborn: rng.u8(..10) < 3, clock }
    }
}

impl StoreSetup<'_> {
    /// Returns the kind of lock currently in `slot`. Each store is offset in the rotation, so
    /// stores use a given kind at different times.
    fn kind(&self, slot: usize) -> LockKind {
        let phase = self.begun.elapsed().div_duration_f64(self.phase_length) as usize;
        LockKind::in_phase(phase + self.number, slot)
    }

    /// Runs the CLI repeatedly until the test ends.
    pub(crate) fn contend(&self, slot: usize, seed: u64) {
        let mut rng = Rng::with_seed(seed);
        while !self.over.load(Ordering::SeqCst) {
            let kind = self.kind(slot);
            let mut plan = Plan::draw(kind, self.store.backend, &mut rng);
            let user = self.store.request(kind.section(), plan.permits);
            if self.mutant.is_some() {
                // Hold long enough for the next worker to find this one still inside.
                plan.hold = plan.ttl * 3;
            }
            match self.run(kind, user, &plan) {
                Ok(true) => {}
                Ok(false) => std::thread::sleep(Duration::from_millis(rng.u64(100..600))),
                Err(error) => {
                    self.store.tally.violation(format!("{user} did not start: {error}"));
                    return;
                }
            }
        }
    }

    /// Runs the CLI once. Returns false if the work had already been done.
    fn run(&self, kind: LockKind, user: usize, plan: &Plan) -> io::Result<bool> {
        let (section, tally) = (kind.section(), &self.store.tally);
        let log = self.log(user);
        let mut command = match self.mutant {
            Some(Mutant::NoLock) => {
                let mut command = Command::new(std::env::current_exe()?);
                let token = INVENTED.fetch_add(1, Ordering::SeqCst);
                command.env("LEASELOCK_TOKEN", token.to_string());
                command
            }
            _ => self.wrapper(kind, user, plan)?,
        };
        command.args(self.worker(section, user, plan));
        command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(File::create(&log)?);
        command.current_dir(&self.directory);
        let start = || self.processes.start(&mut command);
        let child = self.store.start(user, section, plan.ttl, start)?;
        let status = self.processes.wait(child)?.status;
        // The log may be gone if `LOGS` later runs have started since (see below).
        let text = fs::read_to_string(&log).unwrap_or_default();
        if !self.over.load(Ordering::SeqCst) && !self.is_explained(kind, user, status) {
            let lines: Vec<_> = text.lines().collect();
            let end = lines[lines.len().saturating_sub(12)..].join("\n");
            tally.violation(format!("{user} ended with {status}:\n{end}"));
        }
        tally.command_ended(&CommandLog::parse(&text));
        if !self.store.wrapper_ended(user, section, WORKER_EXIT_TIMEOUT) {
            let text =
                format!("the worker of {user} outlived its wrapper by {WORKER_EXIT_TIMEOUT:?}");
            tally.violation(text);
        }
        let worked = !status.success() || self.store.section(section).wrapper_succeeded(user);
        if let Some(old) = user.checked_sub(LOGS) {
            // If that run is still going, the events in its log won't be counted.
            let _ = fs::remove_file(self.log(old));
        }
        Ok(worked)
    }

    fn log(&self, user: usize) -> PathBuf {
        self.directory.join(format!("{user}.log"))
    }

    /// Builds the wrapper's command line, up to and including the worker's path.
    fn wrapper(&self, kind: LockKind, user: usize, plan: &Plan) -> io::Result<Command> {
        let mut command = Command::new(self.command);
        for (name, _) in std::env::vars_os() {
            if name.to_string_lossy().starts_with("LEASELOCK_") {
                command.env_remove(name);
            }
        }
        let (offset, rate) = plan.clock;
        self.store.tally.counts().wrong_clocks += u64::from(plan.clock != (0, 0));
        command.env("LEASELOCK_LOG", "leaselock=debug");
        let rate = match self.mutant {
            Some(Mutant::Clocks) if user.is_multiple_of(2) => -300_000,
            Some(Mutant::Clocks) => 300_000,
            _ => rate,
        };
        command.env("LEASELOCK_TEST_CLOCK", format!("{offset} {rate}"));
        command.env("TMPDIR", &self.directory);
        command.env("LEASELOCK_STORE", &self.url).env("LEASELOCK_CONFIG", "");
        command.args([kind.subcommand(), "--quiet", "--json"]);
        // Keep the store check on a real bucket. `./test bucket` has already stored its result
        // there, and some servers need that result.
        if self.store.backend != Backend::Bucket {
            command.arg("--no-check");
        }
        command.args(["--ttl", &format!("{}ms", plan.ttl.as_millis())]);
        command.args(["--owner", &user.to_string()]);
        if self.mutant == Some(Mutant::NoWatchdog) {
            command.args(["--on-lost", "warn"]);
        }
        command.args(kind.arguments(plan.permits, plan.second));
        command.arg("--").arg(std::env::current_exe()?);
        Ok(command)
    }

    fn worker(&self, section: usize, user: usize, plan: &Plan) -> Vec<String> {
        let mut arguments = vec!["worker".to_owned()];
        for (name, value) in [
            ("--checker", self.checker.to_string()),
            ("--store", self.number.to_string()),
            ("--section", section.to_string()),
            ("--user", user.to_string()),
            ("--hold-ms", plan.hold.as_millis().to_string()),
        ] {
            arguments.extend([name.to_owned(), value]);
        }
        if plan.stubborn {
            arguments.push("--stubborn".to_owned());
        }
        arguments
    }

    /// Whether this exit status is expected, given the injected faults.
    fn is_explained(&self, kind: LockKind, user: usize, status: ExitStatus) -> bool {
        match (status.code(), status.signal()) {
            (Some(0), _) => true,
            (Some(code), _) if code == i32::from(REFUSED) => true,
            // A fault hit this run or the network. Or, in a directory store, a process that was
            // frozen mid-write may have blocked all the others.
            (Some(code), _) if LOST.contains(&code) => true,
            (Some(UNAVAILABLE), _) => self.store.backend.is_http() || kind.retention().is_some(),
            (Some(UNWATCHED), _) => kind == LockKind::Election && self.store.was_disturbed(user),
            (Some(code), _) if code == i32::from(NO_CHECKER) => false,
            // The wrapper or its worker was killed.
            (Some(128..), _) | (None, Some(_)) => self.store.was_disturbed(user),
            _ => false,
        }
    }
}
