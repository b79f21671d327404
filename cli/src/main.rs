//! `leaselock`: hold a lock on object storage while a command runs.

use std::process::ExitCode;

use clap::error::ErrorKind;

use crate::args::Command;
use crate::commands::{
    break_lock, doctor, escape, forget, handle, history, hold, init, latch, ls, manual, run, show,
};
use crate::config::log;
use crate::output::{exit, format, stderr};
use crate::sys::runtime::block_on;

mod acquire;
mod args;
mod clock;
mod commands;
mod config;
mod metrics;
mod output;
mod supervisor;
mod sys;
mod watchdog;

fn main() -> ExitCode {
    let (mut cli, matches) = match args::parse() {
        Ok(parsed) => parsed,
        Err(error) => return usage_error(&error),
    };
    let settings = match config::configure(&mut cli, &matches) {
        Ok(settings) => settings,
        Err(failure) => return ExitCode::from(failure.print()),
    };
    let global = &cli.global;
    log::start(global);
    let ended = match cli.command {
        // These fork their watchdog before they start the runtime.
        Command::Run(args) => run::run(global, &args),
        Command::Elect(args) => run::elect(global, args),
        Command::Hold(args) => block_on(hold::hold(global, args)),
        Command::Acquire(args) => block_on(handle::acquire(global, &args)),
        Command::Renew(args) => block_on(handle::renew(global, &args)),
        Command::Release(args) => block_on(handle::release(global, &args)),
        Command::Ls(args) => block_on(ls::ls(global, &args)),
        Command::Show(args) => block_on(show::show(global, &args)),
        Command::History(args) => block_on(history::history(global, &args)),
        Command::Break(args) => block_on(break_lock::break_lock(global, &args)),
        Command::Forget(args) => block_on(forget::forget(global, &args)),
        Command::Escape(args) => escape::escape(&args),
        Command::Latch(command) => block_on(latch::latch(global, &command)),
        Command::Barrier(command) => block_on(latch::barrier(global, &command)),
        Command::Init => block_on(init::init(global)),
        Command::Doctor(args) => block_on(doctor::doctor(global, &args)),
        Command::Config => commands::config::show_config(global, &settings),
        Command::Completions(args) => manual::completions(&args),
        Command::Man(args) => manual::manual(&args),
    };
    let code = ended.inspect_err(metrics::count_failure).unwrap_or_else(|failure| failure.print());
    metrics::finish();
    stderr::flush();
    ExitCode::from(code)
}

/// clap's own exit code 2 could also come from CMD.
fn usage_error(error: &clap::Error) -> ExitCode {
    let is_usage = error.use_stderr();
    // If printing fails, there is no way to report that.
    let _ = error.print();
    let text = error.to_string();
    let wants_it_free = match error.kind() {
        ErrorKind::InvalidSubcommand => text.contains("unlock'"),
        ErrorKind::MissingRequiredArgument | ErrorKind::UnknownArgument => {
            text.contains("leaselock release ")
        }
        _ => false,
    };
    if wants_it_free {
        format::print_status(
            "hint: to free the lock of another process, run `leaselock break LOCK`",
        );
    }
    if is_usage { ExitCode::from(exit::USAGE) } else { ExitCode::SUCCESS }
}
