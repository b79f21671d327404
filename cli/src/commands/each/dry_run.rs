//! `--dry-run`: shows what a call would run, and writes nothing to the store.

use leaselock::each::{Items, shorten};

use crate::args::quoted;
use crate::commands::each::call::BatchOptions;
use crate::commands::each::{tag, template};
use crate::config::open;
use crate::output::exit::CliError;
use crate::output::format;
use crate::output::read_progress::ReadProgress;
use crate::output::stdout::{self, Delivery};
use crate::supervisor::job::Job;

/// Prints the command for each item that hasn't yet succeeded or been given up.
pub(super) async fn print_commands(
    job: &Job<'_>,
    options: BatchOptions,
    items: &Items,
    has_tags: bool,
) -> Result<u8, CliError> {
    let store = open::open(job.global).await?;
    let progress = ReadProgress::new(&store, "records", job.global.quiet);
    let pending = progress.until(options.each(job, &store).pending(items)).await?;
    let mut runnable = pending.len();
    let mut hint = None;
    for item in &pending {
        if let Some(runner) = template::misreader_of(item, &job.args.command) {
            job.alert(&format!("{:?} would fail: {}", shorten(item), runner.refusal()));
            runnable -= 1;
            hint = Some(runner.hint());
            continue;
        }
        let command = template::command_for(item, &job.args.command);
        let words: Vec<_> = command.iter().map(|word| quoted(&word.to_string_lossy())).collect();
        let tag = if has_tags { tag::of(item) } else { String::new() };
        if stdout::print_exact(&format!("{tag}{}", words.join(" ")))? == Delivery::NoReader {
            break;
        }
    }
    let total = format::counted(items.len(), "item", "items");
    job.inform(&format!("{runnable} of {total} would run; nothing was recorded"));
    if let Some(hint) = hint {
        format::print_status(&format!("hint: {hint}"));
    }
    Ok(0)
}
