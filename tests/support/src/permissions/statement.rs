//! Parses and evaluates the three clouds' policy formats, to the extent that `docs/policies/`
//! needs. Azure and Google roles are converted to Amazon-style statements.

use serde_json::Value;

use super::needs::{CONTAINERS, Permission};
use crate::bucket::Cloud;

/// Allows or denies one action on the resources that match one pattern.
#[derive(Debug)]
pub(super) struct Statement {
    pub(super) allows: bool,
    action: String,
    resource: String,
    condition: Value,
}

/// Parses policy files into statements. On Azure, a condition must come after the role that it
/// restricts.
pub(super) fn parse(cloud: Cloud, files: &[String]) -> Vec<Statement> {
    let mut statements = Vec::new();
    for file in files {
        if cloud == Cloud::Azure && file.starts_with('(') {
            restrict_deletions(&mut statements, file);
            continue;
        }
        let policy: Value = serde_json::from_str(file).expect("a policy is JSON");
        let granted = match cloud {
            Cloud::S3 => {
                let all = policy["Statement"].as_array().expect("has statements");
                statements.extend(all.iter().flat_map(split));
                continue;
            }
            Cloud::Azure => [strings(&policy["Actions"]), strings(&policy["DataActions"])].concat(),
            Cloud::Google => strings(&policy["includedPermissions"]),
        };
        statements.extend(granted.into_iter().map(|action| Statement {
            allows: true,
            action,
            resource: "*".to_owned(),
            condition: Value::Null,
        }));
    }
    statements
}

/// Splits an Amazon statement into one statement per action and resource, so that we can detect any
/// unused pair.
fn split(statement: &Value) -> Vec<Statement> {
    let mut pairs = Vec::new();
    for action in strings(&statement["Action"]) {
        for resource in strings(&statement["Resource"]) {
            pairs.push(Statement {
                allows: statement["Effect"] == "Allow",
                action: action.clone(),
                resource,
                condition: statement["Condition"].clone(),
            });
        }
    }
    pairs
}

/// Applies an Azure condition. The only kind we support restricts deletes to certain paths.
fn restrict_deletions(statements: &mut [Statement], condition: &str) {
    let delete = format!("{CONTAINERS}/blobs/delete");
    let words = condition.split_whitespace().collect::<Vec<_>>().join(" ");
    let before = format!(
        "( ( !(ActionMatches{{'{delete}'}}) ) OR ( @Resource[{CONTAINERS}/blobs:path] StringLike '"
    );
    let rest = words.strip_prefix(&before).expect("is a condition on deletions");
    let paths = rest.strip_suffix("' ) )").expect("and on nothing else");
    for statement in statements.iter_mut().filter(|statement| statement.action == delete) {
        paths.clone_into(&mut statement.resource);
    }
}

impl Statement {
    pub(super) fn applies_to(&self, permission: &Permission) -> bool {
        matches_pattern(&self.action, &permission.action)
            && matches_pattern(&self.resource, &permission.resource)
            && self.conditions_hold(permission)
    }

    /// Describes the statement for use in messages.
    pub(super) fn summary(&self) -> String {
        format!("{} on {}", self.action, self.resource)
    }

    fn conditions_hold(&self, permission: &Permission) -> bool {
        let Some(operators) = self.condition.as_object() else { return true };
        operators.iter().all(|(operator, keys)| {
            let mut keys = keys.as_object().expect("has keys").iter();
            keys.all(|(key, wanted)| {
                let context = permission.context.as_ref();
                let found = context.filter(|(name, _)| name == key).map(|(_, value)| value);
                match operator.as_str() {
                    "Null" => found.is_none() == (wanted == "true"),
                    "StringEquals" => found.is_some_and(|found| wanted == found),
                    "StringNotEquals" => found.is_none_or(|found| wanted != found),
                    "StringLike" => found.is_some_and(|found| {
                        strings(wanted).iter().any(|pattern| matches_pattern(pattern, found))
                    }),
                    other => panic!("{other} is not understood here"),
                }
            })
        })
    }
}

/// Whether `text` matches `pattern`, in which `*` matches any characters, including slashes.
fn matches_pattern(pattern: &str, text: &str) -> bool {
    let Some((before, after)) = pattern.split_once('*') else { return pattern == text };
    let Some(rest) = text.strip_prefix(before) else { return false };
    (0..=rest.len()).any(|end| rest.is_char_boundary(end) && matches_pattern(after, &rest[end..]))
}

/// Returns the strings in a JSON value that is either one string or an array of strings.
pub fn strings(value: &Value) -> Vec<String> {
    let one = |value: &Value| value.as_str().map(str::to_owned);
    match value.as_array() {
        Some(values) => values.iter().filter_map(one).collect(),
        None => one(value).into_iter().collect(),
    }
}
