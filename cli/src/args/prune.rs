//! Options of `prune`.
//!
//! Doc comments on fields and variants become the `--help` text.

use std::time::Duration;

use clap::{Args, ValueEnum};
use leaselock::prune::PruneOptions;

use super::values::{duration, not_empty};

#[derive(Args, Debug)]
pub(crate) struct PruneArgs {
    /// Delete only names with this prefix, such as payments/
    ///
    /// Without a prefix, `prune` also deletes objects that dead processes left under .leaselock/.
    #[arg(value_parser = not_empty)]
    pub(crate) prefix: Option<String>,
    /// Minimum idle time, at least 1h
    #[arg(long, value_name = "DUR", default_value = "30d", value_parser = age)]
    pub(crate) older_than: Duration,
    /// Also delete these kinds of old records (comma-separated)
    #[arg(long, value_name = "KIND", value_delimiter = ',')]
    #[arg(hide_short_help = true)]
    pub(crate) also: Vec<Also>,
    /// Only count what would be deleted and kept
    #[arg(long)]
    pub(crate) dry_run: bool,
    /// Print the report as one JSON object
    #[arg(long)]
    pub(crate) json: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Also {
    /// Locks with a payload (data attached by a holder). The payload is lost
    Payloads,
    /// Locks and keys whose last holder crashed, failed or was stopped. The next holder will not be
    /// told that work may be half done, and a key that ran out of attempts will run again
    Crashes,
}

/// Parses `--older-than`. The library also rejects an age that is too short, but its error couldn't
/// name the option.
fn age(text: &str) -> Result<Duration, String> {
    let age = duration(text)?;
    if age < PruneOptions::MIN_AGE {
        return Err("expected at least 1h, so that delayed requests have arrived".to_owned());
    }
    Ok(age)
}
