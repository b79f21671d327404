//! `leaselock ls`: lists the locks, and the keys of `--once`, that are in use.
//!
//! A store may have millions of records, so nothing here keeps all of them. `--json` and `--names`
//! print each as it arrives. The table needs to know its rows before it can sort them and choose
//! the widths of its columns, so it is printed in batches. Most stores fit into a single batch.

mod listing;
mod names;
mod table;
mod waiters;

use std::io::{self, IsTerminal};

use self::listing::Listing;
use self::table::Table;
use crate::args::{GlobalArgs, LsArgs};
use crate::config::open;
use crate::output::exit::CliError;
use crate::output::format;
use crate::output::stdout::{self, Delivery};

/// Prints the listing. If anything could not be read, the exit code is that of the last error, so
/// that a script does not take the listing for complete.
pub(crate) async fn ls(global: &GlobalArgs, args: &LsArgs) -> Result<u8, CliError> {
    let store = open::open(global).await?;
    if args.names {
        return names::print(global, args, &store).await;
    }
    if args.waiters {
        return waiters::print(global, args, &store).await;
    }

    let mut listing = Listing::new(global, args, &store);
    let delivery =
        if args.json { print_json(&mut listing).await? } else { print_table(&mut listing).await? };
    listing.hide_spinner();

    // The notes go to stderr, so that `| grep` and `| wc -l` see only the table. If the reader has
    // left early, they would count only a part of the store.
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

/// Prints each record as it arrives. It stops if the reader has gone, as with `| head`, because
/// further reads would be for nobody.
async fn print_json(listing: &mut Listing<'_>) -> Result<Delivery, CliError> {
    while let Some(info) = listing.next_shown().await {
        // Our output would otherwise continue the spinner's line.
        if io::stdout().is_terminal() {
            listing.hide_spinner();
        }
        if stdout::print_json_line(&info)? == Delivery::NoReader {
            return Ok(Delivery::NoReader);
        }
    }
    Ok(Delivery::Written)
}

/// Prints the table batch by batch, until its end or until the reader has gone. A table without
/// rows has no heading either.
async fn print_table(listing: &mut Listing<'_>) -> Result<Delivery, CliError> {
    let mut table = Table::new(format::stdout_width());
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
