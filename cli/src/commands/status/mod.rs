//! `leaselock status`: shows the health of jobs and locks, as assessed by the library, and fails if
//! any needs attention. `leaselock retire` removes a job from that list.

mod page;
mod prometheus;
mod table;

use leaselock::status::{Health, LockHealth, Overview};
use leaselock::{ErrorKind, Store};

use crate::args::{GlobalArgs, RetireArgs, StatusArgs};
use crate::config::open;
use crate::output::exit::{self, CliError};
use crate::output::{format, stdout};

pub(crate) async fn status(global: &GlobalArgs, args: &StatusArgs) -> Result<u8, CliError> {
    let store = open::open(global).await?;
    // Take the time before reading. By the end of a slow call, the deadline of a healthy job that
    // was read early on may have passed.
    let asked_at = store.clock().now().wall.into();
    let answer = read(&store, args).await;
    check_no_name_is_a_file(args, answer.as_ref())?;
    let overview = answer?;
    print_remarks(&overview, &store, args);

    if args.prometheus {
        stdout::print_exact(&prometheus::render(&overview, store.url(), args, asked_at))?;
        // The alert rules decide whether the jobs are healthy. The exit code only tells the caller
        // whether to publish this output.
        return Ok(0);
    }
    if args.json {
        for job in &overview.jobs {
            stdout::print_json_line(job)?;
        }
        for lock in &overview.locks {
            stdout::print_json_line(lock)?;
        }
    } else if args.html {
        stdout::print_exact(&page::render(
            &overview,
            store.url(),
            store.clock().now().wall.into(),
        ))?;
    } else if let Some(table) = table::render(&overview, global.quiet) {
        stdout::print(&table)?;
    }
    Ok(if overview.is_ok { 0 } else { exit::LATE })
}

pub(crate) async fn retire(global: &GlobalArgs, args: &RetireArgs) -> Result<u8, CliError> {
    let store = open::open(global).await?;
    match store.retire(&args.name).await {
        Ok(()) => {}
        // Replace the usual hint for `NotHeld`, which is about holders.
        Err(error) if error.kind() == ErrorKind::NotHeld => {
            return Err(CliError::from(error).hint("`leaselock status` lists the scheduled jobs"));
        }
        Err(error) => return Err(error.into()),
    }
    if !global.quiet {
        let name = format::printable(&args.name);
        stdout::print(&format!("{name} is retired: `status` leaves it out until it runs again"))?;
    }
    Ok(0)
}

/// Rejects `--html out.html` and the like, where a file name would be treated as a job name.
fn check_no_name_is_a_file(
    args: &StatusArgs,
    answer: Result<&Overview, &CliError>,
) -> Result<(), CliError> {
    let is_file = |name: &&String| match name.rsplit_once('.') {
        Some((_, "html" | "htm")) => args.html,
        Some((_, "prom" | "tmp")) => args.prometheus,
        Some((_, "json" | "jsonl")) => args.json,
        _ => false,
    };
    let Some(name) = args.names.iter().find(is_file) else { return Ok(()) };

    // Only complain if there's no such job, since a job may really have a name like this. An
    // absolute path isn't a valid name at all.
    let is_no_job = match answer {
        Ok(overview) => {
            overview.jobs.iter().any(|job| job.name == *name && job.health == Health::Absent)
        }
        Err(error) => error.code == exit::USAGE && name.starts_with(['/', '.']),
    };
    if is_no_job {
        let hint = format!("to save the output, write >{}", leaselock::text::quoted(name));
        return Err(CliError::new(exit::USAGE, format!("there is no job {name:?}")).hint(hint));
    }
    Ok(())
}

async fn read(store: &Store, args: &StatusArgs) -> Result<Overview, CliError> {
    let mut question = store.status().of(&args.names);
    leaselock::set_given!(question: grace(args.grace));
    leaselock::set_given!(question: succeeded_within(args.succeeded_within));
    for (lock, limit) in &args.held_at_most {
        question = question.held_at_most(lock, *limit);
    }
    for election in &args.has_leader {
        question = question.has_leader(election);
    }
    Ok(question.read().await?)
}

fn print_remarks(overview: &Overview, store: &Store, args: &StatusArgs) {
    for job in &overview.jobs {
        if let Some(warning) = &job.warning {
            format::print_status(&format::printable(&format!("{}: {warning}", job.name)));
        }
    }
    // Name the store, because the wrong store looks exactly like one in which no job has started.
    if overview.jobs.is_empty() && args.checks_jobs() {
        let advice = "check the store URL, and that a job has been started with --once-per";
        format::print_status(&format!("no scheduled job is listed in {}; {advice}", store.url()));
    } else if overview.jobs.iter().any(|job| job.health == Health::Absent)
        // A lock has an alert for this, so cron needn't mail it.
        || (!args.prometheus && overview.locks.iter().any(|lock| lock.health == LockHealth::Absent))
    {
        format::print_status(&format!("the store is {}", store.url()));
    }
}
