//! Reads the records for `ls`, and chooses those to show.
//!
//! Each record costs one read, so a listing can take long, and we show a spinner meanwhile. One
//! record that cannot be read does not end the listing, because the operator needs the others most
//! when something is wrong.
//!
//! A record is *idle* if nobody holds it or waits for it. Records stay until they are pruned, so
//! there may be an idle one for every user and every payment. They would bury the few that matter,
//! so the table only counts them. `--json` is for programs, which filter by themselves: it has
//! every lock.

use std::collections::BTreeMap;

use futures::StreamExt;
use futures::stream::{BoxStream, Fuse};
use leaselock::Store;
use leaselock::each::Part;
use leaselock::inspect::{Kind, LockInfo, LockState};

use super::table::Row;
use crate::args::{GlobalArgs, LsArgs};
use crate::commands::batches;
use crate::output::exit::CliError;
use crate::output::format;
use crate::output::read_progress::ReadProgress;

/// How many records we read before we print their rows. With more, larger stores get a table that
/// is sorted and aligned as a whole, but its first line comes later. We count records and not time,
/// so that one store always gives the same table.
const RECORDS_PER_BATCH: usize = 500;
/// After this many reads, we point out the faster ways.
const MANY_RECORDS: u64 = 10_000;

/// The records that PREFIX and `--since` choose.
pub(super) fn selection(args: &LsArgs, store: &Store) -> leaselock::Listing {
    let mut listing = store.listing(&args.prefix);
    if let Some(age) = args.since {
        listing = listing.since(age);
    }
    listing
}

/// One pass through the records.
pub(super) struct Listing<'a> {
    args: &'a LsArgs,
    store: &'a Store,
    records: Fuse<BoxStream<'a, leaselock::Result<LockInfo>>>,
    /// How many records we have read, including those that we have left out.
    records_read: u64,
    hidden: Hidden,
    last_folder: Option<Folder>,
    /// How many keys of `--once` we have read in each state, by the name of the state.
    keys_by_state: BTreeMap<&'static str, usize>,
    /// Whether any record was to be shown.
    has_found: bool,
    /// We hold the last error back for the caller, who prints it after the table.
    last_error: Option<CliError>,
    quiet: bool,
    progress: ReadProgress<'a>,
}

/// A folder with keys, and whether it is a batch of `each`.
struct Folder {
    prefix: String,
    is_batch: bool,
}

impl<'a> Listing<'a> {
    pub(super) fn new(global: &GlobalArgs, args: &'a LsArgs, store: &'a Store) -> Self {
        Self {
            args,
            store,
            records: selection(args, store).records().boxed().fuse(),
            records_read: 0,
            hidden: Hidden::default(),
            last_folder: None,
            keys_by_state: BTreeMap::new(),
            has_found: false,
            last_error: None,
            quiet: global.quiet,
            progress: ReadProgress::new(store, "locks", global.quiet),
        }
    }

    /// The next record to show. `None` at the end.
    pub(super) async fn next_shown(&mut self) -> Option<LockInfo> {
        loop {
            let info = self.next_record().await?;
            if let Some(shown) = self.show_or_count(info) {
                return Some(shown);
            }
        }
    }

    /// The rows for the next batch of records, of which there may be none. `None` at the end.
    pub(super) async fn next_rows(&mut self) -> Option<Vec<Row>> {
        if self.records.is_done() {
            return None;
        }
        let mut rows = Vec::new();
        for _ in 0..RECORDS_PER_BATCH {
            let Some(info) = self.next_record().await else { break };
            if let Some(mut shown) = self.show_or_count(info) {
                self.unescape_item(&mut shown).await;
                rows.push(Row::new(&shown));
            }
        }
        Some(rows)
    }

    /// Gives the key of an item of `each` the name that it had in its list.
    async fn unescape_item(&mut self, info: &mut LockInfo) {
        let Some((prefix, item)) = batches::escaped_item(&info.name) else { return };
        if info.kind != Some(Kind::Once) {
            return;
        }
        // The keys of one folder come together, so we ask once for each.
        if self.last_folder.as_ref().is_none_or(|folder| folder.prefix != prefix) {
            let is_batch = batches::is_batch(self.store, prefix).await;
            self.last_folder = Some(Folder { prefix: prefix.to_owned(), is_batch });
        }
        if self.last_folder.as_ref().is_some_and(|folder| folder.is_batch) {
            info.name = format!("{prefix}/{item}");
        }
    }

    /// The next record that could be read. `None` at the end.
    async fn next_record(&mut self) -> Option<LockInfo> {
        loop {
            match self.progress.during(self.records.next()).await? {
                Ok(info) => {
                    self.on_record_read();
                    return Some(info);
                }
                Err(error) => self.on_error(CliError::from(error)),
            }
        }
    }

    fn on_record_read(&mut self) {
        self.records_read += 1;
        // The advice comes now, while it can still save the user the wait.
        if self.records_read == MANY_RECORDS + 1 && !self.quiet && self.args.since.is_none() {
            self.hide_spinner();
            format::print_status(&format!(
                "over {MANY_RECORDS} records to read: --since 1d and --names are faster, and \
                 `leaselock prune` removes old records"
            ));
        }
    }

    fn on_error(&mut self, error: CliError) {
        if let Some(earlier) = self.last_error.replace(error) {
            self.hide_spinner();
            earlier.print();
        }
    }

    /// Returns the record if the options ask for it, and counts it if it is only too idle.
    fn show_or_count(&mut self, info: LockInfo) -> Option<LockInfo> {
        // Of our own records, only that of a batch matters, and only while it keeps a worker waiting.
        let is_of_batch = matches!(Part::of(&info.name), Some((_, Part::Batch)));
        let is_in_the_way = is_of_batch && !is_idle(&info);
        if leaselock::is_internal_name(&info.name) && !is_in_the_way {
            return None;
        }
        if self.args.once || self.args.failed {
            // An unreadable record has no kind, and may be a key.
            if info.kind.is_some_and(|kind| kind != Kind::Once) {
                return None;
            }
            *self.keys_by_state.entry(format::state_word(info.state)).or_default() += 1;
        }
        // Such a key is not counted as hidden, because `--all` would not show it.
        if self.args.failed && !has_failed(&info) {
            return None;
        }
        if is_idle(&info) && !shows_idle(self.args, &info) {
            self.hidden.count(&info);
            return None;
        }
        self.has_found = true;
        Some(info)
    }

    /// What a person should know beside the table: why it is empty, and what it leaves out.
    pub(super) fn notes(&self) -> Vec<String> {
        let mut notes = Vec::new();
        // After an error we do not know that there is nothing.
        if !self.has_found && self.last_error.is_none() {
            let is_about_keys = self.args.once || self.args.failed;
            let is_empty =
                if is_about_keys { self.keys_by_state.is_empty() } else { self.records_read == 0 };
            notes.push(nothing_found(self.args, self.store, is_empty));
        }
        if let Some(hidden) = self.hidden.describe() {
            notes.push(format!("not shown: {hidden} (add --all)"));
        }
        notes.extend(self.totals());
        notes
    }

    /// Such as `2000 keys: 2 failed, 1 held, 1997 succeeded`, which is the progress of a batch. `None`
    /// unless only keys were listed.
    fn totals(&self) -> Option<String> {
        if self.keys_by_state.is_empty() {
            return None;
        }
        let all = format::counted(self.keys_by_state.values().sum(), "key", "keys");
        let states = self.keys_by_state.iter().map(|(state, count)| format!("{count} {state}"));
        Some(format!("{all}: {}", states.collect::<Vec<_>>().join(", ")))
    }

    pub(super) fn into_last_error(self) -> Option<CliError> {
        self.last_error
    }

    /// Makes room for other output.
    pub(super) fn hide_spinner(&mut self) {
        self.progress.hide();
    }
}

/// Explains an empty answer. It names the store and the prefix, because a mistake in either looks
/// just like a store in which nothing is held. `is_empty` says that no record was listed at all,
/// as opposed to none that we show.
pub(super) fn nothing_found(args: &LsArgs, store: &Store, is_empty: bool) -> String {
    let what = if args.once || args.failed { "--once keys" } else { "locks" };
    let finding = if is_empty {
        match args.since {
            Some(age) => format!("no {what} were used within {}", format::exact_duration(age)),
            None => format!("there are no {what}"),
        }
    } else if args.failed {
        format!("no {what} have failed")
    } else {
        "no locks are held".to_owned()
    };

    let store = store.url();
    match args.prefix.as_str() {
        "" => format!("{finding} in {store}"),
        // This is the URL of a store, as in `aws s3 ls s3://bucket`, and it may have a secret.
        prefix if prefix.contains("://") => {
            format!("{finding} with such a prefix in {store}; --store names another store")
        }
        prefix => format!("{finding} with the prefix {prefix:?} in {store}"),
    }
}

/// How many idle records of each sort the listing has left out.
#[derive(Default)]
struct Hidden {
    locks: usize,
    keys: usize,
    failed_keys: usize,
}

impl Hidden {
    fn count(&mut self, info: &LockInfo) {
        match info.kind {
            Some(Kind::Once) if info.state == LockState::Failed => self.failed_keys += 1,
            Some(Kind::Once) => self.keys += 1,
            _ => self.locks += 1,
        }
    }

    /// Such as `201 free locks, 1 failed key`. `None` if nothing was left out.
    fn describe(&self) -> Option<String> {
        let sorts = [
            (self.locks, "free lock", "free locks"),
            (self.keys, "--once key", "--once keys"),
            (self.failed_keys, "failed key", "failed keys"),
        ];
        let parts: Vec<_> = sorts
            .into_iter()
            .filter(|(count, _, _)| *count > 0)
            .map(|(count, one, many)| format::counted(count, one, many))
            .collect();
        if parts.is_empty() { None } else { Some(parts.join(", ")) }
    }
}

/// Whether the options ask for this record even if it is idle. Whoever asks what was used today
/// means the work that has ended too.
fn shows_idle(args: &LsArgs, info: &LockInfo) -> bool {
    if args.all || args.failed || args.since.is_some() {
        return true;
    }
    if info.kind == Some(Kind::Once) { args.once } else { args.json }
}

/// Whether nobody holds the record or waits for it. An expired or unreadable one is not idle,
/// because it may need the operator.
fn is_idle(info: &LockInfo) -> bool {
    matches!(info.state, LockState::Done | LockState::Failed | LockState::Free)
        && info.waiters.is_empty()
}

/// Whether the last attempt of a key has gone wrong. The state does not tell, because a plain holder
/// makes it `held`.
fn has_failed(info: &LockInfo) -> bool {
    info.attempts > 0 && info.run().is_none()
}
