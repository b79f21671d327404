//! `leaselock ls`: a line for each lock, and for each key of `--once` that is running.

use std::io::{self, IsTerminal};

use futures::StreamExt;
use futures::stream::BoxStream;
use leaselock::Kind;
use leaselock::{LockInfo, LockState, Store};
use rustix::termios::tcgetwinsize;

use crate::args::{GlobalArgs, LsArgs};
use crate::clock::{self, Timestamp};
use crate::config::open;
use crate::output::exit::{self, CliError};
use crate::output::format;
use crate::output::spinner::{DELAY, Spinner, TICK};
use crate::output::stdout;

const CLEAR_SCREEN: &str = "\x1b[H\x1b[J";

pub(crate) async fn ls(global: &GlobalArgs, args: &LsArgs) -> Result<u8, CliError> {
    let store = open::open(global).await?;
    if args.watch {
        return watch(global, args, &store).await;
    }
    let mut listing = Listing::new(global, args, &store);
    let (mut heading, shares_terminal) = (heading() + "\n", io::stdout().is_terminal());
    let mut failed = None;
    while let Some(info) = listing.next().await {
        if shares_terminal || info.is_err() {
            listing.hide_spinner();
        }
        let line = match info {
            Ok(info) if args.json => compact(&info.to_json())?,
            Ok(info) => std::mem::take(&mut heading) + &row(&info),
            // The listing continues. The last error decides the exit code.
            Err(error) => {
                failed.replace(CliError::from(error)).map(|earlier| earlier.print());
                continue;
            }
        };
        if !stdout::print(&line)? {
            break;
        }
    }
    listing.hide_spinner();
    if listing.has_only_idle_keys() && !(args.json || global.quiet) {
        format::print_status("no locks, but keys of `run --once`: add --once to list them");
    }
    failed.map_or(Ok(0), Err)
}

/// Prints the table again and again, sorted by name. An error does not end it: the store may recover.
async fn watch(global: &GlobalArgs, args: &LsArgs, store: &Store) -> Result<u8, CliError> {
    loop {
        let mut listing = Listing::new(global, args, store);
        let (mut rows, mut failed) = (Vec::new(), None);
        while let Some(info) = listing.next().await {
            match info {
                Ok(info) => rows.push((info.name.clone(), row(&info))),
                Err(error) => failed = Some(CliError::from(error)),
            }
        }
        drop(listing);
        rows.sort();
        let lines = [heading()].into_iter().chain(rows.into_iter().map(|(_, row)| row));
        if !stdout::print(&screen(lines.collect()))? {
            return Ok(0);
        }
        failed.map(|failure| failure.print());
        clock::sleep(args.every).await;
    }
}

/// In a terminal, the lines that fit replace the last ones.
fn screen(mut lines: Vec<String>) -> String {
    let Some(size) = tcgetwinsize(io::stdout()).ok().filter(|size| size.ws_row > 2) else {
        return lines.join("\n") + "\n";
    };
    if lines.len() >= usize::from(size.ws_row) {
        let more = lines.split_off(usize::from(size.ws_row) - 2).len();
        lines.push(format!("{more} more: choose with PREFIX, --stale or --holder"));
    }
    let lines: Vec<_> = lines.into_iter().map(|line| format::cut(line, size.ws_col)).collect();
    CLEAR_SCREEN.to_owned() + &lines.join("\n")
}

/// The locks that the options ask for. A slow listing shows a spinner.
struct Listing<'a> {
    args: &'a LsArgs,
    store: &'a Store,
    records: BoxStream<'a, leaselock::Result<LockInfo>>,
    /// Whether `records` are the keys of `--once`. They follow the locks.
    is_at_keys: bool,
    read: u64,
    errors: u64,
    /// The keys that were left out because they are not running.
    idle_keys: u64,
    quiet: bool,
    spinner: Spinner,
    next_frame: Timestamp,
}

impl<'a> Listing<'a> {
    fn new(global: &GlobalArgs, args: &'a LsArgs, store: &'a Store) -> Self {
        let records = match args.once {
            true => store.list_once(&args.prefix).boxed(),
            false => store.list(&args.prefix).boxed(),
        };
        let next_frame = Timestamp::now().plus(DELAY);
        Self {
            args,
            store,
            records,
            is_at_keys: args.once,
            read: 0,
            errors: 0,
            idle_keys: 0,
            quiet: global.quiet,
            spinner: Spinner::default(),
            next_frame,
        }
    }

    async fn next(&mut self) -> Option<leaselock::Result<LockInfo>> {
        loop {
            if !self.quiet && self.next_frame.reached(Timestamp::now()) {
                self.spinner.draw(&format!("{} locks read", self.read));
                self.next_frame = Timestamp::now().plus(TICK);
            }
            let Some(next) = clock::timeout(TICK, self.records.next()).await else { continue };

            match next {
                Some(Ok(info)) => {
                    self.read += 1;
                    if self.is_idle_key(&info) {
                        self.idle_keys += 1;
                    } else if is_wanted(self.args, &info) {
                        return Some(Ok(info));
                    }
                }
                Some(Err(error)) => {
                    self.errors += 1;
                    return Some(Err(error));
                }
                // A store that has answered nothing would only repeat its error for the keys.
                None if self.is_at_keys || (self.read == 0 && self.errors > 0) => return None,
                None => {
                    self.records = self.store.list_once(&self.args.prefix).boxed();
                    self.is_at_keys = true;
                }
            }
        }
    }

    /// Whether this is a key that only `--once` lists. There may be one for every payment that was ever made.
    fn is_idle_key(&self, info: &LockInfo) -> bool {
        let is_idle = matches!(info.state, LockState::Done | LockState::Free);
        self.is_at_keys && !self.args.once && is_idle
    }

    fn has_only_idle_keys(&self) -> bool {
        self.idle_keys > 0 && self.idle_keys == self.read
    }

    /// Makes room for other output, and starts the delay again.
    fn hide_spinner(&mut self) {
        (self.spinner, self.next_frame) = (Spinner::default(), Timestamp::now().plus(DELAY));
    }
}

fn is_wanted(args: &LsArgs, info: &LockInfo) -> bool {
    let has_holder = |text: &String| {
        info.holders.iter().any(|holder| format::owner(&holder.owner).contains(text.as_str()))
    };
    (!args.stale || info.state == LockState::Expired) && args.holder.as_ref().is_none_or(has_holder)
}

fn compact(json: &str) -> Result<String, CliError> {
    serde_json::from_str::<serde_json::Value>(json)
        .map(|value| value.to_string())
        .map_err(|error| CliError::new(exit::INTERNAL, error.to_string()))
}

fn heading() -> String {
    table("STATE", "TOKEN", "AGE", "LEFT", "LOCK", "HOLDER")
}

fn row(info: &LockInfo) -> String {
    let token = info.token.map_or_else(|| "-".to_owned(), |token| token.to_string());
    let state = info.state.to_string();
    let name = format::printable(&info.name);
    let details = details(info);
    if let Some(holder) = info.holders.first() {
        let age = format::duration(clock::age(holder.acquired_at));
        let left = match info.state {
            LockState::Expired => "-".to_owned(),
            // The end of a session is in another record.
            _ if holder.session.is_some() => "-".to_owned(),
            _ => format::duration(format::time_left(holder)),
        };
        let holder = format::owner(&holder.owner) + &details;
        return table(&state, &token, &age, &left, &name, &holder);
    }
    if let Some(done) = info.done.as_ref().filter(|_| info.state == LockState::Done) {
        let age = format::duration(clock::age(done.at));
        return table(&state, &token, &age, "-", &name, &(format::owner(&done.owner) + &details));
    }
    let problem = info.problem.as_deref().map_or_else(|| "-".to_owned(), format::printable);
    table(&state, &token, "-", "-", &name, &(problem + &details))
}

/// The kind, and the numbers of holders and waiters. Empty for a plain lock with one holder and no queue.
fn details(info: &LockInfo) -> String {
    let Some(kind) = info.kind else { return String::new() };
    let (holders, waiters) = (info.holders.len(), info.waiters.len());
    let mut parts = vec![kind.as_str().to_owned()];
    parts.extend(format::usage(info));
    parts.extend(info.holders.iter().any(|holder| holder.broken).then(|| "broken".to_owned()));
    parts.extend((holders > 1).then(|| format!("{holders} hold it")));
    parts.extend((waiters > 0).then(|| format!("{waiters} in the queue")));
    if kind == Kind::Lock && parts.len() == 1 {
        return String::new();
    }
    format!("  [{}]", parts.join(", "))
}

/// The widths are fixed, because lines are printed as they arrive.
fn table(state: &str, token: &str, age: &str, left: &str, name: &str, holder: &str) -> String {
    format!("{state:<10}  {token:<16}  {age:<8}  {left:<8}  {name:<24}  {holder}")
}
