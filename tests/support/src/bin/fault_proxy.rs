//! An HTTP proxy that adds latency, rate limits and faults to one store, for use by programs in any
//! language.
//!
//! The proxy prints `listening on 127.0.0.1:PORT` and runs until its standard input closes. A shell
//! gives background jobs an empty standard input, so start it as `sleep 600 | fault-proxy … &`.

use std::io::Write;
use std::process::ExitCode;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use leaselock_test_support::bucket::{Cloud, Limits, Profile};
use leaselock_test_support::permissions::Policy;
use leaselock_test_support::proxy::{Fault, FaultProxy, RequestView, draw};

const USAGE: &str = "usage: fault-proxy --upstream 127.0.0.1:PORT [OPTION...]

Forwards HTTP/1.1 to the store at --upstream, and delays, throttles or fails requests:
  --latency MS          every request takes this many milliseconds longer
  --profile CLOUD       have the dates, the rules for keys and the limits of s3, azure or gcs
  --dates exact         leave the store's dates as they are, in spite of the profile
  --limits NAME         throttle otherwise: none; as s3 or gcs, but with bursts of only two writes;
                        or as a strict S3 that counts refused writes
  --object-writes N     change these limits to N writes of one object a second
  --role NAME           deny what docs/policies/ does not grant to a holder, observer, operator or
                        pruner on the cloud of --profile, and print all decisions at the end, as JSON
  --prefix PREFIX       the store's prefix, for --role
  --application NAME    on s3, a holder may use the names below NAME/; can be repeated
  --status-per-mille N  of 1000 requests, answer N with status 500 or 503
  --drop-per-mille N    of 1000 requests, close or reset the connection of N
  --stall-per-mille N   of 1000 requests, let N take 1 to 5 s longer
  --seed S              chooses these requests (default 1); the same seed chooses the same ones
The store has carried out half of the failed requests, and half of the stalled ones before the stall.
GET /fault-proxy/requests returns the number of responses by method and status, as JSON.
The proxy prints `listening on 127.0.0.1:PORT` and runs until its standard input closes. To run it
in the background of a shell, keep its standard input open: sleep 600 | fault-proxy ... &";

const ROLES: [&str; 4] = ["holder", "observer", "operator", "pruner"];

struct Options {
    upstream: std::net::SocketAddr,
    latency: Duration,
    profile: Profile,
    policy: Option<Policy>,
    seed: u64,
    status: u64,
    drop: u64,
    stall: u64,
}

fn options() -> Result<Option<Options>, String> {
    let (mut upstream, mut seed, mut status, mut drop, mut stall) = (None, 1, 0, 0, 0);
    let (mut latency, mut limits, mut object_writes) = (Duration::ZERO, None, None);
    let (mut cloud, mut has_exact_dates) = (None, false);
    let (mut role, mut prefix, mut applications) = (None, None, Vec::new());
    let mut args = std::env::args().skip(1);
    while let Some(arg) = args.next() {
        if matches!(arg.as_str(), "-h" | "--help") {
            return Ok(None);
        }
        let (name, value) = match arg.split_once('=') {
            Some((name, value)) => (name.to_owned(), value.to_owned()),
            None => {
                let value = args.next().ok_or_else(|| format!("{arg} needs a value"))?;
                (arg, value)
            }
        };
        let number = || value.parse::<u64>().map_err(|_| format!("{name}: not a number: {value}"));
        match name.as_str() {
            "--upstream" => {
                let addr = value.parse();
                upstream = Some(addr.map_err(|_| format!("--upstream: not IP:PORT: {value}"))?);
            }
            "--latency" => latency = Duration::from_millis(number()?),
            "--profile" => {
                cloud = Some(match value.as_str() {
                    "s3" => Cloud::S3,
                    "azure" => Cloud::Azure,
                    "gcs" => Cloud::Google,
                    _ => return Err(format!("--profile: not s3, azure or gcs: {value}")),
                });
            }
            "--role" if ROLES.contains(&value.as_str()) => role = Some(value),
            "--role" => return Err(format!("--role: not one of {}: {value}", ROLES.join(", "))),
            "--prefix" => prefix = Some(value),
            "--application" => applications.push(value),
            "--dates" if value == "exact" => has_exact_dates = true,
            "--dates" => return Err(format!("--dates: not exact: {value}")),
            "--limits" => {
                limits = Some(match value.as_str() {
                    "none" => Limits::NONE,
                    "s3" => Limits::S3,
                    "gcs" => Limits::GCS,
                    "strict" => Limits::STRICT_S3,
                    _ => return Err(format!("--limits: not none, s3, gcs or strict: {value}")),
                });
            }
            "--object-writes" => object_writes = Some(number()?),
            "--seed" => seed = number()?,
            "--status-per-mille" => status = number()?,
            "--drop-per-mille" => drop = number()?,
            "--stall-per-mille" => stall = number()?,
            _ => return Err(format!("unknown option {name}")),
        }
    }
    let upstream = upstream.ok_or("--upstream is missing")?;
    if status + drop + stall > 1000 {
        return Err("the options that end in -per-mille are more than 1000 together".into());
    }
    let applications: Vec<_> = applications.iter().map(String::as_str).collect();
    let policy = match (role, cloud, prefix) {
        (None, ..) => None,
        (Some(role), Some(cloud), Some(prefix)) => {
            Some(Policy::of_role(cloud, &role, &prefix, &applications))
        }
        _ => return Err("--role needs --profile and --prefix".into()),
    };
    let mut profile = cloud.map_or_default(Cloud::profile);
    if has_exact_dates {
        profile.dates = None;
    }
    profile.limits = limits.unwrap_or(profile.limits);
    if let Some(per_second) = object_writes {
        let nanos = 1_000_000_000_u64.checked_div(per_second).ok_or("--object-writes is 0")?;
        profile.limits.write_interval = Duration::from_nanos(nanos);
    }
    Ok(Some(Options { upstream, latency, profile, policy, seed, status, drop, stall }))
}

fn random_faults(options: &Options) -> impl Fn(&RequestView) -> Fault + Send + Sync + 'static {
    let &Options { seed, status, drop, stall, .. } = options;
    let seen = AtomicU64::new(0);
    move |_| {
        let drawn = draw(seed, seen.fetch_add(1, Ordering::SeqCst));
        let (chance, which) = (drawn % 1000, (drawn >> 32) % 4);
        let delay = Duration::from_millis(1000 + (drawn >> 34) % 4000);
        match which {
            0 if chance < status => Fault::Status(500),
            1 if chance < status => Fault::Status(503),
            2 if chance < status => Fault::CommitThenStatus(500),
            3 if chance < status => Fault::CommitThenStatus(503),
            0 if chance < status + drop => Fault::CloseBefore,
            1 if chance < status + drop => Fault::ResetBefore,
            2 if chance < status + drop => Fault::CommitThenClose,
            3 if chance < status + drop => Fault::CommitThenReset,
            0 | 1 if chance < status + drop + stall => Fault::DelayBefore(delay),
            2 | 3 if chance < status + drop + stall => Fault::CommitThenDelay(delay),
            _ => Fault::Pass,
        }
    }
}

fn main() -> ExitCode {
    let options = match options() {
        Ok(Some(options)) => options,
        Ok(None) => {
            println!("{USAGE}");
            return ExitCode::SUCCESS;
        }
        Err(error) => {
            eprintln!("fault-proxy: {error}\n{USAGE}");
            return ExitCode::from(2);
        }
    };
    let proxy = FaultProxy::start(options.upstream);
    proxy.serve_copies();
    proxy.answer_after(options.latency);
    proxy.configure(|profile| *profile = options.profile);
    if let Some(policy) = &options.policy {
        proxy.enforce(policy);
    }
    proxy.plan(random_faults(&options));
    println!("listening on {}", proxy.addr());
    let _ = std::io::stdout().flush();
    let _ = std::io::copy(&mut std::io::stdin().lock(), &mut std::io::sink());
    if let Some(policy) = &options.policy {
        println!("{}", policy.decisions());
    }
    let log = proxy.log();
    let faults = log.iter().filter(|entry| entry.fault != "Pass").count();
    eprintln!("fault-proxy: {} requests, {faults} faults", proxy.total_requests());
    ExitCode::SUCCESS
}
