//! The simulation's command-line program. See `verify/README.md` for usage.
//!
//! With `--seeds`, it runs many seeds on several threads, prints their event counts, and shrinks
//! the first seed that failed. With `--seed`, it replays one run, and prints and draws the
//! timeline.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::process::ExitCode;
use std::sync::Mutex;
use std::sync::PoisonError;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use clap::{Parser, ValueEnum};
use leaselock_sim::{Counts, Mutant, Options, Outcome, draw, missing, run, shrink, table};

/// The history check recurses once per event, and steady traffic produces thousands in a row.
const STACK_SIZE: usize = 256 << 20;

const TIMELINE_HELP: &str = "\
Reading a timeline:
  Each line shows the true time in seconds, the process and the event. `u1` is a user (a task that
  acquires locks), and `#8` is a request. Replays differ only in the names of tickets (waiters'
  places in a queue), which contain the real host name and pid.

  Read backwards from the violation. The plans below the timeline describe each process. Rates are
  in millionths, so a clock with the rate 1080000 runs 8 % fast.

  If the time jumps by 5,400 s, the run has pruners, and its users idle for that long to let the
  records age. Each pruner start is a fault that shrinking can remove. Late deletes and creates
  aren't, because world/pruning.rs chooses them when the request is sent.

  If a `OncePlan` line follows the timeline, names starting with `delta` are keys, configured by
  plan/keys.rs. Their records show the result, the failed attempts and the period. `r7` is the
  result of call `c7`. A period's start is given in seconds of true time since the run began.

  If a `BatchPlan` line follows the timeline, all users work on the batch `import`, configured by
  plan/batch.rs. `c7` is a call to `each`, and its list contains item indices (plan/items.rs). A
  line such as `u1 runs file 7` marks the start of an attempt.

  If a `Scene` line follows the timeline, all processes contend for one lock on an uneven network,
  and each process's plan has its own latency. plan/uneven.rs describes these scenes. Latencies and
  stalls aren't faults, so shrinking doesn't remove them.

  Every replay also draws its timeline (see --svg). Open it in a browser. Each user has a lane
  showing when it waits and holds, with its process's requests below. Marks show the faults.";

/// Simulates the library in virtual time, with faults, and checks its guarantees
#[derive(Debug, Parser)]
#[command(after_long_help = TIMELINE_HELP)]
struct Arguments {
    /// How many seeds to run
    #[arg(long, default_value_t = STANDARD)]
    seeds: u64,
    /// First seed to run
    #[arg(long, default_value_t = 0)]
    from: u64,
    /// Runs only this seed and prints its timeline
    #[arg(long)]
    seed: Option<u64>,
    /// Applies only the seed's faults with these numbers
    #[arg(long, value_delimiter = ',', requires = "seed", num_args = 0..)]
    keep: Option<Vec<usize>>,
    /// Number of threads
    #[arg(long, default_value_t = 2)]
    jobs: usize,
    /// Lets clock rates differ by more than the protocol tolerates
    #[arg(long)]
    rates_beyond: bool,
    /// Runs an `each` batch in every seed
    #[arg(long)]
    only_each: bool,
    /// Runs a scheduled job with a cursor in every seed
    #[arg(long, conflicts_with = "only_each")]
    only_cursors: bool,
    /// Makes the store misbehave in this way
    #[arg(long, value_enum)]
    mutant: Option<StoreFault>,
    /// Stops at the first violation and prints only its seed
    #[arg(long)]
    until_violation: bool,
    /// Stops after this many violations
    #[arg(long, default_value_t = 10)]
    violations: usize,
    /// Checks the histories of every Nth seed only
    #[arg(long, default_value_t = 1)]
    histories_of: u64,
    /// Where to write the timeline drawing [default: target/sim-SEED.svg]
    #[arg(long)]
    svg: Option<PathBuf>,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum StoreFault {
    ReusedEtag,
    IgnoredIfMatch,
    PlainDelete,
}

/// Enough seeds for every required event to occur (see [`missing`]).
const STANDARD: u64 = 5000;

fn main() -> ExitCode {
    let arguments = Arguments::parse();
    if !cfg!(tokio_unstable) {
        eprintln!(
            "warning: this build cannot seed tokio, so a rare seed may not repeat. \
             Use `cargo sim`. If you set RUSTFLAGS, add `--cfg tokio_unstable` to it."
        );
    }
    // Silence the panic hook, because a panic is reported as a violation.
    std::panic::set_hook(Box::new(|_| {}));
    match arguments.seed {
        Some(seed) => one(seed, &arguments),
        None => many(&arguments),
    }
}

fn options(arguments: &Arguments) -> Options {
    Options {
        keep: arguments.keep.clone(),
        only_each: arguments.only_each,
        only_cursors: arguments.only_cursors,
        rates_beyond: arguments.rates_beyond,
        mutant: arguments.mutant.map(|fault| match fault {
            StoreFault::ReusedEtag => Mutant::ReusedEtag,
            StoreFault::IgnoredIfMatch => Mutant::IgnoredIfMatch,
            StoreFault::PlainDelete => Mutant::PlainDelete,
        }),
        timeline: arguments.seed.is_some(),
        histories_of: arguments.histories_of,
    }
}

fn one(seed: u64, arguments: &Arguments) -> ExitCode {
    let outcome = run(seed, &options(arguments));
    show(&outcome, arguments);
    match &outcome.violation {
        None => ExitCode::SUCCESS,
        Some(violation) => {
            println!("seed {seed}: {violation}");
            ExitCode::FAILURE
        }
    }
}

/// Prints a run's timeline, and draws it as an SVG file.
fn show(outcome: &Outcome, arguments: &Arguments) {
    let Some(timeline) = &outcome.timeline else { return };
    print!("{timeline}");
    for line in &outcome.participants {
        println!("{line}");
    }
    for (number, fault) in outcome.faults.iter().enumerate() {
        println!("fault {number}: {fault}");
    }
    println!("trace {:016x}, {} events", outcome.trace, outcome.events);
    let place = arguments
        .svg
        .clone()
        .unwrap_or_else(|| PathBuf::from(format!("target/sim-{}.svg", outcome.seed)));
    match std::fs::write(&place, draw(timeline)) {
        Ok(()) => println!("drawn in {}", place.display()),
        Err(error) => println!("not drawn in {}: {error}", place.display()),
    }
}

/// Totals over many runs.
#[derive(Default)]
struct Sum {
    counts: Counts,
    events: u64,
    done: u64,
    /// The combined digest of all traces, independent of their order.
    digest: u64,
    /// Failed runs, sorted by seed so that the first one doesn't depend on thread scheduling.
    failed: BTreeMap<u64, Outcome>,
}

#[allow(clippy::disallowed_methods, reason = "measures how fast the simulation itself is")]
fn many(arguments: &Arguments) -> ExitCode {
    let began = Instant::now();
    let sum = run_all(arguments, &options(arguments));
    report(&sum, began.elapsed());
    let Some((seed, outcome)) = sum.failed.first_key_value() else {
        let missing = missing(&sum.counts, &options(arguments));
        if missing.is_empty() || arguments.mutant.is_some() {
            return ExitCode::SUCCESS;
        }
        println!("never happened: {}", missing.join(", "));
        // A short run can't be expected to cover every event.
        return if sum.done < STANDARD { ExitCode::SUCCESS } else { ExitCode::FAILURE };
    };
    if arguments.until_violation {
        println!("caught at seed {seed}");
        println!("{}", outcome.violation.as_ref().map_or_default(ToString::to_string));
        return ExitCode::FAILURE;
    }
    for (seed, outcome) in &sum.failed {
        let violation = outcome.violation.as_ref().map_or_default(ToString::to_string);
        println!("seed {seed}: {violation}");
    }
    explain(outcome, arguments);
    ExitCode::FAILURE
}

/// Shrinks a failed run's fault schedule, and prints the result.
fn explain(outcome: &Outcome, arguments: &Arguments) {
    let shrunk = shrink(outcome, &options(arguments));
    show(&shrunk.outcome, arguments);
    if let Some(violation) = &shrunk.outcome.violation {
        println!("seed {}: {violation}", outcome.seed);
    }
    let keep: Vec<_> = shrunk.keep.iter().map(ToString::to_string).collect();
    let beyond = if arguments.rates_beyond { " --rates-beyond" } else { "" };
    let each = if arguments.only_each { " --only-each" } else { "" };
    let cursors = if arguments.only_cursors { " --only-cursors" } else { "" };
    let mutant = match arguments.mutant.and_then(|fault| fault.to_possible_value()) {
        Some(value) => format!(" --mutant {}", value.get_name()),
        None => String::new(),
    };
    println!(
        "repeat with: --seed {} --keep {}{beyond}{each}{cursors}{mutant}",
        outcome.seed,
        keep.join(",")
    );
}

fn run_all(arguments: &Arguments, options: &Options) -> Sum {
    let sum = Mutex::new(Sum::default());
    let next = AtomicU64::new(arguments.from);
    let end = arguments.from + arguments.seeds;
    let stop = AtomicBool::new(false);
    thread::scope(|scope| {
        for _ in 0..arguments.jobs.max(1) {
            let worker = thread::Builder::new().stack_size(STACK_SIZE);
            let started = worker.spawn_scoped(scope, || {
                loop {
                    let seed = next.fetch_add(1, Ordering::Relaxed);
                    if seed >= end || stop.load(Ordering::Relaxed) {
                        return;
                    }
                    let outcome = run(seed, options);
                    let mut sum = sum.lock().unwrap_or_else(PoisonError::into_inner);
                    sum.counts.merge(outcome.counts.clone());
                    sum.events += outcome.events;
                    sum.done += 1;
                    sum.digest ^= outcome.trace.rotate_left((seed % 64) as u32);
                    if let Some(violation) = &outcome.violation {
                        // Report it now, rather than only at the end of a long run.
                        if !arguments.until_violation {
                            eprintln!("found seed {seed}: {violation}");
                        }
                        sum.failed.insert(seed, outcome);
                    }
                    if arguments.until_violation && !sum.failed.is_empty()
                        || sum.failed.len() >= arguments.violations
                    {
                        stop.store(true, Ordering::Relaxed);
                    }
                }
            });
            started.expect("starts a thread");
        }
    });
    sum.into_inner().unwrap_or_else(PoisonError::into_inner)
}

fn report(sum: &Sum, took: Duration) {
    print!("{}", table(&sum.counts));
    let seconds = took.as_secs_f64();
    println!(
        "{} seeds, {} events in {seconds:.1} s: {:.0} seeds per second; digest {:016x}",
        sum.done,
        sum.events,
        sum.done as f64 / seconds,
        sum.digest
    );
}
