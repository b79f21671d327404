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

use leaselock::Store;

use self::listing::Listing;
use self::table::Table;
use crate::args::{GlobalArgs, LsArgs};
use crate::clock;
use crate::config::open;
use crate::output::exit::CliError;
use crate::output::format;
use crate::output::screen::{self, Size};
use crate::output::stdout::{self, Delivery};

const CLEAR_SCREEN: &str = "\x1b[H\x1b[J";

/// Prints the listing once, or with `--watch` repeatedly. If anything could not be read, the exit
/// code is that of the last error, so that a script does not take the listing for complete.
pub(crate) async fn ls(global: &GlobalArgs, args: &LsArgs) -> Result<u8, CliError> {
    let store = open::open(global).await?;
    if args.names {
        return names::print(global, args, &store).await;
    }
    if args.waiters {
        return waiters::print(global, args, &store).await;
    }
    if args.watch {
        return watch(global, args, &store).await;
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

/// Prints the table again and again. An error does not end that, because the store may recover.
async fn watch(global: &GlobalArgs, args: &LsArgs, store: &Store) -> Result<u8, CliError> {
    loop {
        let mut listing = Listing::new(global, args, store);
        // The heading, a notice and the cursor take three rows, so with fewer there is nothing to
        // show. That includes a terminal of unknown size, which reports 0.
        let delivery = match screen::size(io::stdout()) {
            Some(size) if size.rows > 2 => replace_screen(&mut listing, size).await?,
            _ => append_round(&mut listing).await?,
        };
        // Without a reader, we would otherwise go on listing the store forever.
        if delivery == Delivery::NoReader {
            return Ok(0);
        }
        // The error comes after the table, which clears the screen.
        if let Some(error) = listing.into_last_error() {
            error.print();
        }
        clock::sleep(args.every).await;
    }
}

/// One round of `--watch` in a terminal: as many lines as fit replace the previous round.
async fn replace_screen(listing: &mut Listing<'_>, size: Size) -> Result<Delivery, CliError> {
    // We keep the first names of all batches, so that a lock has the same place in each round.
    let height = usize::from(size.rows);
    let mut rows = Vec::new();
    let mut more = 0;
    while let Some(batch) = listing.next_rows().await {
        rows.extend(batch);
        table::sort(&mut rows);
        more += rows.len().saturating_sub(height);
        rows.truncate(height);
    }
    listing.hide_spinner();

    let mut lines = Table::new(format::stdout_width()).lines(rows);
    lines.extend(listing.notes());
    // The heading must not scroll away. We need one row for the cursor, and one for this notice.
    if lines.len() >= height {
        more += lines.split_off(height - 2).len();
        lines.push(format!("{more} more lines: choose with PREFIX, --since, --stale or --holder"));
    }
    let lines: Vec<_> = lines.into_iter().map(|line| format::cut(line, size.columns)).collect();
    stdout::print(&(CLEAR_SCREEN.to_owned() + &lines.join("\n")))
}

/// One round of `--watch` in a file or a pipe: all lines follow the previous round, and an empty
/// line ends them.
async fn append_round(listing: &mut Listing<'_>) -> Result<Delivery, CliError> {
    if print_table(listing).await? == Delivery::NoReader {
        return Ok(Delivery::NoReader);
    }
    listing.hide_spinner();

    let mut lines = listing.notes();
    lines.push(String::new());
    stdout::print(&lines.join("\n"))
}
