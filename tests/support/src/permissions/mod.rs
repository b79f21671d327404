//! A policy evaluator that lets the bucket and the proxy enforce the policies in `docs/policies/`.
//!
//! Each request is first reduced to an [`Operation`] on a key. [`Cloud::permissions_for`] gives the
//! permissions that the operation needs. A [`Policy`] then grants or denies them, and logs its
//! decision.
//!
//! This is only our model. Showing how the real clouds interpret these files would take a test with
//! a cloud account.

mod needs;
mod requests;
mod statement;

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use serde_json::{Value, json};

pub use self::needs::{Operation, Permission};
pub(crate) use self::requests::HttpRequest;
use self::statement::Statement;
pub use self::statement::strings;
use crate::bucket::{Bucket, Cloud};

/// Everything that one identity is allowed to do.
///
/// A permission is granted if some statement allows it and none denies it. Clones share one
/// decision log.
#[derive(Clone, Debug)]
pub struct Policy {
    cloud: Cloud,
    statements: Arc<[Statement]>,
    log: Arc<Mutex<Log>>,
}

#[derive(Debug, Default)]
struct Log {
    /// Whether each operation on a key was permitted.
    decisions: BTreeMap<(Operation, String), bool>,
    /// The indices of the statements that have allowed at least one request.
    used: BTreeSet<usize>,
}

/// Returns the path of `docs/policies`.
pub fn folder() -> PathBuf {
    [env!("CARGO_MANIFEST_DIR"), "../../docs/policies"].iter().collect()
}

/// Returns the contents of a file in `docs/policies`, such as `aws/holder.json`.
///
/// # Panics
/// Panics if the file doesn't exist.
pub fn shipped(file: &str) -> String {
    let path = folder().join(file);
    std::fs::read_to_string(&path).unwrap_or_else(|error| panic!("{}: {error}", path.display()))
}

impl Policy {
    /// Builds a policy from the contents of the given policy files.
    ///
    /// # Panics
    /// Panics if a file isn't a valid policy for `cloud`.
    pub fn new(cloud: Cloud, files: &[String]) -> Self {
        Self { cloud, statements: statement::parse(cloud, files).into(), log: Arc::default() }
    }

    /// Builds the policy that the guides set up for `role`, for a store at `prefix`.
    ///
    /// `role` is `holder`, `observer`, `operator` or `pruner`. S3 also has `holder-prefix`. On S3,
    /// a holder gets one copy of its policy for each of its `applications`.
    ///
    /// # Panics
    /// Panics if the cloud has no such role.
    pub fn of_role(cloud: Cloud, role: &str, prefix: &str, applications: &[&str]) -> Self {
        let files = match (cloud, role) {
            (Cloud::S3, _) => {
                let own = shipped(&format!("aws/{role}.json"));
                let mut files = vec![shipped("aws/bucket.json")];
                if own.contains("/APP/") {
                    files.extend(applications.iter().map(|name| own.replace("APP", name)));
                } else {
                    files.push(own);
                }
                files
            }
            (Cloud::Azure, "holder" | "operator") => {
                vec![shipped("azure/holder.json"), shipped("azure/condition.txt")]
            }
            (Cloud::Azure, "pruner") => vec![shipped("azure/holder.json")],
            (Cloud::Azure, _) => vec![shipped(&format!("azure/{role}.json"))],
            (Cloud::Google, "operator" | "pruner") => vec![shipped("gcp/holder.json")],
            (Cloud::Google, _) => vec![shipped(&format!("gcp/{role}.json"))],
        };
        let files: Vec<_> = files.iter().map(|file| file.replace("PREFIX", prefix)).collect();
        Self::new(cloud, &files)
    }

    /// Opens another connection to `bucket`'s server, and enforces this policy on it.
    pub fn connect(&self, bucket: &Bucket) -> Bucket {
        let (connection, policy) = (bucket.connect(), self.clone());
        connection.authorize(move |request, has_missed| {
            let (operation, key) = requests::of_bucket(request);
            policy.permits(if has_missed { Operation::Miss } else { operation }, &key)
        });
        connection
    }

    /// Returns whether `operation` is permitted on `key`, and logs the decision. For a listing,
    /// `key` is the prefix.
    pub fn permits(&self, operation: Operation, key: &str) -> bool {
        let needed = self.cloud.permissions_for(operation, key);
        let is_permitted = needed.iter().all(|permission| self.grants(permission));

        let mut log = self.log();
        log.decisions.insert((operation, key.to_owned()), is_permitted);
        if is_permitted {
            for (index, statement) in self.statements.iter().enumerate() {
                if needed.iter().any(|permission| statement.applies_to(permission)) {
                    log.used.insert(index);
                }
            }
        }
        is_permitted
    }

    /// Returns the operations that were denied, with their keys.
    pub fn denied(&self) -> Vec<(Operation, String)> {
        let log = self.log();
        let denied = log.decisions.iter().filter(|(_, is_permitted)| !**is_permitted);
        denied.map(|(request, _)| request.clone()).collect()
    }

    /// Returns the grants in this policy that no request has needed.
    pub fn unused(&self) -> Vec<String> {
        let log = self.log();
        let statements = self.statements.iter().enumerate();
        let unused = statements.filter(|(index, it)| it.allows && !log.used.contains(index));
        unused.map(|(_, statement)| statement.summary()).collect()
    }

    /// Returns all decisions as JSON, so that another evaluator can repeat them.
    pub fn decisions(&self) -> Value {
        let describe = |((operation, key), is_permitted): (&(Operation, String), &bool)| {
            let needs = self.cloud.permissions_for(*operation, key).into_iter().map(|it| {
                let context: BTreeMap<_, _> = it.context.into_iter().collect();
                json!({ "action": it.action, "resource": it.resource, "context": context })
            });
            json!({
                "operation": format!("{operation:?}"),
                "key": key,
                "needs": needs.collect::<Vec<_>>(),
                "permitted": is_permitted,
            })
        };
        self.log().decisions.iter().map(describe).collect()
    }

    pub(crate) fn permits_http(&self, request: HttpRequest<'_>) -> bool {
        request.operations(self.cloud).iter().all(|(operation, key)| self.permits(*operation, key))
    }

    /// Whether the sender is allowed to learn that `request` found no object.
    pub(crate) fn permits_http_miss(&self, request: HttpRequest<'_>) -> bool {
        match &request.operations(self.cloud)[..] {
            [(Operation::Read, key)] => self.permits(Operation::Miss, key),
            _ => true,
        }
    }

    /// Returns the error code that this cloud uses for a denied request.
    pub(crate) fn denial_code(&self) -> &'static str {
        match self.cloud {
            Cloud::S3 | Cloud::Google => "AccessDenied",
            Cloud::Azure => "AuthorizationPermissionMismatch",
        }
    }

    fn grants(&self, permission: &Permission) -> bool {
        let applying = || self.statements.iter().filter(|it| it.applies_to(permission));
        applying().any(|it| it.allows) && applying().all(|it| it.allows)
    }

    fn log(&self) -> MutexGuard<'_, Log> {
        self.log.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
