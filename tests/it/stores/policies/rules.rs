//! How three clouds read their policies, as far as `docs/policies/` needs it.

use std::collections::BTreeSet;
use std::sync::{Mutex, PoisonError};

use serde_json::Value;

/// A request to the store.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Request {
    Get {
        /// Whether the object is absent. Clouds report this only to callers that may list.
        absent: bool,
    },
    Create,
    Update,
    Overwrite,
    Delete,
    /// A delete on the condition of one version.
    DeleteIf,
    /// A delete with `If-Match: *`, which any version satisfies.
    DeleteAnyVersion,
    /// A delete that names a version of a versioned bucket, and so uncovers the one before.
    DeleteVersion,
    List,
}

pub(crate) trait Rules: Send + Sync {
    /// Whether `request` is granted for `key`, or for a listing of the prefix `key`.
    fn permits(&self, request: &Request, key: &str) -> bool;

    /// Permissions that are granted and that no request needed.
    fn unused(&self) -> BTreeSet<String>;
}

/// Grants every request.
pub(crate) struct AllowAll;

impl Rules for AllowAll {
    fn permits(&self, _: &Request, _: &str) -> bool {
        true
    }

    fn unused(&self) -> BTreeSet<String> {
        BTreeSet::new()
    }
}

/// The granted permissions that a request has needed.
#[derive(Default)]
struct Grants {
    used: Mutex<BTreeSet<String>>,
}

impl Grants {
    fn mark_used(&self, grant: String) {
        self.used.lock().unwrap_or_else(PoisonError::into_inner).insert(grant);
    }

    fn unused_of(&self, all: impl IntoIterator<Item = String>) -> BTreeSet<String> {
        let used = self.used.lock().unwrap_or_else(PoisonError::into_inner);
        all.into_iter().filter(|grant| !used.contains(grant)).collect()
    }
}

/// Statements of identities and of the bucket. A request is granted if one allows it and none denies it.
pub(crate) struct Aws {
    statements: Vec<Statement>,
    grants: Grants,
}

struct Statement {
    allows: bool,
    actions: Vec<String>,
    resources: Vec<String>,
    condition: Value,
}

/// One permission that a request needs.
struct Permission {
    action: &'static str,
    resource: String,
    /// The request's condition keys.
    context: Vec<(&'static str, String)>,
}

impl Aws {
    pub(crate) fn new(policies: &[&Value]) -> Self {
        let all = policies.iter().flat_map(|policy| policy["Statement"].as_array());
        let statements = all.flatten().map(|statement| Statement {
            allows: statement["Effect"] == "Allow",
            actions: strings(&statement["Action"]),
            resources: strings(&statement["Resource"]),
            condition: statement.get("Condition").cloned().unwrap_or(Value::Null),
        });
        Self { statements: statements.collect(), grants: Grants::default() }
    }

    fn required(request: &Request, key: &str) -> Vec<Permission> {
        let object = format!("arn:aws:s3:::BUCKET/{key}");
        let of = |action, context| Permission { action, resource: object.clone(), context };
        let list = |context| Permission {
            action: "s3:ListBucket",
            resource: "arn:aws:s3:::BUCKET".to_owned(),
            context,
        };
        match request {
            Request::Get { absent: false } => vec![of("s3:GetObject", vec![])],
            // A read has no `s3:prefix`.
            Request::Get { absent: true } => vec![of("s3:GetObject", vec![]), list(vec![])],
            Request::Create => vec![of("s3:PutObject", vec![("s3:if-none-match", "*".to_owned())])],
            Request::Update => {
                vec![of("s3:PutObject", vec![("s3:if-match", "\"etag\"".to_owned())])]
            }
            Request::Overwrite => vec![of("s3:PutObject", vec![])],
            Request::Delete => vec![of("s3:DeleteObject", vec![])],
            Request::DeleteIf => vec![
                of("s3:DeleteObject", vec![("s3:if-match", "\"etag\"".to_owned())]),
                of("s3:GetObject", vec![]),
            ],
            Request::DeleteAnyVersion => {
                vec![of("s3:DeleteObject", vec![("s3:if-match", "*".to_owned())])]
            }
            Request::DeleteVersion => vec![of("s3:DeleteObjectVersion", vec![])],
            Request::List if key.is_empty() => vec![list(vec![])],
            Request::List => vec![list(vec![("s3:prefix", key.to_owned())])],
        }
    }
}

impl Rules for Aws {
    fn permits(&self, request: &Request, key: &str) -> bool {
        Self::required(request, key).iter().all(|permission| {
            let mut allowed = false;
            for statement in &self.statements {
                let Some(grant) = statement.matching_grant(permission) else { continue };
                if !statement.allows {
                    return false;
                }
                allowed = true;
                self.grants.mark_used(grant);
            }
            allowed
        })
    }

    fn unused(&self) -> BTreeSet<String> {
        let allowing = self.statements.iter().filter(|statement| statement.allows);
        self.grants.unused_of(allowing.flat_map(|statement| {
            let pairs = statement.actions.iter().flat_map(|action| {
                statement.resources.iter().map(move |resource| grant(action, resource))
            });
            pairs.collect::<Vec<_>>()
        }))
    }
}

impl Statement {
    /// The pair of action and resource in this statement that covers `permission`.
    fn matching_grant(&self, permission: &Permission) -> Option<String> {
        let action =
            self.actions.iter().find(|action| matches_pattern(action, permission.action))?;
        let resource = self
            .resources
            .iter()
            .find(|resource| matches_pattern(resource, &permission.resource))?;
        self.conditions_hold(permission).then(|| grant(action, resource))
    }

    /// Whether all conditions hold.
    fn conditions_hold(&self, permission: &Permission) -> bool {
        let Some(operators) = self.condition.as_object() else { return true };
        operators.iter().all(|(operator, keys)| {
            let mut keys = keys.as_object().expect("has keys").iter();
            keys.all(|(key, wanted)| {
                let found =
                    permission.context.iter().find(|(name, _)| name == key).map(|found| &found.1);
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

fn grant(action: &str, resource: &str) -> String {
    format!("{action} on {resource}")
}

/// A Google Cloud role, and a condition on its binding.
pub(crate) struct Google {
    permissions: Vec<String>,
    /// The prefixes that the condition allows for objects and for listings.
    prefixes: Option<(String, String)>,
    grants: Grants,
}

impl Google {
    pub(crate) fn new(role: &Value, condition: Option<&Value>) -> Self {
        let prefixes = condition.map(|condition| {
            let expression = condition["expression"].as_str().expect("is an expression");
            let parts: Vec<_> = expression.split(" || ").collect();
            assert_eq!(parts.len(), 2, "{expression}");
            let list = "api.getAttribute(\"storage.googleapis.com/objectListPrefix\", \"\")";
            (prefix_of(parts[0], "resource.name"), prefix_of(parts[1], list))
        });
        let permissions = actions("gcp", role);
        Self { permissions, prefixes, grants: Grants::default() }
    }
}

/// The text of `subject.startsWith("text")`.
fn prefix_of(expression: &str, subject: &str) -> String {
    let rest =
        expression.strip_prefix(subject).and_then(|rest| rest.strip_prefix(".startsWith(\""));
    let prefix = rest.and_then(|rest| rest.strip_suffix("\")"));
    prefix.unwrap_or_else(|| panic!("{expression} is not about {subject}")).to_owned()
}

impl Rules for Google {
    fn permits(&self, request: &Request, key: &str) -> bool {
        let required: &[&str] = match request {
            Request::Get { absent: false } => &["storage.objects.get"],
            Request::Get { absent: true } => &["storage.objects.get", "storage.objects.list"],
            Request::Create => &["storage.objects.create"],
            // Google counts a replacement as a deletion.
            Request::Update | Request::Overwrite => {
                &["storage.objects.create", "storage.objects.delete"]
            }
            Request::Delete
            | Request::DeleteIf
            | Request::DeleteAnyVersion
            | Request::DeleteVersion => &["storage.objects.delete"],
            Request::List => &["storage.objects.list"],
        };
        let within = self.prefixes.as_ref().is_none_or(|(objects, listings)| match request {
            Request::List => key.starts_with(listings),
            _ => format!("projects/_/buckets/BUCKET/objects/{key}").starts_with(objects),
        });
        within && granted(&self.permissions, required, &self.grants)
    }

    fn unused(&self) -> BTreeSet<String> {
        self.grants.unused_of(self.permissions.iter().cloned())
    }
}

/// An Azure role, and a condition on its assignment.
pub(crate) struct Azure {
    actions: Vec<String>,
    /// The pattern of paths that the role may delete.
    deletable: Option<String>,
    grants: Grants,
}

const BLOBS: &str = "Microsoft.Storage/storageAccounts/blobServices/containers/blobs";

impl Azure {
    pub(crate) fn new(role: &Value, condition: Option<&str>) -> Self {
        let deletable = condition.map(|condition| {
            let words: Vec<_> = condition.split_whitespace().collect();
            let words = words.join(" ");
            let before = format!(
                "( ( !(ActionMatches{{'{BLOBS}/delete'}}) ) OR ( @Resource[{BLOBS}:path] StringLike '"
            );
            let rest = words.strip_prefix(&before).expect("is a condition on deletions");
            rest.strip_suffix("' ) )").expect("and on nothing else").to_owned()
        });
        Self { actions: actions("azure", role), deletable, grants: Grants::default() }
    }
}

impl Rules for Azure {
    fn permits(&self, request: &Request, key: &str) -> bool {
        let permission = match request {
            Request::Get { .. } | Request::List => "read",
            Request::Create | Request::Update | Request::Overwrite => "write",
            Request::Delete
            | Request::DeleteIf
            | Request::DeleteAnyVersion
            | Request::DeleteVersion => "delete",
        };
        let deletes = permission == "delete";
        let within =
            !deletes || self.deletable.as_ref().is_none_or(|path| matches_pattern(path, key));
        within && granted(&self.actions, &[&format!("{BLOBS}/{permission}")], &self.grants)
    }

    fn unused(&self) -> BTreeSet<String> {
        self.grants.unused_of(self.actions.iter().cloned())
    }
}

fn granted(all: &[String], required: &[&str], grants: &Grants) -> bool {
    let granted = required.iter().all(|permission| all.iter().any(|one| one == permission));
    if granted {
        required.iter().for_each(|permission| grants.mark_used((*permission).to_owned()));
    }
    granted
}

/// Whether a text matches a pattern in which `*` matches any text, slashes included.
fn matches_pattern(pattern: &str, text: &str) -> bool {
    let Some((before, after)) = pattern.split_once('*') else { return pattern == text };
    let Some(rest) = text.strip_prefix(before) else { return false };
    (0..=rest.len()).any(|end| rest.is_char_boundary(end) && matches_pattern(after, &rest[end..]))
}

/// The actions that a policy grants or denies.
pub(crate) fn actions(cloud: &str, policy: &Value) -> Vec<String> {
    match cloud {
        "aws" => {
            let statements = policy["Statement"].as_array().into_iter().flatten();
            statements.flat_map(|statement| strings(&statement["Action"])).collect()
        }
        "gcp" => policy.get("includedPermissions").map(strings).unwrap_or_default(),
        _ => policy.get("DataActions").map(strings).unwrap_or_default(),
    }
}

/// The cloud's actions on objects.
pub(crate) fn known_actions(cloud: &str) -> &'static [&'static str] {
    match cloud {
        "aws" => &[
            "s3:DeleteObject",
            "s3:DeleteObjectVersion",
            "s3:GetObject",
            "s3:ListBucket",
            "s3:PutObject",
        ],
        "gcp" => &[
            "storage.objects.create",
            "storage.objects.delete",
            "storage.objects.get",
            "storage.objects.list",
        ],
        _ => &[
            "Microsoft.Storage/storageAccounts/blobServices/containers/blobs/delete",
            "Microsoft.Storage/storageAccounts/blobServices/containers/blobs/read",
            "Microsoft.Storage/storageAccounts/blobServices/containers/blobs/write",
        ],
    }
}

/// Whether a file names a placeholder, and not a real bucket or subscription.
pub(crate) fn has_placeholders(text: &str) -> bool {
    ["BUCKET", "PREFIX", "SUBSCRIPTION"].iter().any(|name| text.contains(name))
}

/// The texts in a value that is one text or a list of them.
pub(crate) fn strings(value: &Value) -> Vec<String> {
    let one = |value: &Value| value.as_str().map(str::to_owned);
    match value.as_array() {
        Some(values) => values.iter().filter_map(one).collect(),
        None => one(value).into_iter().collect(),
    }
}
