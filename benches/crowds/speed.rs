//! Implements `benches/run.sh speed`: runs scenes with steady traffic or slow requests, and prints
//! a table of results.

use std::path::PathBuf;

use crate::Result;
use crate::options::{at_least, list};
use crate::runner::Runner;
use crate::simulation::batch::{Batch, Shape};
use crate::simulation::cloud::StoreModel;
use crate::simulation::measurement::Measurement;
use crate::simulation::service::Service;
use crate::simulation::traffic::{Experiment, Holds, Traffic};
use crate::table::print_cells;

const USAGE: &str = "\
benches/run.sh speed [OPTION…]

Measures steady traffic and slow requests, in virtual time. With stalls, one
request in a hundred takes 1 to 5 s longer, independently of the others.

  --baseline COMMIT    also measure the library of that commit
  --baseline-program PATH
                       the same, with this program as built for a baseline
  --scenes LIST        only these scenes, separated by commas
  --seeds NUMBER       report the worst of this many seeds (default: 5)

Exits with 1 if a name has two holders or a key is paid twice. The scenes are:
";

const LEGEND: &str = "\
`ratio` is this build's figure divided by the baseline's. The last columns show this build / the
baseline / create/delete. They count the requests of one call with its release, or of a standby in a
minute. `writes` includes listings, and `price` is in dollars for a million times these requests on S3.";

/// Each column's title and width.
const COLUMNS: [(&str, usize); 10] = [
    ("scene", 16),
    ("unit", 5),
    ("baseline", 8),
    ("this build", 10),
    ("ratio", 6),
    ("create/delete", 13),
    ("writes", 18),
    ("reads", 18),
    ("deletions", 18),
    ("price", 18),
];

struct Scene {
    name: &'static str,
    description: &'static str,
    traffic: Traffic,
    has_stalls: bool,
}

const PAYMENT: Holds = Holds { shortest: 0.2, longest: 3.0 };

const FAN_OUT: Shape = Shape { items: 16, work: 1.0, jitter: 0.0, calls: 1, jobs: 16 };
const MANY_WORKERS: Shape = Shape { items: 200, work: 1.0, jitter: 0.5, calls: 64, jobs: 1 };
const LONG_LIST: Shape = Shape { items: 100_000, work: 0.1, jitter: 0.0, calls: 32, jobs: 1 };

const SCENES: &[Scene] = &[
    Scene {
        name: "once",
        description: "`once` on a new key, 99th percentile",
        traffic: Traffic::Payments,
        has_stalls: true,
    },
    Scene {
        name: "lock",
        description: "128 processes take one lock, until all have released it",
        traffic: Traffic::Crowd { processes: 128 },
        has_stalls: true,
    },
    Scene {
        name: "busy",
        description: "mean wait at a lock that is 60 % busy with holds of 0.1 to 1 s",
        traffic: Traffic::Arrivals { load: 0.6, holds: Holds { shortest: 0.1, longest: 1.0 } },
        has_stalls: true,
    },
    Scene {
        name: "lock-all",
        description: "`lock_all` of 100 free names",
        traffic: Traffic::ManyNames { processes: 1, names: 100, turns: 1 },
        has_stalls: false,
    },
    Scene {
        name: "hand-off",
        description: "mean time until a waiter has the lock, after holds of 20 to 120 s",
        traffic: Traffic::HandOff { holds: Holds { shortest: 20.0, longest: 120.0 } },
        has_stalls: false,
    },
    Scene {
        name: "duplicate",
        description: "mean delay of a duplicate's result, after a payment of 0.2 to 3 s",
        traffic: Traffic::Duplicates { keys: 300, duplicates: 1, holds: PAYMENT },
        has_stalls: false,
    },
    Scene {
        name: "throughput",
        description: "payments a second of one process with 1,024 descriptors, of which an option \
                      gives the library 256",
        traffic: Traffic::Throughput { max_in_flight: 256 },
        has_stalls: false,
    },
    Scene {
        name: "heap",
        description: "heap for each held lease, in real time",
        traffic: Traffic::HeldLeases,
        has_stalls: false,
    },
    Scene {
        name: "standby",
        description: "cost of a standby of `leaselock elect` in 1,000 hours",
        traffic: Traffic::Standby,
        has_stalls: false,
    },
    Scene {
        name: "first-once",
        description: "`once` on a new key in a new process, 99th percentile",
        traffic: Traffic::FirstPayments,
        has_stalls: true,
    },
    Scene {
        name: "throughput-128",
        description: "payments a second of one process with 1,024 descriptors and the default bound",
        traffic: Traffic::Throughput { max_in_flight: 128 },
        has_stalls: false,
    },
    Scene {
        name: "busy-no-stalls",
        description: "mean wait at a lock that is 60 % busy with holds of 0.1 to 1 s",
        traffic: Traffic::Arrivals { load: 0.6, holds: Holds { shortest: 0.1, longest: 1.0 } },
        has_stalls: false,
    },
    Scene {
        name: "very-busy",
        description: "mean wait at a lock that is 90 % busy with holds of 0.1 to 10 s",
        traffic: Traffic::Arrivals { load: 0.9, holds: Holds { shortest: 0.1, longest: 10.0 } },
        has_stalls: false,
    },
    Scene {
        name: "same-names",
        description: "mean wait of 4 processes that keep locking the same 20 names",
        traffic: Traffic::ManyNames { processes: 4, names: 20, turns: 15 },
        has_stalls: false,
    },
    Scene {
        name: "early-hand-off",
        description: "mean time until a waiter has the lock, after holds of 1 to 15 s",
        traffic: Traffic::HandOff { holds: Holds { shortest: 1.0, longest: 15.0 } },
        has_stalls: false,
    },
    Scene {
        name: "many-duplicates",
        description: "mean delay of the result for 100 duplicates of one payment",
        traffic: Traffic::Duplicates { keys: 10, duplicates: 100, holds: PAYMENT },
        has_stalls: false,
    },
    Scene {
        name: "fan-out",
        description: "16 items of 1 s on 16 jobs of one call, from the first start to the last",
        traffic: Traffic::Batch(Batch::Starts(FAN_OUT)),
        has_stalls: false,
    },
    Scene {
        name: "fan-out-hosts",
        description: "the same with 16 calls on different hosts",
        traffic: Traffic::Batch(Batch::Starts(Shape { calls: 16, jobs: 1, ..FAN_OUT })),
        has_stalls: false,
    },
    Scene {
        name: "batch-100",
        description: "100 items of 1 s on 4 calls of 4 jobs, as a multiple of the work alone",
        traffic: Traffic::Batch(Batch::Run(Shape { items: 100, calls: 4, jobs: 4, ..FAN_OUT })),
        has_stalls: false,
    },
    Scene {
        name: "batch-10000",
        description: "the same with 10,000 items",
        traffic: Traffic::Batch(Batch::Run(Shape { items: 10_000, calls: 4, jobs: 4, ..FAN_OUT })),
        has_stalls: false,
    },
    Scene {
        name: "tail",
        description: "200 items of 0.5 to 1.5 s on 64 workers, from the last item to the last exit",
        traffic: Traffic::Batch(Batch::Tail(MANY_WORKERS, StoreModel::S3)),
        has_stalls: false,
    },
    Scene {
        name: "tail-128",
        description: "the same with 400 items on 128 workers",
        traffic: Traffic::Batch(Batch::Tail(
            Shape { items: 400, calls: 128, ..MANY_WORKERS },
            StoreModel::S3,
        )),
        has_stalls: false,
    },
    Scene {
        name: "tail-one-call",
        description: "the same with 200 items on 64 jobs of one call",
        traffic: Traffic::Batch(Batch::Tail(
            Shape { calls: 1, jobs: 64, ..MANY_WORKERS },
            StoreModel::S3,
        )),
        has_stalls: false,
    },
    Scene {
        name: "tail-gcs",
        description: "the same with 200 items on 64 workers, and GCS's limit on writes to one object",
        traffic: Traffic::Batch(Batch::Tail(MANY_WORKERS, StoreModel::Gcs)),
        has_stalls: false,
    },
    Scene {
        name: "among-releases",
        description: "writes until a reader has the lock, while 60 others of its process release it",
        traffic: Traffic::Service(Service::AmongReleases),
        has_stalls: false,
    },
    Scene {
        name: "steady-readers",
        description: "mean wait of 50 readers a second in one process, which hold for 1 s",
        traffic: Traffic::Service(Service::Readers { rate: 50.0 }),
        has_stalls: false,
    },
    Scene {
        name: "permits-in-use",
        description: "permits in use if 100 tasks of one process share 50, for 1 s each",
        traffic: Traffic::Service(Service::Workers { tasks: 100, permits: 50 }),
        has_stalls: false,
    },
    Scene {
        name: "overload",
        description: "longest call with a timeout of 2 s, if 130 a second ask for 100 permits of 1 s",
        traffic: Traffic::Service(Service::Overload { rate: 130.0, permits: 100 }),
        has_stalls: false,
    },
    Scene {
        name: "outage",
        description: "of 30 readers a second with a timeout of 2 s, those that fail in an outage of 1 s",
        traffic: Traffic::Service(Service::Outage { rate: 30.0 }),
        has_stalls: false,
    },
];

/// These scenes take minutes, so they run only when named in `--scenes`.
const BATCH_SCENES: &[Scene] = &[
    Scene {
        name: "batch",
        description: "100,000 items of 0.1 s on 32 workers, as a multiple of the work alone; \
                      this is by far the slowest to simulate",
        traffic: Traffic::Batch(Batch::Run(LONG_LIST)),
        has_stalls: false,
    },
    Scene {
        name: "batch-history",
        description: "`history` over 100,000 keys",
        traffic: Traffic::Batch(Batch::History(Shape { calls: 1, ..LONG_LIST })),
        has_stalls: false,
    },
];

struct Options {
    baseline_program: Option<PathBuf>,
    scenes: Vec<&'static Scene>,
    seeds: u64,
}

impl Options {
    fn parse(arguments: &[&str]) -> Result<Self> {
        let mut options =
            Self { baseline_program: None, scenes: SCENES.iter().collect(), seeds: 5 };
        for pair in arguments.chunks(2) {
            let [option, value] = *pair else {
                return Err(format!("'{}' needs a value; see --help", pair[0]).into());
            };
            match option {
                "--baseline-program" => options.baseline_program = Some(value.into()),
                "--scenes" => options.scenes = list(value, Scene::named)?,
                "--seeds" => options.seeds = at_least(1, value)?,
                _ => return Err(format!("unknown option '{option}'; see --help").into()),
            }
        }
        Ok(options)
    }
}

pub(crate) fn compare(arguments: &[&str]) -> Result<()> {
    if arguments.contains(&"--help") {
        println!("{USAGE}");
        SCENES.iter().for_each(Scene::print_description);
        println!("\nThese take minutes for each seed, and only run if you name them:");
        BATCH_SCENES.iter().for_each(Scene::print_description);
        return Ok(());
    }
    let options = Options::parse(arguments)?;
    let mut current = Runner::of_this_build()?;
    let mut baseline = options.baseline_program.map(Runner::of_baseline).transpose()?;

    println!("Each figure is the worst of {} seed(s).\n{LEGEND}\n", options.seeds);
    print_cells(&COLUMNS, COLUMNS.map(|(title, _)| title.to_owned()));
    print_cells(&COLUMNS, COLUMNS.map(|(_, width)| "-".repeat(width)));
    for &scene in &options.scenes {
        let mut row = Row {
            scene,
            current: scene.measure(&mut current, true, options.seeds)?,
            baseline: None,
            create_delete: None,
        };
        if let Some(baseline) = &mut baseline {
            row.baseline = Some(scene.measure(baseline, true, options.seeds)?);
        }
        if scene.suits_create_delete() {
            row.create_delete = Some(scene.measure(&mut current, false, options.seeds)?);
        }
        row.print();
    }
    println!();
    options.scenes.into_iter().for_each(Scene::print_description);
    Ok(())
}

impl Scene {
    fn named(name: &str) -> Result<&'static Self> {
        let scene = SCENES.iter().chain(BATCH_SCENES).find(|scene| scene.name == name);
        scene.ok_or_else(|| format!("unknown scene '{name}'; see --help").into())
    }

    /// Runs the scene with each seed, and returns the worst value of each figure. The values may
    /// come from different seeds.
    fn measure(&self, runner: &mut Runner, uses_library: bool, seeds: u64) -> Result<Measurement> {
        let Self { traffic, has_stalls, .. } = *self;
        let mut run = |seed| runner.measure(Experiment { traffic, uses_library, has_stalls, seed });
        let worse = match traffic {
            Traffic::Throughput { .. } | Traffic::Service(Service::Workers { .. }) => f64::min,
            _ => f64::max,
        };

        let mut worst = run(1)?;
        for seed in 2..=seeds {
            let next = run(seed)?;
            worst = Measurement {
                figure: worse(worst.figure, next.figure),
                writes: worst.writes.max(next.writes),
                reads: worst.reads.max(next.reads),
                deletions: worst.deletions.max(next.deletions),
                failures: worst.failures.max(next.failures),
            };
        }
        Ok(worst)
    }

    fn sends_requests(&self) -> bool {
        !matches!(self.traffic, Traffic::HeldLeases)
    }

    /// Whether the create/delete lock can run this scene. It doesn't support batches, readers or
    /// permits.
    fn suits_create_delete(&self) -> bool {
        self.sends_requests() && !matches!(self.traffic, Traffic::Batch(_) | Traffic::Service(_))
    }

    fn unit(&self) -> &'static str {
        match self.traffic {
            Traffic::Throughput { .. } => "per s",
            Traffic::HeldLeases => "bytes",
            Traffic::Standby => "$",
            Traffic::Batch(Batch::Run(_)) => "times",
            Traffic::Service(Service::AmongReleases | Service::Outage { .. }) => "count",
            Traffic::Service(Service::Workers { .. }) => "%",
            _ => "s",
        }
    }

    fn print_description(&self) {
        let stalls = if self.has_stalls { ", with stalls" } else { "" };
        println!("- {}: {}{stalls}", self.name, self.description);
    }
}

struct Row {
    scene: &'static Scene,
    current: Measurement,
    baseline: Option<Measurement>,
    create_delete: Option<Measurement>,
}

impl Row {
    fn print(&self) {
        let of_all = |cost: fn(&Measurement) -> f64| {
            if !self.scene.sends_requests() {
                return String::new();
            }
            let all = [Some(self.current), self.baseline, self.create_delete];
            all.map(|one| one.map_or("-".to_owned(), |one| three_digits(cost(&one)))).join(" / ")
        };
        let ratio = self.baseline.map(|baseline| self.current.figure / baseline.figure);
        let cells = [
            self.scene.name.to_owned(),
            self.scene.unit().to_owned(),
            self.baseline.map(describe_figure).unwrap_or_default(),
            describe_figure(self.current),
            ratio.map(|ratio| format!("{ratio:.3}")).unwrap_or_default(),
            self.create_delete.map(describe_figure).unwrap_or_default(),
            of_all(|one| one.writes),
            of_all(|one| one.reads),
            of_all(|one| one.deletions),
            of_all(|one| one.price() * 1e6),
        ];
        print_cells(&COLUMNS, cells);
    }
}

fn describe_figure(measurement: Measurement) -> String {
    let figure = three_digits(measurement.figure);
    match measurement.failures {
        0 => figure,
        failures => format!("{figure} ({failures} failed)"),
    }
}

fn three_digits(number: f64) -> String {
    match number {
        0.0 | 100.0.. => format!("{number:.0}"),
        10.0.. => format!("{number:.1}"),
        1.0.. => format!("{number:.2}"),
        _ => format!("{number:.3}"),
    }
}
