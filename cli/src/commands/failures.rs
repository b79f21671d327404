//! Groups a batch's failures by cause, for `show` and the summary of `each`.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use leaselock::each::{Failure, shorten};
use leaselock::text::operand;

use crate::output::format;

/// How many of a group's items are named.
const NAMED_ITEMS: usize = 3;
/// The most groups for one reason. Last lines often contain the item or a time, and would then give
/// every item its own group.
const GROUPS_PER_REASON: usize = 5;

/// One or more failures with the same reason.
pub(super) struct Group<'a> {
    failures: Vec<&'a Failure>,
}

/// Groups `failures` by their reason and the last line of their output, largest group first.
pub(super) fn group(failures: &[Failure]) -> Vec<Group<'_>> {
    let mut by_reason: BTreeMap<_, BTreeMap<_, Vec<_>>> = BTreeMap::new();
    for failure in failures {
        let by_line = by_reason.entry(&failure.reason).or_default();
        by_line.entry(&failure.last_line).or_default().push(failure);
    }

    let mut groups = Vec::new();
    for by_line in by_reason.into_values() {
        let mut lists: Vec<_> = by_line.into_values().collect();
        lists.sort_by_key(|list| Reverse(list.len()));
        if lists.len() > GROUPS_PER_REASON {
            let shared = lists.iter().filter(|list| list.len() > 1).count();
            let rest = lists.split_off(shared.min(GROUPS_PER_REASON - 1));
            lists.push(rest.concat());
        }
        groups.extend(lists.into_iter().map(|failures| Group { failures }));
    }
    groups.sort_by_key(|group| Reverse(group.failures.len()));
    groups
}

/// Says how to list the `failures` of the batch `prefix`, if their groups don't name them all.
pub(super) fn listing_hint(prefix: &str, failures: &[Failure]) -> Option<String> {
    let folder = operand(&format!("{prefix}/"));
    let has_unnamed = group(failures).iter().any(Group::has_unnamed);
    has_unnamed.then(|| format!("`leaselock ls --failed {folder}` lists them all"))
}

impl Group<'_> {
    /// Returns the failures whose items are named.
    pub(super) fn named(&self) -> &[&Failure] {
        &self.failures[..self.failures.len().min(NAMED_ITEMS)]
    }

    fn has_unnamed(&self) -> bool {
        self.failures.len() > NAMED_ITEMS
    }

    /// Formats the count and the reason, or all of a single failure. The result is printable.
    pub(super) fn heading(&self) -> String {
        format::printable(&match self.failures.as_slice() {
            [only] => only.to_string(),
            all => format!("{} items: {}", all.len(), all[0].reason),
        })
    }

    /// Formats the lines below the heading: the last line of output, and a few of the items. They
    /// are printable.
    pub(super) fn details(&self) -> Vec<String> {
        let mut lines = Vec::new();
        if let Some(line) = self.failures.iter().find_map(|it| it.last_line.as_deref()) {
            let is_shared = self.failures.iter().all(|it| it.last_line.as_deref() == Some(line));
            let remark = if is_shared { "" } else { " (the others differ)" };
            lines.push(format!("| {}{remark}", shorten(line)));
        }
        if self.failures.len() > 1 {
            let items: Vec<_> =
                self.named().iter().map(|it| format!("\"{}\"", shorten(&it.item))).collect();
            let mut line = items.join(", ");
            if self.has_unnamed() {
                line += &format!(" and {} more", self.failures.len() - NAMED_ITEMS);
            }
            lines.push(line);
        }
        lines.iter().map(|line| format::printable(line)).collect()
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn failure(item: usize, reason: &str, line: &str) -> Failure {
        let item = item.to_string();
        let fields = json!({ "item": item, "key": item, "attempts": 1, "reason": reason, "last_line": line });
        serde_json::from_value(fields).unwrap()
    }

    #[test]
    fn lines_that_all_differ_share_a_group_and_hide_no_common_one() {
        let mut failures: Vec<_> =
            (0..20).map(|item| failure(item, "exit 1", &format!("no file {item}"))).collect();
        failures.extend((20..22).map(|item| failure(item, "exit 1", "disk full")));
        failures.push(failure(22, "exit 2", "disk full"));

        let describe = |it: &Group<'_>| format!("{} {}", it.heading(), it.details().join(" "));
        let expected = [
            r#"20 items: exit 1 | no file 0 (the others differ) "0", "1", "10" and 17 more"#,
            r#"2 items: exit 1 | disk full "20", "21""#,
            r#""22" after 1 attempt: exit 2 | disk full"#,
        ];
        assert_eq!(group(&failures).iter().map(describe).collect::<Vec<_>>(), expected);
    }
}
