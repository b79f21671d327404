//! Mutation testing: checks that the simulation and the tests catch deliberate bugs.
//!
//! All mutants in the [`catalogue`] are injected into a single copy of the repository, each behind
//! its own switch, so the copy only has to be built once. A mutant is *caught* if its check fails
//! with its switch on, and passes with all switches off.
//!
//! ```text
//! ./test mutants                                    all mutants; installs pytest and Node.js first
//! cargo run -p leaselock-mutants -- WORD…           those with such a word in their AREA/NAME
//! cargo run -p leaselock-mutants -- --seeds 50000   up to 50,000 seeds for each instead of 20,000
//! ```
//!
//! Requires Linux. The copy is in `target/mutants`, and each check's output is in the copy's
//! `target/logs`. To try another test against a mutant, run the test in the copy with `MUTANT=NAME`
//! in its environment.

mod build;
mod catalogue;
mod check;
mod edit;
mod sources;

use std::collections::BTreeSet;
use std::error::Error;
use std::fs;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use build::Build;
use catalogue::{AREAS, Mutant};
use check::{Check, Verdict};

type Result<T> = std::result::Result<T, Box<dyn Error>>;

fn main() -> ExitCode {
    match run() {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("{error}");
            ExitCode::FAILURE
        }
    }
}

fn run() -> Result<()> {
    let mut seeds = 20_000;
    let mut words = Vec::new();
    let mut arguments = std::env::args().skip(1);
    while let Some(argument) = arguments.next() {
        match argument.as_str() {
            "--seeds" => seeds = arguments.next().ok_or("--seeds needs a number")?.parse()?,
            _ => words.push(argument),
        }
    }
    let mutants = select(&words)?;

    println!("Building the copy. All times are processor time.");
    let mut report = Report { reported_seconds: seconds_of_children()? };
    let build = build_for(&mutants, &mut report)?;

    let mut failed = Vec::new();
    for mutant in &mutants {
        let outcome = match catch(mutant, &build, seeds) {
            Ok(how) => format!("caught {how}"),
            Err(error) => {
                failed.push(mutant.name);
                format!("FAILED: {error}")
            }
        };
        report.print(&format!("{:<35} {outcome}", mutant.name))?;
    }
    if !failed.is_empty() {
        return Err(format!("not caught: {}", failed.join(" ")).into());
    }
    println!("All {} mutants were caught.", mutants.len());
    Ok(())
}

fn select(words: &[String]) -> Result<Vec<&'static Mutant>> {
    let mut selected = Vec::new();
    for (area, mutants) in AREAS {
        for mutant in *mutants {
            let full_name = format!("{area}/{}", mutant.name);
            if words.is_empty() || words.iter().any(|word| full_name.contains(word)) {
                selected.push(mutant);
            }
        }
    }
    if selected.is_empty() {
        return Err("no mutant has such a name".into());
    }
    Ok(selected)
}

/// Updates the copy, and builds only what the checks for `mutants` need.
fn build_for(mutants: &[&Mutant], report: &mut Report) -> Result<Build> {
    let repository = repository()?;
    let copy = repository.join("target/mutants");
    sources::copy_with_mutants(&repository, &copy)?;
    let mut build = Build::new(repository, copy);

    let checks = || mutants.iter().map(|mutant| mutant.caught_by);
    let programs: BTreeSet<_> = checks().filter_map(Check::test_program).collect();
    let needs_python = checks().any(|check| matches!(check, Check::Python(..)));
    let needs_node = checks().any(|check| matches!(check, Check::Node(..)));
    if !programs.is_empty() || needs_python || needs_node {
        build.compile_tests(&programs, needs_python || needs_node)?;
        if needs_python {
            build.assemble_python_package()?;
        }
        if needs_node {
            build.assemble_node_package()?;
        }
        report.print("built the tests")?;
    }

    if checks().any(|check| {
        matches!(check, Check::Simulation | Check::SimulationOfEach | Check::FaultyStore(_))
    }) {
        build.compile_simulation()?;
        report.print("built the simulation")?;
    }
    Ok(build)
}

/// Runs the mutant's check. Returns how the mutant was caught, or an error if it wasn't.
fn catch(mutant: &Mutant, build: &Build, seeds: u64) -> Result<String> {
    let log = format!("{}.log", mutant.name);
    match mutant.caught_by.run(build, Some(mutant.name), 0..seeds, &log)? {
        Verdict::Passed => Err(format!("it goes unnoticed that {}", mutant.mistake).into()),
        Verdict::TestFailed(test) => {
            run_control(mutant, build, 0..0)?;
            Ok(format!("by {test}"))
        }
        Verdict::SeedFailed(seed) => {
            run_control(mutant, build, seed..seed + 1)?;
            Ok(format!("at seed {seed}"))
        }
    }
}

/// Reruns the check without the mutant, because a check that fails either way proves nothing.
fn run_control(mutant: &Mutant, build: &Build, seeds: Range<u64>) -> Result<()> {
    let log = format!("{}.control.log", mutant.name);
    if mutant.caught_by.run(build, None, seeds, &log)? != Verdict::Passed {
        let path = build.path("target/logs").join(log);
        return Err(format!("the check also fails without it: see {}", path.display()).into());
    }
    Ok(())
}

fn repository() -> Result<PathBuf> {
    Ok(Path::new(env!("CARGO_MANIFEST_DIR")).join("../..").canonicalize()?)
}

/// Prints progress lines, each with the CPU time used since the previous line.
struct Report {
    reported_seconds: f64,
}

impl Report {
    fn print(&mut self, text: &str) -> Result<()> {
        let seconds = seconds_of_children()?;
        println!("{:6.1} s  {text}", seconds - self.reported_seconds);
        self.reported_seconds = seconds;
        Ok(())
    }
}

/// Returns the CPU time of all child processes that have exited. See `proc_pid_stat(5)`.
fn seconds_of_children() -> Result<f64> {
    const TICKS_PER_SECOND: f64 = 100.0;

    let stat = fs::read_to_string("/proc/self/stat")?;
    let fields: Vec<_> = stat.split(' ').collect();
    let user: f64 = fields[15].parse()?;
    let system: f64 = fields[16].parse()?;
    Ok((user + system) / TICKS_PER_SECOND)
}
