//! `leaselock ls`: lists the locks and `--once` keys that are in use.
//!
//! A store may have millions of records, so we keep at most one `each` batch's names in memory.
//! `--json` and `--names` print each result as it arrives. The table needs its rows up front to
//! sort them and size its columns, so it's printed in batches. Most stores fit in a single batch.

mod listing;
mod names;
mod table;
mod waiters;

use std::io::{self, IsTerminal};

use leaselock::clock::WallTime;
use serde_json::json;

use self::listing::Listing;
use self::table::Table;
use crate::args::{GlobalArgs, LsArgs};
use crate::config::open;
use crate::output::exit::CliError;
use crate::output::stdout::{self, Delivery};
use crate::output::{format, layout};

/// Prints the listing. If any read failed, the exit code comes from the last error, so that a
/// script doesn't assume that the listing is complete.
pub(crate) async fn ls(global: &GlobalArgs, args: &LsArgs) -> Result<u8, CliError> {
    let store = open::open(global).await?;
    if args.names && !args.failed {
        return names::print(global, args, &store).await;
    }
    if args.waiters {
        return waiters::print(global, args, &store).await;
    }

    let mut listing = Listing::new(global, args, &store);
    let delivery = if args.json || args.names {
        print_lines(args, &mut listing).await?
    } else {
        print_table(&mut listing).await?
    };
    listing.hide_spinner();

    // Notes go to stderr, so that `| grep` and `| wc -l` see only the table. Skip them if the
    // reader left early, because their counts would cover only part of the store.
    if !args.json && !global.quiet && delivery == Delivery::Written {
        for note in listing.notes() {
            format::print_status(&note);
        }
    }
    match listing.into_last_error() {
        Some(error) => Err(error),
        None => Ok(0),
    }
}

/// Prints each record or name as it arrives. Stops if stdout's reader goes away, as with `| head`,
/// to avoid wasted reads.
async fn print_lines(args: &LsArgs, listing: &mut Listing<'_>) -> Result<Delivery, CliError> {
    while let Some(info) = listing.next_shown().await {
        // Otherwise our output would be appended to the spinner's line.
        if io::stdout().is_terminal() {
            listing.hide_spinner();
        }
        let delivery = if !args.names {
            stdout::print_json_line(&info)?
        } else if args.json {
            let last_modified = info.last_modified.map(WallTime::from);
            stdout::print_json_line(&json!({ "name": info.name, "last_modified": last_modified }))?
        } else {
            // A valid name has no control characters.
            stdout::print_exact(&info.name)?
        };
        if delivery == Delivery::NoReader {
            return Ok(Delivery::NoReader);
        }
    }
    Ok(Delivery::Written)
}

/// Prints the table in batches, stopping early if stdout's reader goes away. If there are no rows,
/// the heading is omitted too.
async fn print_table(listing: &mut Listing<'_>) -> Result<Delivery, CliError> {
    let mut table = Table::new(layout::stdout_width());
    while let Some(rows) = listing.next_rows().await {
        if rows.is_empty() {
            continue;
        }
        if io::stdout().is_terminal() {
            listing.hide_spinner();
        }
        if stdout::print(&table.lines(rows).join("\n"))? == Delivery::NoReader {
            return Ok(Delivery::NoReader);
        }
    }
    Ok(Delivery::Written)
}
