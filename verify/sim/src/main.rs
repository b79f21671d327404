//! The command that runs the simulation. `verify/README.md` shows how to use it.
//!
//! With `--seeds` it runs many seeds on several threads, prints what happened in them, and shrinks
//! the first one that failed. With `--seed` it replays one run, and prints and draws its timeline.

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

/// The check of a history recurses once for each event, and steady traffic has thousands in a row.
const STACK_SIZE: usize = 256 << 20;

/// Simulates the library in virtual time, with faults, and checks its promises
#[derive(Debug, Parser)]
struct Arguments {
    /// How many seeds to run
    #[arg(long, default_value_t = STANDARD)]
    seeds: u64,
    /// First seed
    #[arg(long, default_value_t = 0)]
    from: u64,
    /// Runs only this seed and prints its timeline
    #[arg(long)]
    seed: Option<u64>,
    /// Applies only these faults of the seed, by number
    #[arg(long, value_delimiter = ',', requires = "seed", num_args = 0..)]
    keep: Option<Vec<usize>>,
    /// Number of threads
    #[arg(long, default_value_t = 2)]
    jobs: usize,
    /// Lets clock rates differ by more than the protocol tolerates
    #[arg(long)]
    rates_beyond: bool,
    /// Gives every seed a batch of `each` as its work
    #[arg(long)]
    only_each: bool,
    /// Breaks the store in this way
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
    /// File for the drawing [default: target/sim-SEED.svg]
    #[arg(long)]
    svg: Option<PathBuf>,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum StoreFault {
    ReusedEtag,
    IgnoredIfMatch,
    PlainDelete,
}

/// This many seeds show every event that must happen sometimes.
const STANDARD: u64 = 5000;

fn main() -> ExitCode {
    let arguments = Arguments::parse();
    if !cfg!(tokio_unstable) {
        eprintln!(
            "warning: this build cannot seed tokio, so a rare seed may not repeat. \
             Use `cargo sim`. If you set RUSTFLAGS, add `--cfg tokio_unstable` to it."
        );
    }
    // A panic is a violation, and is reported as one.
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

/// Prints and draws a run.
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

/// Sum of many runs.
#[derive(Default)]
struct Sum {
    counts: Counts,
    events: u64,
    done: u64,
    /// Combined digest of all traces. Their order does not matter.
    digest: u64,
    /// Violations by seed, so that the first does not depend on the threads.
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
        // Few seeds cannot show everything.
        return if sum.done < STANDARD { ExitCode::SUCCESS } else { ExitCode::FAILURE };
    };
    if arguments.until_violation {
        println!("caught at seed {seed}");
        println!("{}", outcome.violation.as_ref().map(ToString::to_string).unwrap_or_default());
        return ExitCode::FAILURE;
    }
    for (seed, outcome) in &sum.failed {
        let violation = outcome.violation.as_ref().map(ToString::to_string).unwrap_or_default();
        println!("seed {seed}: {violation}");
    }
    explain(outcome, arguments);
    ExitCode::FAILURE
}

/// Shrinks the fault schedule of a failed run and prints what is left.
fn explain(outcome: &Outcome, arguments: &Arguments) {
    let shrunk = shrink(outcome, &options(arguments));
    show(&shrunk.outcome, arguments);
    if let Some(violation) = &shrunk.outcome.violation {
        println!("seed {}: {violation}", outcome.seed);
    }
    let keep: Vec<_> = shrunk.keep.iter().map(ToString::to_string).collect();
    let beyond = if arguments.rates_beyond { " --rates-beyond" } else { "" };
    let each = if arguments.only_each { " --only-each" } else { "" };
    let mutant = match arguments.mutant.and_then(|fault| fault.to_possible_value()) {
        Some(value) => format!(" --mutant {}", value.get_name()),
        None => String::new(),
    };
    println!(
        "repeat with: --seed {} --keep {}{beyond}{each}{mutant}",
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
                        // A long run should not keep this to itself until its end.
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
