//! Forgets several keys, a batch or a folder.
//!
//! The writes aren't atomic, and cron may start a pipeline between any two of them. That run would
//! skip the steps that we haven't reached yet, and build on their old output. So we forget
//! scheduled jobs last, since a finished job starts nothing. A job that has failed or was already
//! forgotten can start anyway, so we also look for new runs, and fail if there is one.
//!
//! Every write expects the token that we read at first. Repeating the command is always safe, and
//! finishes what a conflict or a kill left undone.

use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};

use futures::{StreamExt, TryStreamExt, stream};
use leaselock::each::Part;
use leaselock::inspect::{Kind, LockInfo, LockState};
use leaselock::once::Forget;
use leaselock::text::quoted;
use leaselock::{ErrorKind, FencingToken, Store};

use super::key;
use super::name::Name;
use crate::args::{ForgetArgs, GlobalArgs};
use crate::output::exit::{self, CliError};
use crate::output::read_progress::ReadProgress;
use crate::output::{format, layout, question, spinner, stdout, summary};

/// How many keys we work on at once. This is the share of the library's default request limit that
/// writes may use.
pub(super) const CONCURRENCY: usize = 192;
/// The most steps that the prompt lists.
const LISTED_STEPS: usize = 40;

/// A key to forget, and the token to expect.
type Target<'a> = (&'a LockInfo, FencingToken);

/// The records that the names matched.
#[derive(Default)]
struct Found {
    /// Excludes internal records.
    records: BTreeMap<String, LockInfo>,
    /// The prefixes of the batches among them.
    batches: BTreeSet<String>,
    /// The positions of the names that matched nothing.
    unmatched: Vec<usize>,
}

pub(super) async fn forget(
    global: &GlobalArgs,
    args: &ForgetArgs,
    store: &Store,
    names: &[Name],
) -> Result<u8, CliError> {
    check_options(args, names)?;
    let progress = ReadProgress::new(store, "records", global.quiet);
    let found = progress.until(Found::read(store, names, &BTreeSet::new())).await?;
    if !found.unmatched.is_empty() {
        return Err(no_match(store, args, &found.unmatched).await);
    }
    for info in found.records.values() {
        check_record(store, names, info)?;
    }

    let records = found.records.values();
    let targets: Vec<_> = records.filter_map(|it| Some((it, key::token_to_expect(it)?))).collect();
    let count = format::counted(targets.len(), "key", "keys");
    if let Some(limit) = args.max_keys.filter(|limit| targets.len() > *limit) {
        let message = format!("nothing was changed: found {count}, but --max-keys is {limit}");
        return Err(CliError::new(exit::REFUSED, message).hint("list them with --dry-run"));
    }
    if args.dry_run {
        for (info, _) in &targets {
            stdout::print_exact(&info.name)?;
        }
        if !global.quiet {
            found.next_runs().for_each(|line| format::print_status(&line));
        }
        return Ok(0);
    }

    if !targets.is_empty() {
        if !args.force && args.max_keys.is_none() {
            question::require_terminal("list the keys with --dry-run, then pass --max-keys N")?;
            let question =
                format!("The work of {count} will run again. Type that number to go on:");
            if !question::ask_for_number(&found.steps(&targets), &question, targets.len())? {
                return Ok(exit::REFUSED);
            }
        }
        let done = Cell::new(0);
        let total = targets.len();
        let text =
            || format!("{} {} of {total} forgotten", spinner::bar(done.get(), total), done.get());
        let writes = found.erase(args, store, names, targets, &done);
        let outcome = ReadProgress::with_text(text, global.quiet).until(writes).await;
        outcome.map_err(|error| error.detail(&format!("forgot {} of {count}", done.get())))?;
    }

    // A plain lock isn't a key to forget, but its kept output may contain a secret.
    for info in found.records.values().filter(|it| args.force && key::has_only_output(it)) {
        key::erase_output(store, &info.name).await;
    }
    if !global.quiet {
        found.print_outcome(&count)?;
    }
    Ok(0)
}

impl Found {
    /// Reads the records that `names` match, except for those in `skipped`.
    async fn read(
        store: &Store,
        names: &[Name],
        skipped: &BTreeSet<&str>,
    ) -> Result<Self, CliError> {
        let mut found = Self::default();
        let mut keys = BTreeSet::new();
        let listings = stream::iter(names).map(|name| name.list(store)).buffered(CONCURRENCY);
        for (position, listed) in listings.try_collect::<Vec<_>>().await?.into_iter().enumerate() {
            if listed.is_empty() {
                found.unmatched.push(position);
            }
            for name in listed {
                if let Some((prefix, Part::Batch)) = Part::of(&name) {
                    found.batches.insert(prefix.to_owned());
                } else if !leaselock::is_internal_name(&name) && !skipped.contains(name.as_str()) {
                    keys.insert(name);
                }
            }
        }

        let read = async |key: String| store.lock(&key).inspect().await.map(|info| (key, info));
        let reads = stream::iter(keys).map(read).buffer_unordered(CONCURRENCY);
        found.records = reads.try_collect().await?;
        Ok(found)
    }

    /// Forgets the `targets`, and counts them in `done`.
    async fn erase(
        &self,
        args: &ForgetArgs,
        store: &Store,
        names: &[Name],
        targets: Vec<Target<'_>>,
        done: &Cell<usize>,
    ) -> Result<(), CliError> {
        let forget = async |(info, token): Target<'_>| {
            let request = key::with_user_and_reason(Forget::expecting(token), args);
            store.once(&info.name).forget(request).await.map_err(|error| match error.kind() {
                ErrorKind::TokenMismatch | ErrorKind::NotHeld => conflict(&info.name),
                _ => CliError::from(error),
            })?;
            // Only a failure keeps output, so we can save a read for most keys.
            if info.last_failure().is_some() {
                key::erase_output(store, &info.name).await;
            }
            done.set(done.get() + 1);
            Ok::<_, CliError>(())
        };

        let (mut jobs, keys): (Vec<_>, Vec<_>) =
            targets.into_iter().partition(|(info, _)| info.period.is_some());
        let forgotten = keys.iter().map(|(info, _)| info.name.as_str()).collect();
        stream::iter(keys).map(Ok).try_for_each_concurrent(CONCURRENCY, &forget).await?;
        self.check_for_new_runs(store, names, &forgotten).await?;
        if jobs.is_empty() {
            return Ok(());
        }

        // A job ends after the jobs that it calls, so this usually forgets those first.
        jobs.sort_by_key(|(info, _)| info.last_modified);
        for job in jobs {
            forget(job).await?;
        }
        // But a caller that failed early comes first, and one that was already forgotten isn't
        // written at all. Either may have started before we forgot the jobs that it calls.
        self.check_for_new_runs(store, names, &forgotten).await
    }

    /// Fails if any key that isn't in `skipped` has been acquired since we read it.
    ///
    /// A forgotten job has no period, and a new one had no record, so this can't be limited to the
    /// jobs that we know.
    async fn check_for_new_runs(
        &self,
        store: &Store,
        names: &[Name],
        skipped: &BTreeSet<&str>,
    ) -> Result<(), CliError> {
        for (name, info) in Self::read(store, names, skipped).await?.records {
            let past = info.history.iter().map(|hold| hold.token);
            let latest = past.chain(info.holders.iter().map(|holder| holder.token)).max();
            let before = self.records.get(&name).and_then(|before| before.token);
            if info.kind == Some(Kind::Once) && latest > before {
                return Err(conflict(&name));
            }
        }
        Ok(())
    }

    /// Formats the `targets` for the prompt, with one row for all the items of a batch.
    fn steps(&self, targets: &[Target<'_>]) -> Vec<String> {
        let mut items = BTreeMap::new();
        let mut rows = Vec::new();
        for (info, _) in targets {
            match info.name.rsplit_once('/').filter(|(parent, _)| self.batches.contains(*parent)) {
                Some((batch, _)) => *items.entry(batch).or_default() += 1,
                None => {
                    let what = if info.period.is_some() { "scheduled job" } else { "key" };
                    let state = summary::state_word(info.state);
                    rows.push([info.name.clone(), format!("{what}, {state}")]);
                }
            }
        }
        for (batch, count) in items {
            let items = format::counted(count, "item", "items");
            rows.push([batch.to_owned(), format!("batch, {items}")]);
        }
        rows.sort();

        let unlisted = rows.split_off(rows.len().min(LISTED_STEPS)).len();
        rows.insert(0, ["STEP".to_owned(), "TO FORGET".to_owned()]);
        let mut lines = vec![layout::table(&rows)];
        if unlisted > 0 {
            lines.push(format!("and {unlisted} more steps, which --dry-run lists"));
        }
        lines
    }

    /// Describes what each scheduled job's next run receives.
    fn next_runs(&self) -> impl Iterator<Item = String> {
        self.records.values().filter_map(|info| key::next_run(info, info.cursor.as_deref()))
    }

    fn print_outcome(&self, count: &str) -> Result<(), CliError> {
        stdout::print(&format!("forgot {count}"))?;
        for info in self.records.values().filter(|info| info.run().is_some()) {
            stdout::print(&format::printable(&format!(
                "{}: skipped, as its run has crashed; if that was its last attempt, `break` it and \
                 repeat this command",
                info.name
            )))?;
        }
        for line in self.next_runs() {
            stdout::print(&line)?;
        }
        if self.next_runs().next().is_none() {
            format::print_status(
                "hint: if a finished --once-per job runs this work, forget it too",
            );
        }
        Ok(())
    }
}

/// Refuses the options that are meant for keys that the user has named one by one. Otherwise
/// `forget --force "payments/$id"` would forget every payment if `id` were empty.
fn check_options(args: &ForgetArgs, names: &[Name]) -> Result<(), CliError> {
    let group = names.iter().find_map(|name| match name {
        Name::Key(_) => None,
        Name::Batch(prefix) => Some((exit::REFUSED, format!("{prefix} is a batch"))),
        Name::Folder(folder) => Some((exit::USAGE, format!("{folder} is a folder"))),
    });
    let (code, message) = match (group, args.expect_token) {
        (Some((code, what)), token) if args.force || token.is_some() => {
            (code, format!("{what}, but --force and --expect-token are only for keys"))
        }
        (_, Some(_)) => (exit::USAGE, "--expect-token works only with one key".to_owned()),
        _ => return Ok(()),
    };
    Err(CliError::new(code, message)
        .hint("check the name; to forget several keys, see --dry-run and --max-keys"))
}

/// Fails if this record makes it unsafe to forget anything.
fn check_record(store: &Store, names: &[Name], info: &LockInfo) -> Result<(), CliError> {
    let has_fingerprint = info.done.as_ref().is_some_and(|done| done.fingerprint.is_some());
    // A job that is run by hand has a plain holder. So has a paused one, but that doesn't renew.
    let is_in_use = info.kind == Some(Kind::Once)
        && info.holders.iter().any(|holder| holder.is_run || holder.renewing);
    let (code, problem, hint) = if info.state == LockState::Unreadable {
        (exit::CONFIGURATION, "is unreadable", "`leaselock show KEY` says why")
    } else if has_fingerprint && names.iter().any(|name| name.contains(&info.name)) {
        let hint = "such work may be a payment, so name each key instead of its folder";
        (exit::REFUSED, "has succeeded with a fingerprint", hint)
    } else if is_in_use && !info.seems_expired(store.clock().now().wall.into()) {
        let hint = "repeat the command once it has ended, or stop it with `leaselock break KEY`";
        (exit::BUSY, "is running", hint)
    } else {
        return Ok(());
    };
    Err(CliError::new(code, format!("nothing was changed: {} {problem}", info.name)).hint(hint))
}

/// Returns the error for the names at the positions `unmatched`. They may be typos, folders without
/// their slash, or just the steps that a failed night never reached.
async fn no_match(store: &Store, args: &ForgetArgs, unmatched: &[usize]) -> CliError {
    let (mut missing, mut others) = (Vec::new(), Vec::new());
    for (position, name) in args.names.iter().enumerate() {
        if !unmatched.contains(&position) {
            others.push(name.clone());
            continue;
        }
        missing.push(name.clone());
        let folder = format!("{name}/");
        if let Some(Ok(_)) = store.listing(&folder).names().next().await {
            others.push(folder);
        }
    }
    let words = |names: &[String]| names.iter().map(|it| quoted(it)).collect::<Vec<_>>().join(" ");
    let message = format!("nothing was changed: there are no records for {}", words(&missing));
    let error = CliError::new(exit::REFUSED, message);
    if others.is_empty() {
        return error.hint(key::NAME_HINT);
    }

    // We can't echo the store's options, which may contain secrets. The pasted command may thus
    // reach another store, so it must ask before it changes anything.
    let dry_run = if args.dry_run { "--dry-run " } else { "" };
    let dashes = if others.iter().any(|it| it.starts_with('-')) { "-- " } else { "" };
    error.hint(format!(
        "a folder's name ends in /; to forget what has records, run `leaselock forget \
         {dry_run}{dashes}{}` with your other options",
        words(&others)
    ))
}

fn conflict(key: &str) -> CliError {
    CliError::new(exit::BUSY, format!("stopped, because {key} has run or changed meanwhile"))
        .hint("repeat the command, or the next run may build on old output")
}
