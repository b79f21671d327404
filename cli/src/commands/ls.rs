//! `leaselock ls`: prints a line for each lock, and for each key of `--once` that is running.
//!
//! Listing costs one read for each record, so it can take long. We therefore print each line as it
//! arrives, and show a spinner in between. One record that cannot be read does not end the listing,
//! because the operator needs the others most when something is wrong.
//!
//! A key is *idle* if it has succeeded or is free. There may be one for every payment that was ever
//! made, so idle keys appear only with `--once`.

use std::io::{self, IsTerminal};

use futures::StreamExt;
use futures::stream::BoxStream;
use leaselock::{Kind, LockInfo, LockState, Store};
use rustix::termios::tcgetwinsize;

use crate::args::{GlobalArgs, LsArgs};
use crate::clock::{self, Timestamp};
use crate::commands::lookup::Namespace;
use crate::config::open;
use crate::output::exit::{self, CliError};
use crate::output::format;
use crate::output::spinner::{DELAY, Spinner, TICK};
use crate::output::stdout::{self, Delivery};

const CLEAR_SCREEN: &str = "\x1b[H\x1b[J";

/// Prints the table once, or with `--watch` repeatedly. If anything could not be read, the exit
/// code is that of the last error, so that a script does not take the listing for complete.
pub(crate) async fn ls(global: &GlobalArgs, args: &LsArgs) -> Result<u8, CliError> {
    let store = open::open(global).await?;
    if args.watch {
        return watch(global, args, &store).await;
    }

    let mut listing = Listing::new(global, args, &store);
    let shares_terminal = io::stdout().is_terminal();
    let mut needs_heading = true;
    let mut last_error = None;
    while let Some(info) = listing.next().await {
        // Our next output would otherwise continue the spinner's line. The spinner is on stderr,
        // like the errors. If the rows go to a file or a pipe, it can stay.
        if shares_terminal || info.is_err() {
            listing.hide_spinner();
        }

        let line = match info {
            Ok(info) if args.json => compact(&info.to_json())?,
            // The heading comes with the first row, so an empty listing prints nothing.
            Ok(info) if needs_heading => {
                needs_heading = false;
                format!("{}\n{}", heading(), row(&info))
            }
            Ok(info) => row(&info),
            // We hold the last error back, because `main` prints it and exits with its code. If we
            // printed it here too, it would appear twice.
            Err(error) => {
                if let Some(earlier) = last_error.replace(CliError::from(error)) {
                    earlier.print();
                }
                continue;
            }
        };
        // The reader has gone, as with `| head`, so further records would cost reads for nobody.
        if stdout::print(&line)? == Delivery::NoReader {
            break;
        }
    }

    listing.hide_spinner();
    // An empty output would suggest an empty store, or the wrong one. The note is for people, so
    // `--json` and `--quiet` go without it.
    if listing.has_only_idle_keys() && !args.json && !global.quiet {
        format::print_status("no locks, but keys of `run --once`: add --once to list them");
    }
    match last_error {
        Some(error) => Err(error),
        None => Ok(0),
    }
}

/// Prints the table again and again. An error does not end that, because the store may recover.
async fn watch(global: &GlobalArgs, args: &LsArgs, store: &Store) -> Result<u8, CliError> {
    loop {
        let mut listing = Listing::new(global, args, store);
        let mut rows = Vec::new();
        let mut last_error = None;
        while let Some(info) = listing.next().await {
            match info {
                Ok(info) => rows.push((info.name.clone(), row(&info))),
                // One error is enough, since more would push the table off the screen.
                Err(error) => last_error = Some(CliError::from(error)),
            }
        }
        // This removes the spinner before we draw.
        drop(listing);

        // We sort by name, so that a lock stays in the same row from one round to the next.
        rows.sort();
        let lines = [heading()].into_iter().chain(rows.into_iter().map(|(_, row)| row));
        // Without a reader, we would otherwise go on listing the store forever.
        if stdout::print(&screen(lines.collect()))? == Delivery::NoReader {
            return Ok(0);
        }
        // The error comes after the table, which clears the screen.
        if let Some(error) = last_error {
            error.print();
        }
        clock::sleep(args.every).await;
    }
}

/// One round of `--watch`. In a terminal, as many lines as fit replace the previous round.
/// Elsewhere, or in a terminal too small for that, all lines follow it.
fn screen(mut lines: Vec<String>) -> String {
    // The heading, the notice below and the cursor take three rows, so with fewer there is nothing
    // to show. That includes a terminal of unknown size, which reports 0.
    let Some(size) = tcgetwinsize(io::stdout()).ok().filter(|size| size.ws_row > 2) else {
        return lines.join("\n") + "\n";
    };

    // The heading must not scroll away. We need one row for the cursor, and one for this notice.
    let height = usize::from(size.ws_row);
    if lines.len() >= height {
        let more = lines.split_off(height - 2).len();
        lines.push(format!("{more} more: choose with PREFIX, --stale or --holder"));
    }
    let lines: Vec<_> = lines.into_iter().map(|line| format::cut(line, size.ws_col)).collect();
    CLEAR_SCREEN.to_owned() + &lines.join("\n")
}

/// Reads the locks and then the keys, and yields those that the options ask for.
struct Listing<'a> {
    args: &'a LsArgs,
    store: &'a Store,
    /// What `records` is listing at the moment.
    namespace: Namespace,
    records: BoxStream<'a, leaselock::Result<LockInfo>>,
    /// How many records we have read, including those that we have left out.
    records_read: u64,
    /// How many of those we have left out because they are idle keys.
    idle_keys: u64,
    /// Whether the listing has yielded an error.
    has_failed: bool,
    quiet: bool,
    spinner: Spinner,
    next_frame: Timestamp,
}

impl<'a> Listing<'a> {
    /// Starts with the locks, or with `--once` goes straight to the keys. `Store::list` also yields
    /// read-write locks, semaphores and latches, which are stored together with plain locks.
    fn new(global: &GlobalArgs, args: &'a LsArgs, store: &'a Store) -> Self {
        let namespace = Namespace::from_once_option(args.once);
        let records = match namespace {
            Namespace::Locks => store.list(&args.prefix).boxed(),
            Namespace::Keys => store.list_once(&args.prefix).boxed(),
        };
        Self {
            args,
            store,
            namespace,
            records,
            records_read: 0,
            idle_keys: 0,
            has_failed: false,
            quiet: global.quiet,
            spinner: Spinner::default(),
            next_frame: Timestamp::now().plus(DELAY),
        }
    }

    /// The next record to show, or an error after which the listing can go on. `None` at the end.
    async fn next(&mut self) -> Option<leaselock::Result<LockInfo>> {
        loop {
            // `draw` does nothing unless stderr is a terminal. `next_frame` keeps a fast listing
            // from redrawing for each record.
            if !self.quiet && self.next_frame.reached(Timestamp::now()) {
                self.spinner.draw(&format!("{} locks read", self.records_read));
                self.next_frame = Timestamp::now().plus(TICK);
            }
            // The timeout only keeps the spinner moving. The stream keeps its request in flight.
            let Some(next) = clock::timeout(TICK, self.records.next()).await else { continue };

            match next {
                Some(Ok(info)) => {
                    self.records_read += 1;
                    if self.is_hidden_idle_key(&info) {
                        self.idle_keys += 1;
                    } else if passes_filters(self.args, &info) {
                        return Some(Ok(info));
                    }
                }
                Some(Err(error)) => {
                    self.has_failed = true;
                    return Some(Err(error));
                }
                // The keys come last, and with `--once` they are all that we list.
                None if self.namespace == Namespace::Keys => return None,
                // A store that has answered nothing would only repeat its error for the keys.
                None if self.has_failed && self.records_read == 0 => return None,
                None => {
                    // The locks are done. A running key is work in progress too, so the keys
                    // follow.
                    self.records = self.store.list_once(&self.args.prefix).boxed();
                    self.namespace = Namespace::Keys;
                }
            }
        }
    }

    /// Without `--once`, idle keys would bury the locks. A key that is running, expired or
    /// unreadable may need the operator, and a free lock is always shown.
    fn is_hidden_idle_key(&self, info: &LockInfo) -> bool {
        let is_idle = matches!(info.state, LockState::Done | LockState::Free);
        self.namespace == Namespace::Keys && is_idle && !self.args.once
    }

    /// Whether the output is empty although the store is not, because every record was a hidden
    /// idle key. Without the first test, a store that really is empty would get the hint about keys
    /// too.
    fn has_only_idle_keys(&self) -> bool {
        self.idle_keys > 0 && self.idle_keys == self.records_read
    }

    /// Makes room for other output. The spinner returns only after another delay, so that it does
    /// not flicker between lines that come quickly.
    fn hide_spinner(&mut self) {
        // Dropping the old spinner erases its line.
        self.spinner = Spinner::default();
        self.next_frame = Timestamp::now().plus(DELAY);
    }
}

/// Whether the lock matches `--stale` and `--holder`, as far as they are given. `--stale` keeps the
/// locks whose leases have expired without a release, as after a crash. `--holder` looks for its
/// text in `label (host, pid 123)` of every holder, so it never matches a free lock.
fn passes_filters(args: &LsArgs, info: &LockInfo) -> bool {
    if args.stale && info.state != LockState::Expired {
        return false;
    }
    let Some(text) = &args.holder else { return true };
    info.holders.iter().any(|holder| format::owner(&holder.owner).contains(text.as_str()))
}

/// Puts the library's indented JSON on a single line, so that a script can read one record from
/// each line of `--json`.
fn compact(json: &str) -> Result<String, CliError> {
    serde_json::from_str::<serde_json::Value>(json)
        .map(|value| value.to_string())
        .map_err(|error| CliError::new(exit::INTERNAL, error.to_string()))
}

fn heading() -> String {
    columns("STATE", "TOKEN", "AGE", "LEFT", "LOCK", "HOLDER")
}

/// The row of a lock. It describes the first holder, or else the success of a key, or else what is
/// wrong with the record.
fn row(info: &LockInfo) -> String {
    let token = info.token.map_or_else(|| "-".to_owned(), |token| token.to_string());
    let state = info.state.to_string();
    let name = format::printable(&info.name);
    let details = details(info);

    if let Some(holder) = info.holders.first() {
        let age = format::duration(clock::age(holder.acquired_at));
        let left = match info.state {
            // No time is left by the store's clock, whatever the holder's own times say.
            LockState::Expired => "-".to_owned(),
            // This lease ends with its session, whose record we have not read.
            _ if holder.session.is_some() => "-".to_owned(),
            _ => format::duration(format::time_left(holder)),
        };
        let holder = format::owner(&holder.owner) + &details;
        return columns(&state, &token, &age, &left, &name, &holder);
    }
    // A success stays in the record after its retention, but the key is then free, and the row must
    // not suggest that its work is done.
    if info.state == LockState::Done
        && let Some(done) = &info.done
    {
        let age = format::duration(clock::age(done.at));
        return columns(&state, &token, &age, "-", &name, &(format::owner(&done.owner) + &details));
    }
    let problem = info.problem.as_deref().map_or_else(|| "-".to_owned(), format::printable);
    columns(&state, &token, "-", "-", &name, &(problem + &details))
}

/// The kind, and the numbers of holders and waiters. Empty for a plain lock with nothing special.
fn details(info: &LockInfo) -> String {
    // An unreadable record has no kind, and shows neither holders nor waiters.
    let Some(kind) = info.kind else { return String::new() };
    let holders = info.holders.len();
    let waiters = info.waiters.len();

    let mut parts = vec![kind.as_str().to_owned()];
    // Such as "2 of 3 permits" or "shared". A plain lock has this only under `--min-hold`.
    parts.extend(format::usage(info));
    // A broken holder stays in the record until it has stopped or expired. Without this word, the
    // operator would think that the break has had no effect.
    if info.holders.iter().any(|holder| holder.broken) {
        parts.push("broken".to_owned());
    }
    // The row names only the first holder, and would look as if that were the only one.
    if holders > 1 {
        parts.push(format!("{holders} hold it"));
    }
    // Only waiters with a ticket are in the record. Others may be polling, so we do not print a 0,
    // which would claim that nobody waits.
    if waiters > 0 {
        parts.push(format!("{waiters} in the queue"));
    }

    // The only part is the kind. Most rows are plain locks, and `[lock]` on each would be noise.
    if kind == Kind::Lock && parts.len() == 1 {
        return String::new();
    }
    format!("  [{}]", parts.join(", "))
}

/// The widths are fixed, because lines are printed as they arrive.
fn columns(state: &str, token: &str, age: &str, left: &str, name: &str, holder: &str) -> String {
    format!("{state:<10}  {token:<16}  {age:<8}  {left:<8}  {name:<24}  {holder}")
}
