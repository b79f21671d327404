//! The rate and the delay of hand-offs between the contenders for one lock:
//! `cargo run --profile bench --example handoff`. Options are `--store URL`, `--seconds N`, `--tasks N` and
//! `--hold MILLISECONDS`.
//!
//! Measures three cases: hand-offs inside this process, then through the store, then between store handles
//! that queue as separate processes do. Those wake each other, as the processes of one host do. For separate
//! hosts, see `benches/run.sh --only handoff`.
//!
//! Hold times are random, with a mean of `--hold`. The default is 0.

use std::time::{Duration, Instant};

use leaselock::{FencingToken, Lock};

struct Options {
    store: Option<String>,
    seconds: u64,
    tasks: usize,
    hold: Duration,
}

/// One time that a task held the lock.
struct Hold {
    token: FencingToken,
    from: Instant,
    to: Instant,
}

#[tokio::main(flavor = "multi_thread", worker_threads = 2)]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let options = options()?;
    let directory = tempfile::tempdir()?;
    let default = url::Url::from_directory_path(directory.path()).map_err(|()| "no path")?;
    let url = options.store.clone().unwrap_or_else(|| default.to_string());
    let store = leaselock::open(&url).await?;
    for local in [true, false] {
        let lock = store.lock(if local { "inside" } else { "outside" }).local_handoff(local);
        let case = if local { "inside the process" } else { "through the store " };
        report(case, contend(vec![lock; options.tasks], &options).await?);
    }
    store.shutdown().await;
    let mut stores = Vec::new();
    for _ in 0..options.tasks {
        stores.push(leaselock::open(&url).await?);
    }
    let locks = stores.iter().map(|store| store.lock("queued").fair()).collect();
    report("through the queue ", contend(locks, &options).await?);
    for store in stores {
        store.shutdown().await;
    }
    Ok(())
}

fn report(case: &str, (holds, took): (Vec<Hold>, Duration)) {
    let pairs = holds.windows(2);
    let mut delays: Vec<_> = pairs.map(|pair| pair[1].from.duration_since(pair[0].to)).collect();
    delays.sort_unstable();
    let percentile =
        |percent: usize| delays.get(delays.len() * percent / 100).copied().unwrap_or_default();
    let rate = holds.len() as f64 / took.as_secs_f64();
    println!(
        "{case}: {rate:.0} acquisitions/s, hand-off {:?}, p99 {:?}",
        percentile(50),
        percentile(99)
    );
}

#[allow(clippy::disallowed_methods, reason = "measures real time")]
async fn contend(
    locks: Vec<Lock>,
    options: &Options,
) -> Result<(Vec<Hold>, Duration), Box<dyn std::error::Error>> {
    let began = Instant::now();
    let (hold, end) = (options.hold, began + Duration::from_secs(options.seconds));
    let mut tasks = Vec::new();
    for lock in locks {
        tasks.push(tokio::spawn(async move {
            let mut holds = Vec::new();
            while Instant::now() < end {
                let guard = lock.acquire().await?;
                let (token, from) = (guard.token(), Instant::now());
                if !hold.is_zero() {
                    tokio::time::sleep(hold.mul_f64(fastrand::f64() * 2.0)).await;
                }
                holds.push(Hold { token, from, to: Instant::now() });
                guard.release().await?;
            }
            Ok::<_, leaselock::Error>(holds)
        }));
    }
    let mut all = Vec::new();
    for task in tasks {
        let holds = task.await??;
        assert!(holds.is_sorted_by_key(|hold| hold.token), "tokens of one task must rise");
        all.extend(holds);
    }
    let took = began.elapsed();
    all.sort_unstable_by_key(|hold| hold.token);
    let rises = |one: &Hold, next: &Hold| one.token < next.token;
    assert!(all.is_sorted_by(rises), "a token was issued twice");
    Ok((all, took))
}

fn options() -> Result<Options, Box<dyn std::error::Error>> {
    let mut options = Options { store: None, seconds: 1, tasks: 8, hold: Duration::ZERO };
    let mut arguments = std::env::args().skip(1);
    while let Some(name) = arguments.next() {
        let value = arguments.next().ok_or_else(|| format!("{name} needs a value"))?;
        match name.as_str() {
            "--store" => options.store = Some(value),
            "--seconds" => options.seconds = value.parse()?,
            "--tasks" => options.tasks = value.parse()?,
            "--hold" => options.hold = Duration::from_millis(value.parse()?),
            _ => return Err(format!("unknown option {name}").into()),
        }
    }
    Ok(options)
}
