//! Workers increment a counter under a quorum lock across three stores, while one store fails and
//! recovers.
//!
//! Run with `cargo run --example quorum -- [SECONDS]`.
//!
//! By default the stores are directories, and one is made unreachable. With `--emulators` they're
//! servers, and one is killed with SIGKILL and restarted (see `localstack/README.md`).
//!
//! The run fails if:
//!
//! - two workers hold the lock at the same time;
//! - an increment is lost;
//! - a token doesn't increase;
//! - the workers make no progress while the store is down;
//! - a store doesn't take part in the quorum, either at the start or after it recovers.

use std::path::PathBuf;
use std::process::ExitCode;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use leaselock::quorum::{Quorum, QuorumLock};
use leaselock::{FencingToken, ReleaseOutcome, Store};
use leaselock_directory::DirectoryStore;
use leaselock_test_support::bucket::{Bucket, Line};
use leaselock_test_support::exclusion::ExclusionChecker;
use tokio::process::Command;

type Result<T, E = Box<dyn std::error::Error + Send + Sync>> = std::result::Result<T, E>;

const WORKERS: usize = 4;
/// Long enough that a worker doesn't lose its lease on a busy host.
const TTL: Duration = Duration::from_secs(10);
/// Longer than any acquisition should take, even with one store down.
const ACQUIRE_TIMEOUT: Duration = Duration::from_secs(60);

#[tokio::main]
async fn main() -> Result<ExitCode> {
    let arguments: Vec<_> = std::env::args().skip(1).collect();
    let seconds = arguments.iter().find_map(|argument| argument.parse().ok()).unwrap_or(12);
    let emulators = arguments.iter().find_map(|argument| argument.strip_prefix("--emulators"));
    let files = tempfile::tempdir()?;
    let stores = match emulators {
        None => Stores::in_directories(files.path())?,
        Some(scripts) => Stores::on_emulators(scripts, files.path().join("stores")).await?,
    };
    let result = run(&stores, Duration::from_secs(seconds)).await;
    stores.stop().await?;
    let violations = result?;
    for violation in &violations {
        println!("VIOLATION {violation}");
    }
    if violations.is_empty() {
        println!("no violation");
        return Ok(ExitCode::SUCCESS);
    }
    Ok(ExitCode::FAILURE)
}

/// State shared by all workers. Only the quorum lock protects `counter` against lost updates.
#[derive(Default)]
struct Shared {
    counter: AtomicU64,
    /// Number of increments made while holding the lock.
    increments: AtomicU64,
    lost: AtomicU64,
    /// Number of releases that no majority confirmed. This can happen if the holder's entry is on
    /// only two stores and one of them fails.
    unconfirmed: AtomicU64,
    failed: AtomicU64,
    stopped: AtomicBool,
}

async fn run(stores: &Stores, time: Duration) -> Result<Vec<String>> {
    // Using a store for the first time runs the store check, which takes a few seconds. On a busy
    // machine it could take up the whole first phase below, so get it done before we start
    // counting.
    if !all_take_part(stores).await? {
        return Ok(vec!["not all stores take part at the start".into()]);
    }
    let (checker, shared) = (ExclusionChecker::recording(), Arc::new(Shared::default()));
    let mut workers = Vec::new();
    for number in 0..WORKERS {
        // Each worker opens its own store handles, as a separate process would.
        let lock = stores.lock().await?.owner(format!("worker {number}"));
        workers.push(tokio::spawn(work(lock, checker.clone(), Arc::clone(&shared))));
    }
    let increments = || shared.increments.load(Ordering::SeqCst);
    pause(time / 3).await;
    while increments() == 0 && shared.failed.load(Ordering::SeqCst) == 0 {
        pause(Duration::from_millis(100)).await;
    }
    let before = increments();
    println!("three stores: {before} increments");
    // On a busy host, a short outage may end before any increment. If so, retry with a longer one.
    let mut without = increments_during_outage(stores, &shared, time / 3).await?;
    if without == 0 {
        without = increments_during_outage(stores, &shared, ACQUIRE_TIMEOUT).await?;
    }
    pause(time / 3).await;
    shared.stopped.store(true, Ordering::SeqCst);
    for worker in workers {
        worker.await?;
    }
    let summary = checker.summary();
    println!("{summary}; the counter is {}", shared.counter.load(Ordering::SeqCst));
    println!("{} releases without confirmation", shared.unconfirmed.load(Ordering::SeqCst));

    let mut violations = summary.violations.clone();
    let mut check = |holds: bool, text: String| violations.extend((!holds).then_some(text));
    let (count, lost) = (shared.counter.load(Ordering::SeqCst), shared.lost.load(Ordering::SeqCst));
    check(
        count == increments(),
        format!("{} increments, but the counter is {count}", increments()),
    );
    check(lost == 0, format!("the lock was lost {lost} times"));
    let failed = shared.failed.load(Ordering::SeqCst);
    check(failed == 0, format!("{failed} acquisitions failed"));
    check(before > 0, "no increment with all stores".into());
    check(without > 0, "no increment without one store".into());
    check(all_take_part(stores).await?, "the third store does not take part again".into());
    Ok(violations)
}

/// Takes one store down for `time`, and returns how many increments the workers made meanwhile.
async fn increments_during_outage(stores: &Stores, shared: &Shared, time: Duration) -> Result<u64> {
    println!("now one store fails");
    let back = stores.interrupt_one(time).await?;
    let before = shared.increments.load(Ordering::SeqCst);
    pause(time).await;
    let during = shared.increments.load(Ordering::SeqCst) - before;
    println!("two stores: {during} increments");
    back.await??;
    println!("the third store is back");
    Ok(during)
}

async fn work(lock: QuorumLock, checker: ExclusionChecker, shared: Arc<Shared>) {
    while !shared.stopped.load(Ordering::SeqCst) {
        let guard = match lock.acquire_timeout(ACQUIRE_TIMEOUT).await {
            Ok(guard) => guard,
            other => {
                println!("not acquired: {other:?}");
                shared.failed.fetch_add(1, Ordering::SeqCst);
                continue;
            }
        };
        let hold = checker.enter(guard.token().get());
        // This read-modify-write is deliberately racy: a concurrent holder would lose an increment.
        let count = shared.counter.load(Ordering::SeqCst);
        pause(Duration::from_millis(2)).await;
        if guard.is_held() {
            shared.counter.store(count + 1, Ordering::SeqCst);
            shared.increments.fetch_add(1, Ordering::SeqCst);
        }
        drop(hold);
        let outcome = match guard.release().await {
            Ok(ReleaseOutcome::Released) => continue,
            Ok(ReleaseOutcome::Unconfirmed) => &shared.unconfirmed,
            Err(_) => &shared.lost,
        };
        outcome.fetch_add(1, Ordering::SeqCst);
    }
}

/// Acquires the lock, and returns whether the new holder's entry soon appears on every store.
async fn all_take_part(stores: &Stores) -> Result<bool> {
    let lock = stores.lock().await?;
    let guard = lock.acquire().await?;
    let mut count = 0;
    for _ in 0..300 {
        let has_entry = |info: &leaselock::inspect::LockInfo| -> Option<FencingToken> {
            Some(info.holders.first()?.token)
        };
        let members = lock.inspect().await?.members;
        let infos = members.iter().filter_map(|member| member.result.as_ref().ok());
        count = infos.filter(|info| has_entry(info) == Some(guard.token())).count();
        if count == members.len() {
            break;
        }
        pause(Duration::from_millis(100)).await;
    }
    println!("{count} of 3 stores have the entry of the last holder");
    guard.release().await?;
    Ok(count == 3)
}

/// Three stores, one of which can be taken down.
enum Stores {
    Directories([Bucket; 3]),
    Emulators { scripts: PathBuf, files: PathBuf, urls: Vec<String>, prefix: String },
}

/// The emulators to run. The first is the one we kill with SIGKILL, and its records survive.
const EMULATORS: [&str; 3] = ["ministack", "minio", "azurite"];

impl Stores {
    fn in_directories(root: &std::path::Path) -> Result<Self> {
        let open = |name: &str| DirectoryStore::create(root.join(name));
        let remote = |store: DirectoryStore| Bucket::new(Arc::new(store));
        Ok(Self::Directories([remote(open("a")?), remote(open("b")?), remote(open("c")?)]))
    }

    /// Starts fresh servers for this run. `scripts` is the text after `--emulators`: either empty,
    /// or `=DIRECTORY` to say where the scripts are.
    async fn on_emulators(scripts: &str, files: PathBuf) -> Result<Self> {
        let default = PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("localstack");
        let scripts = scripts.strip_prefix('=').map_or(default, PathBuf::from);
        let prefix = format!("quorum-{}", std::process::id());
        let mut this = Self::Emulators { scripts, files, urls: Vec::new(), prefix };
        this.script("up.sh", &EMULATORS)?.status().await?;
        let exports = this.script("env.sh", &[])?.output().await?.stdout;
        let exports = String::from_utf8(exports)?;
        if let Self::Emulators { urls, .. } = &mut this {
            for name in EMULATORS {
                let variable = format!("export LEASELOCK_TEST_{}='", name.to_uppercase());
                let mut lines = exports.lines().filter_map(|line| line.strip_prefix(&variable));
                let url = lines.next().ok_or_else(|| format!("{name} is not running"))?;
                urls.push(url.trim_end_matches('\'').to_owned());
            }
        }
        Ok(this)
    }

    fn script(&self, name: &str, arguments: &[&str]) -> Result<Command> {
        let Self::Emulators { scripts, files, .. } = self else {
            return Err("directories have no scripts".into());
        };
        let mut command = Command::new(scripts.join(name));
        command.args(arguments);
        command.env("LEASELOCK_LOCALSTACK_DIR", files).env("LEASELOCK_LOCALSTACK_KEEP", "1");
        Ok(command)
    }

    async fn lock(&self) -> Result<QuorumLock> {
        let mut stores = Vec::new();
        match self {
            Self::Directories(directories) => {
                for directory in directories {
                    let store = Store::from_object_store(directory.as_store());
                    stores.push(store.check_preconditions(false).open().await?);
                }
            }
            Self::Emulators { urls, prefix, .. } => {
                for url in urls {
                    stores.push(Store::builder(url).prefix(prefix).open().await?);
                }
            }
        }
        Ok(Quorum::new(stores)?.lock("examples/quorum").ttl(TTL))
    }

    /// Stops the first store, and returns a task that finishes once it has restarted the store
    /// after `time`.
    async fn interrupt_one(&self, time: Duration) -> Result<tokio::task::JoinHandle<Result<()>>> {
        Ok(match self {
            Self::Directories(directories) => {
                let directory = directories[0].clone();
                directory.set_line(Line::Down);
                tokio::spawn(async move {
                    pause(time).await;
                    directory.set_line(Line::Up);
                    Ok(())
                })
            }
            Self::Emulators { .. } => {
                let after = time.as_secs_f64().to_string();
                let mut restart = self.script("restart.sh", &["--after", &after, EMULATORS[0]])?;
                tokio::spawn(async move {
                    let status = restart.status().await?;
                    if status.success() { Ok(()) } else { Err(format!("{status}").into()) }
                })
            }
        })
    }

    async fn stop(&self) -> Result<()> {
        if let Self::Emulators { .. } = self {
            self.script("down.sh", &[])?.status().await?;
        }
        Ok(())
    }
}

#[allow(clippy::disallowed_methods, reason = "workers take real time")]
async fn pause(time: Duration) {
    tokio::time::sleep(time).await;
}
