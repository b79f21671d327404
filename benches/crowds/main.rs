//! Benchmarks crowds: many new processes that all try to acquire one lock at the same moment.
//!
//! A *scene* defines what each process does, and a *trial* is one run of a scene with a given
//! store, crowd size and seed. The processes and the store are simulated in virtual time, so the
//! results don't depend on the speed of the host.
//!
//! Each trial runs in its own child process, which takes the trial as an argument and prints the
//! outcome as JSON. To measure a *baseline*, the child is this same program built against the
//! library from another commit.
//!
//! `benches/run.sh crowds --help` lists the options and scenes. If the first argument is `speed`
//! instead of `crowds`, the program benchmarks [steady traffic](speed) in the same way.

mod options;
mod runner;
mod scenes;
mod simulation;
mod speed;
mod table;

use std::process::ExitCode;

use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::options::{Options, USAGE};
use crate::runner::Runner;
use crate::scenes::{Case, SCENES};
use crate::simulation::Trial;
use crate::table::Row;

type Result<T> = std::result::Result<T, Box<dyn std::error::Error>>;

fn main() -> ExitCode {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let arguments: Vec<&str> = arguments.iter().map(String::as_str).collect();
    let result = match *arguments {
        ["--trial", trial] => run_as_child(trial, |trial| Ok(simulation::run(trial))),
        ["--experiment", experiment] => run_as_child(experiment, simulation::traffic::measure),
        ["speed", ref arguments @ ..] => speed::compare(arguments),
        ["crowds", ref arguments @ ..] => compare(arguments),
        _ => Err("the first argument must be `crowds` or `speed`".into()),
    };
    if let Err(error) = result {
        eprintln!("crowds: {error}");
        return ExitCode::FAILURE;
    }
    ExitCode::SUCCESS
}

/// Parses `input` as JSON, passes it to `run`, and prints the outcome as JSON.
fn run_as_child<I: DeserializeOwned, O: Serialize>(
    input: &str,
    run: fn(I) -> Result<O>,
) -> Result<()> {
    // Exit on any panic. Otherwise tokio would catch a task's panic, and the simulated process
    // would appear to have finished normally.
    let print_panic = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        print_panic(panic);
        std::process::exit(1);
    }));

    let outcome = run(serde_json::from_str(input)?)?;
    println!("{}", serde_json::to_string(&outcome)?);
    Ok(())
}

fn compare(arguments: &[&str]) -> Result<()> {
    if arguments.contains(&"--help") {
        println!("{USAGE}");
        table::print_descriptions(&SCENES.iter().collect::<Vec<_>>());
        return Ok(());
    }
    let options = Options::parse(arguments)?;
    let mut current = Runner::of_this_build()?;
    let mut baseline = options.baseline_program.clone().map(Runner::of_baseline).transpose()?;

    table::print_head(options.seeds, baseline.is_some());
    let mut is_safe = true;
    for &scene in &options.scenes {
        for Case { store, size } in options.cases(scene) {
            for &spread in &options.spreads {
                let trial = Trial { workload: scene.workload, store, size, spread, seed: 1 };
                let outcome = current.worst_of(trial, options.seeds)?;
                let mut row = Row { scene, trial, current: outcome, baseline: None };
                if let Some(baseline) = &mut baseline {
                    row.baseline = Some(baseline.worst_of(trial, options.seeds)?);
                }
                table::print_row(&row);
                is_safe &= row.current.violation.is_none();
            }
        }
    }
    println!();
    table::print_descriptions(&options.scenes);

    if !is_safe {
        return Err("this build has broken a guarantee".into());
    }
    Ok(())
}
