//! Tests mutual exclusion. Several loops increment a counter under a lock, while their *wrappers*
//! (the `leaselock run` processes) are killed or frozen.
//!
//! The counter is a ledger file. Each increment replaces it with a copy that has one more line,
//! `number token`. We detect violations in three ways:
//!
//! - A lost increment leaves a successful run's token missing from the ledger.
//! - Two concurrent increments produce a repeated number.
//! - Each increment creates a mark while it runs, and checks for another increment's mark.

use std::collections::BTreeSet;
use std::fs;
use std::process::{Child, Stdio};
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::thread;
use std::time::Duration;

use leaselock_test_support::emulators::Backend;
use leaselock_test_support::proxy::Fault;
use leaselock_test_support::timing::{EXPIRING_TTL, STALL_PROOF_TTL};
use nix::sys::signal::{Signal, kill};
use nix::sys::wait::{Id, WaitPidFlag, waitid};
use nix::unistd::Pid;
use tempfile::TempDir;

use crate::support::{boot, leaselock};

/// The script for one increment. Its mark is a symlink whose target holds its pid: creating a
/// symlink is atomic, and the pid lets others check whether the process is still alive.
const INCREMENT: &str = r#"
read -r _ _ _ wrapper _ < /proc/$PPID/stat
mark="$$:$wrapper"
until ln -s "$mark" inside 2>/dev/null; do
    other=$(readlink inside) || continue
    pid=${other%%:*}
    state=$(sed 's/.*) \(.\).*/\1/' "/proc/$pid/stat" 2>/dev/null)
    case $state in
        # A paused increment never continues after another one: it would lose its mark.
        ''|Z|X|T) ;;
        *) echo "$mark beside $other ($state)" >> overlaps ;;
    esac
    rm -f inside
done
[ -e ledger ] || : > ledger
cp ledger "next.$$"
sleep "$1"
echo "$(($(wc -l < "next.$$") + 1)) $LEASELOCK_TOKEN" >> "next.$$"
mv "next.$$" ledger
[ "$(readlink inside)" = "$mark" ] || echo "$mark lost its mark" >> overlaps
rm -f inside
"#;

/// The number of concurrent loops that repeatedly take the lock.
const LOOPS: usize = 8;
/// The loops run for at least this long, and then until enough has happened or `LONGEST` is
/// reached.
const SHORTEST: Duration = Duration::from_secs(4);
const LONGEST: Duration = Duration::from_secs(100);

/// The fault to inject while the loops run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Trouble {
    None,
    /// Send SIGKILL to a random wrapper.
    Killer,
    /// Freeze a random wrapper with SIGSTOP, for longer than its TTL.
    Freezer,
    /// The store responds with 503, or commits a write and drops the response.
    Storm,
}

struct Contest<'a> {
    backend: Backend,
    url: &'a str,
    trouble: Trouble,
    files: TempDir,
    /// The pids of the running wrappers.
    wrappers: Mutex<BTreeSet<i32>>,
    over: AtomicBool,
    succeeded: Mutex<BTreeSet<u64>>,
    /// The number of runs that exited with 120 or 121, or were killed by SIGKILL.
    disturbed: AtomicUsize,
    /// How many times we signalled a wrapper in the middle of its increment.
    hits: AtomicUsize,
}

impl Contest<'_> {
    /// Whether enough has happened for the result to be meaningful. This takes longer on a slow
    /// host.
    fn is_enough(&self, began: Duration) -> bool {
        let passed = boot() - began;
        if passed > LONGEST {
            return true;
        }
        let had_trouble = match self.trouble {
            Trouble::None | Trouble::Storm => true,
            // `hits` alone doesn't prove that a run was disturbed: a wrapper that's frozen just as
            // its increment ends may still succeed.
            Trouble::Killer | Trouble::Freezer => {
                self.hits.load(Ordering::Relaxed) >= 2 && self.disturbed.load(Ordering::Relaxed) > 0
            }
        };
        let increments = self.succeeded.lock().unwrap().len();
        passed > SHORTEST && had_trouble && increments >= 2 * LOOPS
    }

    fn run(&self) {
        fs::write(self.files.path().join("increment"), INCREMENT).unwrap();
        let began = boot();
        thread::scope(|scope| {
            let workers: Vec<_> = (0..LOOPS)
                .map(|worker| {
                    scope.spawn(move || {
                        let mut round = worker;
                        while !self.is_enough(began) {
                            self.once(round);
                            round += 1;
                        }
                    })
                })
                .collect();
            let trouble = scope.spawn(|| self.make_trouble());
            let ended: Vec<_> = workers.into_iter().map(|worker| worker.join()).collect();
            self.over.store(true, Ordering::Release);
            trouble.join().unwrap();
            assert!(ended.iter().all(Result::is_ok));
        });
        self.judge();
    }

    fn once(&self, round: usize) {
        // Make some increments long enough for a killed or frozen wrapper's lease to expire.
        let long = self.trouble != Trouble::None && round.is_multiple_of(4);
        let sleep = if long { EXPIRING_TTL * 5 / 4 } else { Duration::from_millis(20) };
        // Without faults every run must succeed, so the lease has to survive a host stall.
        let ttl = if self.trouble == Trouble::None { STALL_PROOF_TTL } else { EXPIRING_TTL };
        let ttl = humantime::format_duration(ttl).to_string();
        let mut command = leaselock(self.url, self.files.path());
        command.args(["run", "--quiet", "--json", "--no-check", "--ttl", &ttl, "counter", "--"]);
        command.args(["sh", "increment", &sleep.as_secs_f64().to_string()]);
        command.stdout(Stdio::null()).stderr(Stdio::piped());
        let child = {
            let mut wrappers = self.wrappers.lock().unwrap();
            let child = command.spawn().unwrap();
            wrappers.insert(number(&child));
            child
        };
        let pid = number(&child);
        let output = self.wait(child);
        let text = String::from_utf8_lossy(&output.stderr).into_owned();
        match output.status.code() {
            Some(0) => {
                let report: serde_json::Value =
                    serde_json::from_str(text.lines().last().unwrap_or_default()).unwrap();
                self.succeeded.lock().unwrap().insert(report["token"].as_u64().unwrap());
            }
            None | Some(120 | 121) if self.trouble != Trouble::None => {
                self.disturbed.fetch_add(1, Ordering::Relaxed);
            }
            code => panic!("{pid} ended with {code:?}: {text}"),
        }
    }

    /// Waits for a wrapper to exit. Removes it from `wrappers` before reaping it, so that we never
    /// signal a reused pid.
    fn wait(&self, child: Child) -> std::process::Output {
        let pid = number(&child);
        waitid(Id::Pid(Pid::from_raw(pid)), WaitPidFlag::WEXITED | WaitPidFlag::WNOWAIT).unwrap();
        self.wrappers.lock().unwrap().remove(&pid);
        child.wait_with_output().unwrap()
    }

    fn make_trouble(&self) {
        let mut turn = 0;
        let kills = matches!(self.trouble, Trouble::Killer | Trouble::Freezer);
        while kills && !self.over.load(Ordering::Acquire) {
            // Slow down after a while. Each killed waiter blocks the queue for up to a TTL, so at
            // the initial rate hardly any increment would finish.
            thread::sleep(if turn < 24 { EXPIRING_TTL / 4 } else { EXPIRING_TTL * 2 });
            turn += 1;
            match self.trouble {
                Trouble::None | Trouble::Storm => {}
                Trouble::Killer => drop(self.victim(turn, Signal::SIGKILL)),
                Trouble::Freezer => {
                    if let Some(victim) = self.victim(turn, Signal::SIGSTOP) {
                        thread::sleep(EXPIRING_TTL * 6 / 5);
                        self.signal(victim, Signal::SIGCONT);
                    }
                }
            }
        }
    }

    /// Signals a wrapper, and returns its pid. On even turns, prefers the one whose increment is
    /// running.
    fn victim(&self, turn: usize, signal: Signal) -> Option<i32> {
        let end = boot() + EXPIRING_TTL / 4;
        while turn.is_multiple_of(2) && boot() < end {
            let wrappers = self.wrappers.lock().unwrap();
            if let Some(inside) = self.inside().filter(|pid| wrappers.contains(pid)) {
                self.hits.fetch_add(1, Ordering::Relaxed);
                kill(Pid::from_raw(inside), signal).unwrap();
                return Some(inside);
            }
            drop(wrappers);
            thread::sleep(Duration::from_millis(1));
        }
        let wrappers = self.wrappers.lock().unwrap();
        let victim = *wrappers.iter().nth(turn * 7 % wrappers.len().max(1))?;
        kill(Pid::from_raw(victim), signal).unwrap();
        Some(victim)
    }

    /// Returns the pid of the wrapper whose increment is running.
    fn inside(&self) -> Option<i32> {
        let mark = fs::read_link(self.files.path().join("inside")).ok()?;
        mark.to_str()?.split(':').nth(1)?.parse().ok()
    }

    fn signal(&self, pid: i32, signal: Signal) {
        if self.wrappers.lock().unwrap().contains(&pid) {
            kill(Pid::from_raw(pid), signal).unwrap();
        }
    }

    fn judge(&self) {
        let read = |name: &str| fs::read_to_string(self.files.path().join(name));
        assert_eq!(read("overlaps").unwrap_or_default(), "", "two were inside at once");
        let ledger = read("ledger").unwrap();
        let mut tokens = Vec::new();
        for (index, line) in ledger.lines().enumerate() {
            let (number, token) = line.split_once(' ').unwrap();
            assert_eq!(number.parse(), Ok(index + 1), "{ledger}");
            tokens.push(token.parse::<u64>().unwrap());
        }
        assert!(tokens.is_sorted_by(|one, next| one < next), "tokens must rise: {tokens:?}");
        let written: BTreeSet<_> = tokens.into_iter().collect();
        let succeeded = self.succeeded.lock().unwrap();
        let lost: Vec<_> = succeeded.difference(&written).collect();
        assert!(lost.is_empty(), "increments were lost: {lost:?}");
        // The test proves nothing if nothing happened.
        let disturbed = self.disturbed.load(Ordering::Relaxed);
        let hits = self.hits.load(Ordering::Relaxed);
        eprintln!(
            "{} {:?}: {} increments, {} of them reported, {disturbed} runs disturbed, \
             {hits} inside",
            self.backend,
            self.trouble,
            written.len(),
            succeeded.len(),
        );
        assert!(written.len() >= LOOPS);
        match self.trouble {
            Trouble::None => assert_eq!(written.len(), succeeded.len()),
            Trouble::Killer | Trouble::Freezer => assert!(disturbed > 0 && hits > 0),
            Trouble::Storm => {}
        }
    }
}

fn number(child: &Child) -> i32 {
    i32::try_from(child.id()).unwrap()
}

fn contest(backend: Backend, trouble: Trouble) {
    let url = backend.fresh_url();
    let storm = (trouble == Trouble::Storm).then(|| url.proxied());
    if let Some((proxy, _)) = &storm {
        let faults = [
            Fault::Status(503),
            Fault::CommitThenStatus(503),
            Fault::CommitThenClose,
            Fault::CommitThenReset,
        ];
        proxy.random(7, 150, &faults);
    }
    Contest {
        backend,
        url: storm.as_ref().map_or(url.as_str(), |(_, url)| url),
        trouble,
        files: TempDir::new().unwrap(),
        wrappers: Mutex::default(),
        over: AtomicBool::new(false),
        succeeded: Mutex::default(),
        disturbed: AtomicUsize::new(0),
        hits: AtomicUsize::new(0),
    }
    .run();
    if let Some((proxy, _)) = &storm {
        assert!(
            proxy.log().iter().any(|entry| entry.fault != "Pass"),
            "the proxy injected no fault"
        );
    }
}

on_store!(file File:
    no_increment_is_lost,
    no_increment_is_lost_when_wrappers_are_killed,
    #[ignore = "slow"]
    no_increment_is_lost_when_wrappers_are_frozen,
);

on_every_emulator!(
    #[ignore = "needs an emulator"]
    no_increment_is_lost,
    #[ignore = "slow, and needs an emulator"]
    no_increment_is_lost_when_wrappers_are_killed,
    #[ignore = "slow, and needs an emulator"]
    no_increment_is_lost_when_wrappers_are_frozen,
    #[ignore = "slow, and needs an emulator"]
    no_increment_is_lost_during_store_errors,
);

fn no_increment_is_lost(backend: Backend) {
    contest(backend, Trouble::None);
}

fn no_increment_is_lost_when_wrappers_are_killed(backend: Backend) {
    contest(backend, Trouble::Killer);
}

fn no_increment_is_lost_when_wrappers_are_frozen(backend: Backend) {
    contest(backend, Trouble::Freezer);
}

fn no_increment_is_lost_during_store_errors(backend: Backend) {
    contest(backend, Trouble::Storm);
}
