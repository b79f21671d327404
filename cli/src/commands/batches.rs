//! How the commands that show or forget a name treat the batches of `each`.
//!
//! A batch has no record under its own name, and its items are escaped. But people know it by its
//! prefix, and its items as they have written them.

use leaselock::each::{Part, Summary};
use leaselock::inspect::{LockInfo, LockState};
use leaselock::{ErrorKind, Store, escape};

use crate::output::exit::CliError;
use crate::output::format::{self, field, time_and_age};

/// What a name from the command line stands for.
pub(super) enum Named {
    /// A lock or a key, which may be absent.
    Record(Box<LockInfo>),
    Batch(Summary),
    /// An item that has no key, because it is in a group if it is in the batch at all.
    ItemInGroup(Summary),
}

/// Finds out what `name` stands for. A record of that very name comes first.
pub(super) async fn resolve(store: &Store, name: &str) -> Result<Named, CliError> {
    let own = store.lock(name).inspect().await;
    match &own {
        Ok(info) if info.state == LockState::Absent => {}
        // An item may be any text.
        Err(error) if error.kind() == ErrorKind::InvalidName => {}
        _ => return Ok(Named::Record(Box::new(own?))),
    }
    if let Some(summary) = summary_of(store, name).await {
        return Ok(Named::Batch(summary));
    }

    // An item may have slashes too, so each one could end the prefix.
    for (slash, _) in name.rmatch_indices('/') {
        let (prefix, item) = (&name[..slash], &name[slash + 1..]);
        let Ok(escaped) = escape(item) else { continue };
        let Some(summary) = summary_of(store, prefix).await else { continue };
        let info = store.lock(format!("{prefix}/{escaped}")).inspect().await?;
        if info.state != LockState::Absent {
            return Ok(Named::Record(Box::new(info)));
        }
        if summary.groups.is_some() {
            return Ok(Named::ItemInGroup(summary));
        }
    }
    Ok(Named::Record(Box::new(own?)))
}

/// The batch with this prefix. We only guess that there is one, so an error counts as none: the name
/// may be invalid, or outside what the user may read.
pub(super) async fn summary_of(store: &Store, prefix: &str) -> Option<Summary> {
    store.each(prefix).inspect().await.ok().flatten()
}

/// The name of `key` for people, which has its item as it was in the list if it belongs to a batch.
pub(super) async fn shown_name(store: &Store, key: &str) -> String {
    match escaped_item(key) {
        Some((prefix, item)) if summary_of(store, prefix).await.is_some() => {
            format!("{prefix}/{item}")
        }
        _ => key.to_owned(),
    }
}

/// The prefix and the item that `key` would stand for in a batch, unless that reads just the same.
pub(super) fn escaped_item(key: &str) -> Option<(&str, String)> {
    match Part::of(key)? {
        (prefix, Part::Item(item)) if key[prefix.len() + 1..] != item => Some((prefix, item)),
        _ => None,
    }
}

/// The whole summary, in the form of `show`.
pub(super) fn lines(summary: &Summary) -> Vec<String> {
    let mut lines = vec![
        field("batch", &format::printable(&summary.prefix)),
        field("state", &summary.state.to_string()),
        field("items", &summary.to_string()),
    ];
    if let Some(groups) = summary.groups {
        lines.push(field("groups", &groups.to_string()));
    }
    lines.push(field("written", &time_and_age(summary.updated_at)));
    if let Some(time) = summary.completed_at {
        lines.push(field("success", &time_and_age(time)));
    }
    lines
}

/// Why there is nothing to say about `name`, which is [`Named::ItemInGroup`].
pub(super) fn no_key(name: &str, summary: &Summary) -> String {
    let (name, prefix) = (format::printable(name), &summary.prefix);
    format!("{name} has no record: in the groups of {prefix}, an item only gets one when it fails")
}
