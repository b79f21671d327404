//! The `peers` benchmark compares leaselock with other lock services, with a naive lock, and with
//! raw requests to its stores.
//!
//! `benches/run.sh` starts the servers and runs this program. The results are in
//! `docs/internals/performance.md`.

mod checker;
mod clock;
mod competitor;
mod competitors;
mod contention;
mod footprint;
mod host;
mod lock_client;
mod plan;
mod record;
mod report;
mod requests;
mod results;
mod run;
mod scenarios;
mod statistics;
mod test_store;
mod worker;
mod worker_main;

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, bail};

use competitor::Competitor;
use plan::Plan;
use results::Results;
use run::Run;

const USAGE: &str = "\
peers measure --to FILE [--quick] [--only SCENARIO]… [--competitor NAME[:STORE]]…
    measures, and writes the results to FILE
peers measure --to FILE --update SCENARIO
    measures one scenario, and replaces its results in FILE
peers report FILE DIRECTORY
    prints the tables, and updates them in DIRECTORY/performance.md
peers worker NAME[:STORE] TTL-IN-MILLISECONDS
    runs one of the processes that `measure` starts";

fn main() -> Result<()> {
    // Store clients that aren't opened through leaselock need a default crypto provider.
    #[allow(deprecated, reason = "the competitors get the provider that leaselock has here")]
    rustls::crypto::ring::default_provider().install_default().expect("is the first provider");
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let arguments: Vec<&str> = arguments.iter().map(String::as_str).collect();
    match *arguments {
        ["worker", competitor, ttl] => {
            let ttl = Duration::from_millis(ttl.parse()?);
            // Many workers run at once, so give each a single thread.
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
            runtime.block_on(worker_main::main(&competitor.parse()?, ttl))
        }
        ["report", file, directory] => {
            report::write(&Results::read(Path::new(file))?, Path::new(directory))
        }
        ["measure", ref options @ ..] => measure(Options::parse(options)?),
        _ => bail!("{USAGE}"),
    }
}

#[derive(Default)]
struct Options {
    to: PathBuf,
    quick: bool,
    update: bool,
    only: Vec<String>,
    competitors: Vec<Competitor>,
}

impl Options {
    fn parse(arguments: &[&str]) -> Result<Self> {
        let mut options = Self::default();
        let mut arguments = arguments.iter();
        while let Some(argument) = arguments.next() {
            let mut value =
                || arguments.next().with_context(|| format!("{argument} needs a value"));
            match *argument {
                "--to" => options.to = PathBuf::from(value()?),
                "--quick" => options.quick = true,
                "--update" => {
                    options.update = true;
                    options.only.push((*value()?).to_owned());
                }
                "--only" => options.only.push((*value()?).to_owned()),
                "--competitor" => options.competitors.push(value()?.parse()?),
                other => bail!("unknown option {other}\n{USAGE}"),
            }
        }
        if options.to.as_os_str().is_empty() {
            bail!("{USAGE}");
        }
        if let Some(unknown) =
            options.only.iter().find(|name| !scenarios::ALL.contains(&name.as_str()))
        {
            bail!("unknown scenario {unknown}; there are {}", scenarios::ALL.join(", "));
        }
        Ok(options)
    }
}

#[tokio::main]
async fn measure(options: Options) -> Result<()> {
    let plan = if options.quick { Plan::quick() } else { Plan::full() };
    let mut run = Run::new(plan, options.competitors);
    let began = clock::now();
    let load = host::load();
    if options.update {
        run.results = Results::read(&options.to)?;
        run.results.remove(&options.only);
    }
    if cfg!(feature = "servers") {
        run.record_missing_servers();
    }
    for scenario in scenarios::ALL {
        if options.only.is_empty() || options.only.iter().any(|name| name == scenario) {
            eprintln!("{scenario} ({} s)", clock::since(began).as_secs());
            scenarios::run(scenario, &mut run).await?;
            // Save after each scenario, so that an interrupted run still leaves results.
            let about = host::about(run.plan.quick, clock::since(began), &load)?;
            if options.update {
                let update = format!("{} at commit {}", about.date, about.commit);
                run.results.about.updates.insert(scenario.to_owned(), update);
            } else {
                run.results.about = about;
            }
            run.results.write(&options.to)?;
        }
    }
    Ok(())
}
