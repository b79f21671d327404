//! `show FOLDER`: lists the *steps* below a name, which are its batches and its other keys.

use std::collections::{BTreeMap, HashMap};
use std::time::SystemTime;

use futures::{StreamExt, TryStreamExt, stream};
use leaselock::each::Part;
use leaselock::inspect::LockInfo;
use leaselock::text::operand;
use leaselock::{ErrorKind, Store};
use serde::Serialize;

use super::read::Shown;
use crate::commands::{batches, failures};
use crate::output::exit::CliError;
use crate::output::{format, layout, stdout, summary};

/// A folder with more steps than this isn't a pipeline, and may have millions of keys.
const MAX_STEPS: usize = 100;
/// How many steps we read at once. A batch also reads its items concurrently.
const CONCURRENT_STEPS: usize = 16;

#[derive(Serialize)]
pub(super) struct Folder {
    /// Scripts test whether a lock's `state` is `absent`, whatever is below its name.
    #[serde(flatten)]
    absent: Option<LockInfo>,
    prefix: String,
    /// In the order in which they began, by their hosts' clocks. `None` if there are too many.
    steps: Option<Vec<Shown>>,
}

impl Folder {
    /// Reads the steps below `name`. Returns `None` if `name` could be a lock's, and there are no
    /// steps or we may not list them.
    pub(super) async fn read(
        store: &Store,
        name: &str,
        absent: Option<LockInfo>,
    ) -> Result<Option<Self>, CliError> {
        let prefix = name.trim_suffix('/').to_owned();
        let names = list_steps(store, &prefix).await?;
        if names.is_empty() && absent.is_some() {
            return Ok(None);
        }
        if names.len() > MAX_STEPS {
            return Ok(Some(Self { absent, prefix, steps: None }));
        }

        let reads = stream::iter(names).map(async |(name, batch_record)| {
            let step = Shown::read(store, &name).await?;
            let began = match batch_record {
                Some(key) => store.lock(key).inspect().await?.done.map(|done| done.at),
                None => step.info.as_ref().and_then(earliest_hold),
            };
            Ok::<_, CliError>((began, step))
        });
        let mut steps: Vec<_> = reads.buffered(CONCURRENT_STEPS).try_collect().await?;
        steps.sort_by_key(|(began, _)| *began);
        let steps = steps.into_iter().map(|(_, step)| step).collect();
        Ok(Some(Self { absent, prefix, steps: Some(steps) }))
    }

    pub(super) fn print(&self, json: bool) -> Result<(), CliError> {
        if json {
            stdout::print_json(self)?;
        } else if self.steps.as_ref().is_some_and(Vec::is_empty) {
            stdout::print(&format::printable(&format!("{}/ has no records", self.prefix)))?;
        } else if let Some(steps) = &self.steps {
            let mut rows = vec![["STEP", "STATE", ""].map(str::to_owned)];
            rows.extend(steps.iter().flat_map(rows_of));
            stdout::print(&layout::table(&rows))?;
        }
        if self.steps.is_none() {
            let folder = operand(&format!("{}/", self.prefix));
            format::print_status(&format!(
                "there are over {MAX_STEPS} steps; list them with `leaselock ls --all {folder}`"
            ));
        }
        Ok(())
    }
}

/// Maps the name of each step to the name of its own record, if it's a batch. Stops early if there
/// are too many.
async fn list_steps(
    store: &Store,
    prefix: &str,
) -> Result<BTreeMap<String, Option<String>>, CliError> {
    let mut steps = BTreeMap::new();
    // A batch's own record can come after any number of its items, so ask for it directly.
    let mut is_batch = HashMap::new();
    let mut names = store.listing(format!("{prefix}/")).names();
    while steps.len() <= MAX_STEPS
        && let Some(listed) = names.next().await
    {
        let name = match listed {
            Ok(listed) => listed.name,
            Err(error) if error.kind() == ErrorKind::PermissionDenied && steps.is_empty() => break,
            Err(error) => return Err(error.into()),
        };
        if let Some((batch, Part::Batch)) = Part::of(&name) {
            steps.insert(batch.to_owned(), Some(name.clone()));
        } else if !leaselock::is_internal_name(&name) {
            let parent = name.rsplit_once('/').map_or("", |(parent, _)| parent);
            if !is_batch.contains_key(parent) {
                is_batch
                    .insert(parent.to_owned(), batches::plan_of(store, parent).await?.is_some());
            }
            if !is_batch[parent] {
                steps.entry(name).or_default();
            }
        }
    }
    Ok(steps)
}

fn earliest_hold(info: &LockInfo) -> Option<SystemTime> {
    let current = info.holders.iter().map(|holder| holder.acquired_at);
    info.history.iter().map(|hold| hold.from).chain(current).min()
}

/// Formats a step's name, state and last error. A key and a batch with one name get a row each.
fn rows_of(step: &Shown) -> Vec<[String; 3]> {
    let mut rows = Vec::new();
    if let Some(info) = &step.info {
        let mut error = info.problem.clone().unwrap_or_default();
        if info.attempts > 0 {
            error = summary::failed_attempts(info);
        } else if let Some(last) = info.history.last().filter(|it| it.ended.may_be_half_done()) {
            error = summary::why_ended(last);
        }
        if !error.is_empty()
            && let Some(line) = step.output.as_deref().and_then(|text| text.lines().next_back())
        {
            error += &format!(" | {}", leaselock::each::shorten(line));
        }
        rows.push([info.name.clone(), summary::state_word(info.state).to_owned(), error]);
    }
    if let Some(batch) = &step.batch {
        let groups = failures::group(&batch.failures);
        let describe = |group: &failures::Group<'_>| {
            [vec![group.heading()], group.details()].concat().join(" ")
        };
        let errors: Vec<_> = groups.iter().map(describe).collect();
        rows.push([batch.prefix.clone(), batches::counts(batch), errors.join("; ")]);
    }
    rows
}
