//! Lists the *steps* of a folder, which are its batches and its other keys.

use std::collections::BTreeMap;

use futures::StreamExt;
use proto::types::error::{ErrorKind, Result};

use crate::each::Part;
use crate::once::is_internal_name;
use crate::repair::name::plan_of;
use crate::store::Store;

/// A folder with more steps than this isn't a pipeline, and may have millions of keys.
const MAX_STEPS: usize = 100;
/// How many names to collect before asking whether the latest are a batch's items. This is half a
/// page of a listing, so a small batch never costs that round trip.
const MAX_CANDIDATES: usize = 500;

#[derive(Clone, Copy, PartialEq)]
pub(super) enum Step {
    Key,
    Batch,
}

/// Returns the steps below `prefix` by name, or `None` if there are too many. There are none if we
/// may not list them.
pub(super) async fn list(store: &Store, prefix: &str) -> Result<Option<BTreeMap<String, Step>>> {
    let mut steps = BTreeMap::new();
    let mut names = store.listing(format!("{prefix}/")).with_internal_names().names();
    while steps.len() <= MAX_CANDIDATES
        && let Some(listed) = names.next().await
    {
        let name = match listed {
            Ok(listed) => listed.name,
            Err(error) if error.kind() == ErrorKind::PermissionDenied && steps.is_empty() => break,
            Err(error) => return Err(error),
        };
        let parent = parent_of(&name);
        if !is_internal_name(&name) && steps.get(parent) != Some(&Step::Batch) {
            steps.entry(name.clone()).or_insert(Step::Key);
        }

        // A batch's own record can come after any number of its items, so ask before giving up.
        if matches!(Part::of(&name), Some((_, Part::Batch)))
            || (steps.len() > MAX_CANDIDATES && plan_of(store, parent).await?.is_some())
        {
            steps.retain(|name, step| *step == Step::Batch || parent_of(name) != parent);
            steps.insert(parent.to_owned(), Step::Batch);
        }
    }
    Ok((steps.len() <= MAX_STEPS).then_some(steps))
}

fn parent_of(name: &str) -> &str {
    name.rsplit_once('/').map_or("", |(parent, _)| parent)
}
