//! Contenders: each runs the command again and again for the current lock.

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

/// A part of the lock that is switched off. The checker must detect it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Mutant {
    /// Workers run without the lock, with rising tokens.
    NoLock,
    /// No process ends a worker after its lease (`--on-lost warn`).
    NoWatchdog,
    /// The rates of clocks differ by more than leases allow.
    Clocks,
}

/// One store with everything that its contenders share.
#[derive(Debug)]
pub(crate) struct StoreSetup<'a> {
    pub(crate) store: &'a StoreRun,
    /// The number of the store for the checker.
    pub(crate) number: usize,
    pub(crate) url: String,
    /// `None` for a directory, and for a real bucket.
    pub(crate) network: Option<Network>,
    pub(crate) processes: &'a ProcessTracker,
    /// The path of the command.
    pub(crate) command: &'a Path,
    pub(crate) checker: SocketAddr,
    /// The directory for files and logs of the commands.
    pub(crate) directory: PathBuf,
    pub(crate) mutant: Option<Mutant>,
    pub(crate) over: &'a AtomicBool,
    pub(crate) begun: Instant,
    /// The time until the next kinds of locks are in use.
    pub(crate) turn: Duration,
}

/// The number of logs to keep. They help to find the cause of a violation.
const LOGS: usize = 200;
/// The watchdog ends a worker without a wrapper within this time.
const WORKER_PATIENCE: Duration = Duration::from_secs(20);
/// Exit codes of `leaselock run` after the loss of its lease.
const LOST: [i32; 2] = [120, 121];
/// Its exit code after a long outage of the store.
const UNAVAILABLE: i32 = 69;
/// The exit code of `leaselock elect` when its watchdog ends during another campaign.
const UNWATCHED: i32 = 70;
/// The next token for a worker without a lock.
static INVENTED: AtomicU64 = AtomicU64::new(1);

/// The random choices for one run.
#[derive(Clone, Debug)]
struct Plan {
    ttl: Duration,
    hold: Duration,
    permits: u32,
    /// Whether the run holds a second lock too.
    second: bool,
    stubborn: bool,
    /// The offset of the clock in ms, and the error of its rate in millionths.
    clock: (i64, i32),
}

impl Plan {
    fn draw(kind: LockKind, backend: Backend, rng: &mut Rng) -> Self {
        // A real bucket is far away, and its objects may take only one write a second.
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
            // Temporary credentials would seem to have expired on a clock that is hours ahead.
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
    /// The current kind of lock in this slot. Stores use the kinds at different times.
    fn kind(&self, slot: usize) -> LockKind {
        let turn = self.begun.elapsed().div_duration_f64(self.turn) as usize;
        LockKind::in_turn(turn + self.number, slot)
    }

    /// Runs the command until the end of the test.
    pub(crate) fn contend(&self, slot: usize, seed: u64) {
        let mut rng = Rng::with_seed(seed);
        while !self.over.load(Ordering::SeqCst) {
            let kind = self.kind(slot);
            let mut plan = Plan::draw(kind, self.store.backend, &mut rng);
            let user = self.store.request(kind.section(), plan.permits);
            if self.mutant.is_some() {
                // The next worker must find this one inside.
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

    /// Runs the command once. Returns false if its work was done before.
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
        // After very many later runs, the log may be deleted: see below.
        let text = fs::read_to_string(&log).unwrap_or_default();
        if !self.over.load(Ordering::SeqCst) && !self.is_explained(kind, user, status) {
            let lines: Vec<_> = text.lines().collect();
            let end = lines[lines.len().saturating_sub(12)..].join("\n");
            tally.violation(format!("{user} ended with {status}:\n{end}"));
        }
        tally.command_ended(&CommandLog::parse(&text));
        if !self.store.wrapper_ended(user, section, WORKER_PATIENCE) {
            let text = format!("the worker of {user} outlived its wrapper by {WORKER_PATIENCE:?}");
            tally.violation(text);
        }
        let worked = !status.success() || self.store.section(section).wrapper_succeeded(user);
        if let Some(old) = user.checked_sub(LOGS) {
            // The log of a run that has not ended is not counted then.
            let _ = fs::remove_file(self.log(old));
        }
        Ok(worked)
    }

    fn log(&self, user: usize) -> PathBuf {
        self.directory.join(format!("{user}.log"))
    }

    /// The command up to the path of its worker.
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
        // `./test bucket` has left the result of the check in the bucket, and some servers need it.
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

    /// Whether the faults of the test explain this exit status.
    fn is_explained(&self, kind: LockKind, user: usize, status: ExitStatus) -> bool {
        match (status.code(), status.signal()) {
            (Some(0), _) => true,
            (Some(code), _) if code == i32::from(REFUSED) => true,
            // A fault hit the run or the network. In a directory, a process that froze during a write may
            // have blocked all others.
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
