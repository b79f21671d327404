//! Tests a lock shared by real processes, some of which are killed, frozen or use different
//! options.
//!
//! Each child process reruns this test binary, with its role in an environment variable. Mutual
//! exclusion is checked through a shared file: each holder writes its token there, and must read
//! the same token back as long as its guard is valid.
#![cfg(target_os = "linux")]
#![allow(clippy::unwrap_used, clippy::disallowed_methods, reason = "a test")]

use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use leaselock::{ErrorKind, Store};
use leaselock_test_support::busy::BusyResult;
use rustix::process::{Pid, Signal, kill_process};

const FOLDER: &str = "HOST_TEST_FOLDER";
const SECONDS: &str = "HOST_TEST_SECONDS";
const OWNER: &str = "HOST_TEST_OWNER";
const TTL: &str = "HOST_TEST_TTL";
const HOLD: &str = "HOST_TEST_HOLD_MICROS";

fn variable<T: std::str::FromStr>(name: &str) -> Option<T> {
    std::env::var(name).ok()?.parse().ok()
}

/// A child process that contends for the lock until its time is up, then prints how many times it
/// held the lock.
struct Contender(Child);

impl Contender {
    fn start(folder: &Path, variables: &[(&str, &str)]) -> Self {
        let mut command = Command::new(std::env::current_exe().unwrap());
        command.args(["contend", "--exact", "--ignored", "--nocapture"]);
        command.env(FOLDER, folder).stdout(Stdio::piped());
        Self(command.envs(variables.iter().copied()).spawn().unwrap())
    }

    fn signal(&self, signal: Signal) {
        kill_process(Pid::from_child(&self.0), signal).unwrap();
    }

    /// Waits for the process to exit, and returns how many times it held the lock.
    fn acquisitions(mut self) -> u64 {
        let mut text = String::new();
        std::io::Read::read_to_string(self.0.stdout.as_mut().unwrap(), &mut text).unwrap();
        assert!(self.0.wait().unwrap().success(), "{text}");
        let count = text.lines().find_map(|line| line.split_once("acquisitions ")).unwrap().1;
        count.trim().parse().unwrap()
    }
}

impl Drop for Contender {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// The entry point of a [`Contender`] process.
#[test]
#[ignore = "is a child process of other tests"]
fn contend() {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    runtime.block_on(async {
        let folder = std::path::PathBuf::from(std::env::var_os(FOLDER).unwrap());
        let checker = File::options().read(true).write(true).open(folder.join("checker")).unwrap();
        let last = || {
            let mut bytes = [0; 8];
            checker.read_exact_at(&mut bytes, 0).unwrap();
            u64::from_le_bytes(bytes)
        };
        let url = url::Url::from_directory_path(folder.join("store")).unwrap().to_string();
        let store = Store::builder(url).open().await.unwrap();
        let lock = store.lock("shared").owner(variable(OWNER).unwrap_or(String::new()));
        let lock = lock.ttl(Duration::from_millis(variable(TTL).unwrap()));
        let hold = variable(HOLD).map(Duration::from_micros);
        let end = Instant::now() + Duration::from_secs(variable(SECONDS).unwrap());
        let mut acquisitions = 0;
        while let Some(left) = end.checked_duration_since(Instant::now()) {
            let Some(guard) = lock.acquire_timeout(left).await.acquired() else { break };
            let token = guard.token().get();
            let before = last();
            assert!(before < token || !guard.is_held(), "token {token} after {before}");
            if guard.is_held() {
                checker.write_all_at(&token.to_le_bytes(), 0).unwrap();
            }
            if let Some(hold) = hold {
                tokio::time::sleep(hold).await;
            }
            let after = last();
            assert!(after == token || !guard.is_held(), "token {after} while {token} holds");
            // The lease may be lost, because the test freezes processes for longer than their TTL,
            // even while they hold the lock.
            if let Err(error) = guard.release().await {
                assert_eq!(error.kind(), ErrorKind::Lost, "{error:?}");
                continue;
            }
            acquisitions += 1;
        }
        println!("acquisitions {acquisitions}");
        store.shutdown().await;
    });
}

fn folder() -> tempfile::TempDir {
    let folder = tempfile::tempdir().unwrap();
    std::fs::write(folder.path().join("checker"), [0; 8]).unwrap();
    std::fs::create_dir(folder.path().join("store")).unwrap();
    folder
}

/// Kills and freezes processes at random. One of the processes uses different options.
#[test]
fn holders_exclude_each_other_despite_faults() {
    let folder = folder();
    let start = |number: usize| {
        let hold = ["0", "300", "2000"][number % 3];
        let owner = if number.is_multiple_of(7) { "other" } else { "" };
        let variables = [(SECONDS, "20"), (TTL, "2000"), (HOLD, hold), (OWNER, owner)];
        Contender::start(folder.path(), &variables)
    };
    let mut contenders: Vec<_> = (0..6).map(start).collect();
    let end = Instant::now() + Duration::from_secs(15);
    for round in 0.. {
        std::thread::sleep(Duration::from_millis(fastrand::u64(50..1_500)));
        if Instant::now() > end {
            break;
        }
        let chosen = fastrand::usize(..contenders.len());
        if round % 3 == 0 {
            contenders[chosen] = start(chosen);
        } else {
            contenders[chosen].signal(Signal::STOP);
            std::thread::sleep(Duration::from_millis(fastrand::u64(1..3_000)));
            contenders[chosen].signal(Signal::CONT);
        }
    }
    let counts: Vec<_> = contenders.into_iter().map(Contender::acquisitions).collect();
    assert!(counts.iter().sum::<u64>() > 30, "{counts:?}");
}
