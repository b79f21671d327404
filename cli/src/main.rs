//! `leaselock`: hold a lock on object storage while a command runs.
//!
//! `main` parses the command line, merges it with the configuration, and calls one of the
//! [`commands`]. Most commands run as a single process, but `run` and `elect` use three: the
//! [`supervisor`] holds the lock, the *child* is the user's command, and the [`watchdog`] keeps the
//! child from outliving the lease. `each` has one supervisor, and the other two per job.
//!
//! Each module may only import those after it in this list, which a test enforces: [`commands`],
//! [`supervisor`], [`watchdog`], [`acquire`], [`config`], [`args`], [`sys`], [`programs`],
//! [`output`], [`clock`].
//!
//! Supervising a child relies on Unix forks, process groups and signals, so the Windows build
//! doesn't support `run`, `elect`, `each` or `--dead-if`.

#![cfg_attr(windows, allow(dead_code, reason = "the build for Unix finds code that nothing uses"))]

use std::process::ExitCode;

use clap::ArgMatches;

use crate::args::{Cli, Command, hints};
use crate::commands::{
    break_lock, detached, doctor, escape, forget, history, hold, init, ls, manual, prune, resize,
    show, status,
};
#[cfg(unix)]
use crate::commands::{each, run};
use crate::config::log;
use crate::output::exit::{self, CliError};
use crate::output::{format, stderr};
use crate::sys::runtime::block_on;

mod acquire;
mod args;
mod clock;
mod commands;
mod config;
mod output;
#[cfg(unix)]
mod programs;
#[cfg(unix)]
mod supervisor;
mod sys;
#[cfg(unix)]
mod watchdog;

fn main() -> ExitCode {
    let (cli, matches) = match args::parse() {
        Ok(parsed) => parsed,
        Err(error) => return usage_error(error),
    };
    let exit_code = execute(cli, &matches).unwrap_or_else(|error| error.print());

    // Messages are written by another thread, so exiting without a flush could lose them.
    stderr::flush();
    ExitCode::from(exit_code)
}

/// Checks and configures the command, runs it, and returns its exit code.
fn execute(mut cli: Cli, matches: &ArgMatches) -> Result<u8, CliError> {
    args::check_dependencies(matches)?;
    if let Command::Run(run) = &cli.command {
        args::flock::check_lock_is_no_file(run)?;
    }
    let settings = config::configure(&mut cli, matches)?;
    let global = &cli.global;
    log::start(global);

    match cli.command {
        // These three fork, so nothing before this point may start a thread or a runtime. They
        // return in every process.
        #[cfg(unix)]
        Command::Run(args) => run::run(global, &args),
        #[cfg(unix)]
        Command::Elect(args) => run::elect(global, args),
        #[cfg(unix)]
        Command::Each(args) => each::each(cli.global, args),
        #[cfg(windows)]
        Command::Run(_) | Command::Elect(_) | Command::Each(_) => Err(needs_unix()),
        Command::Hold(args) => block_on(hold::hold(global, args)),
        Command::Acquire(args) => block_on(detached::acquire(global, &args)),
        Command::Renew(args) => block_on(detached::renew(global, &args)),
        Command::Release(args) => block_on(detached::release(global, &args)),
        Command::Ls(args) => block_on(ls::ls(global, &args)),
        Command::Show(args) => block_on(show::show(global, &args)),
        Command::History(args) => block_on(history::history(global, &args)),
        Command::Status(args) => block_on(status::status(global, &args)),
        Command::Retire(args) => block_on(status::retire(global, &args)),
        Command::Break(args) => block_on(break_lock::break_lock(global, &args)),
        Command::Forget(args) => block_on(forget::forget(global, &args)),
        Command::Resize(args) => block_on(resize::resize(global, &args)),
        Command::Prune(args) => block_on(prune::prune(global, &args)),
        Command::Escape(args) => escape::escape(&args),
        Command::Init => block_on(init::init(global)),
        Command::Doctor(args) => block_on(doctor::doctor(global, &args)),
        Command::Config => commands::config::show_config(global, &settings),
        Command::Completions(args) => manual::completions(&args),
        Command::Man(args) => manual::manual(&args),
    }
}

/// Builds the error that `run`, `elect` and `each` return on Windows.
#[cfg(windows)]
fn needs_unix() -> CliError {
    CliError::new(
        exit::USAGE,
        "`run`, `elect` and `each` need Unix, to stop a command if the lease is lost",
    )
    .hint("let your program start `leaselock hold`: see `leaselock hold --help`")
}

/// Prints clap's error, which may really be the help or version text, and returns the exit code.
///
/// We don't let clap exit, because it uses code 2, which the child could easily return too.
fn usage_error(mut error: clap::Error) -> ExitCode {
    if let Some(explanation) = hints::explain(&error) {
        let code = explanation.print();
        args::flock::print_hint_if_suspected();
        return ExitCode::from(code);
    }

    // Check this first: it inspects the usage text, which may be removed along with a tip.
    let wants_break = hints::tries_to_free_a_lock(&error);
    hints::remove_misleading_tips(&mut error);

    // If printing fails, there's no way to report it.
    let _ = error.print();
    // clap's own message wouldn't point the user to `break`.
    if wants_break {
        format::print_status("hint: `leaselock break` frees the lock of another process");
    }

    // clap also reports `--help` and `--version` as errors, but prints them to stdout. They must
    // exit successfully.
    if !error.use_stderr() {
        return ExitCode::SUCCESS;
    }
    args::flock::print_hint_if_suspected();
    ExitCode::from(exit::USAGE)
}
