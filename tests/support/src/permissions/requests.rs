//! Maps the requests that the bucket and the proxy receive to operations.

use object_store::PutMode;
use percent_encoding::percent_decode_str;

use super::needs::Operation;
use crate::bucket::{Cloud, Request, Verb};

/// Returns the operation and key of a request to the bucket.
pub(super) fn of_bucket(request: &Request) -> (Operation, String) {
    let operation = match (request.verb, &request.options.mode) {
        (Verb::Get, _) => Operation::Read,
        (Verb::Put, PutMode::Create) => Operation::Create,
        (Verb::Put, PutMode::Update(_)) => Operation::Update,
        (Verb::Put, PutMode::Overwrite) => Operation::Overwrite,
        (Verb::Delete, _) if request.is_conditional => Operation::DeleteIf,
        (Verb::Delete, _) => Operation::Delete,
        (Verb::List, _) => Operation::List,
    };
    // `object_store` sends a folder prefix with a trailing slash.
    let is_folder = operation == Operation::List && !request.key.as_ref().is_empty();
    (operation, format!("{}{}", request.key, if is_folder { "/" } else { "" }))
}

/// An HTTP request to an emulator. These are path-style: the bucket is in the path, not the host
/// name.
#[derive(Clone, Copy, Debug)]
pub(crate) struct HttpRequest<'a> {
    pub(crate) method: &'a str,
    /// The path and the query.
    pub(crate) target: &'a str,
    pub(crate) headers: &'a [(String, String)],
    pub(crate) body: &'a [u8],
}

impl HttpRequest<'_> {
    /// Returns the request's operations with their keys. Only a batch has more than one.
    pub(super) fn operations(&self, cloud: Cloud) -> Vec<(Operation, String)> {
        let key = key_in(cloud, self.target);
        if self.method == "POST" {
            return self.batch(cloud).unwrap_or_else(|| vec![(Operation::Other, key)]);
        }
        if self.method == "GET" && key.is_empty() {
            return vec![(Operation::List, self.parameter("prefix").unwrap_or_default())];
        }
        vec![(self.on_object(), key)]
    }

    fn on_object(&self) -> Operation {
        let has_any = |names: &[&str]| names.iter().any(|name| self.parameter(name).is_some());
        if has_any(&["acl", "comp", "tagging", "uploadId", "uploads"]) {
            return Operation::Other;
        }
        let names_version = has_any(&["versionId", "versionid", "generation"]);
        let expected = self.header("if-match").or(self.header("x-goog-if-generation-match"));

        match (self.method, expected) {
            ("GET" | "HEAD", _) if names_version => Operation::ReadVersion,
            ("GET" | "HEAD", _) => Operation::Read,
            // On Google, generation 0 means that the object must not exist.
            ("PUT", Some("0")) => Operation::Create,
            ("PUT", Some(_)) => Operation::Update,
            ("PUT", None) if self.header("if-none-match").is_some() => Operation::Create,
            ("PUT", None) => Operation::Overwrite,
            ("DELETE", _) if names_version => Operation::DeleteVersion,
            ("DELETE", Some("*")) => Operation::DeleteAnyVersion,
            ("DELETE", Some(_)) => Operation::DeleteIf,
            ("DELETE", None) => Operation::Delete,
            _ => Operation::Other,
        }
    }

    /// If this is a batch request, returns the batch operation followed by its deletes.
    fn batch(&self, cloud: Cloud) -> Option<Vec<(Operation, String)>> {
        let body = String::from_utf8_lossy(self.body);
        let keys: Vec<String> = if self.parameter("delete").is_some() {
            let elements = body.split("<Key>").skip(1);
            elements.filter_map(|rest| Some(rest.split_once("</Key>")?.0.to_owned())).collect()
        } else if self.parameter("comp")? == "batch" {
            let targets =
                body.lines().filter_map(|line| line.strip_prefix("DELETE ")?.split(' ').next());
            targets.map(|target| key_in(cloud, target)).collect()
        } else {
            return None;
        };
        let deletions = keys.into_iter().map(|key| (Operation::Delete, key));
        Some([(Operation::Batch, String::new())].into_iter().chain(deletions).collect())
    }

    fn header(&self, name: &str) -> Option<&str> {
        let found = self.headers.iter().find(|(other, _)| other.eq_ignore_ascii_case(name));
        found.map(|(_, value)| value.as_str())
    }

    fn parameter(&self, name: &str) -> Option<String> {
        let (_, query) = self.target.split_once('?')?;
        let mut pairs = url::form_urlencoded::parse(query.as_bytes());
        pairs.find(|(other, _)| other == name).map(|(_, value)| value.into_owned())
    }
}

/// Extracts the key from a path. The path starts with the bucket, or on Azure with the account and
/// container.
fn key_in(cloud: Cloud, target: &str) -> String {
    let path = target.split('?').next().unwrap_or_default().trim_start_matches('/');
    let before_key = if cloud == Cloud::Azure { 2 } else { 1 };
    let key = path.splitn(before_key + 1, '/').nth(before_key).unwrap_or_default();
    percent_decode_str(key).decode_utf8_lossy().into_owned()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::permissions::Policy;

    #[test]
    fn azure_holder_may_delete_a_ticket_but_not_in_a_batch() {
        let policy = Policy::of_role(Cloud::Azure, "holder", "p", &[]);
        let ticket = "/account/locks/p/.leaselock/queue/a.lock/t";
        let single = HttpRequest { method: "DELETE", target: ticket, headers: &[], body: b"" };
        assert!(policy.permits_http(single));

        let body = format!("--batch\r\n\r\nDELETE {ticket} HTTP/1.1\r\n");
        let target = "/account/locks?restype=container&comp=batch";
        let batch = HttpRequest { method: "POST", target, headers: &[], body: body.as_bytes() };
        let deletion = (Operation::Delete, "p/.leaselock/queue/a.lock/t".to_owned());
        assert_eq!(batch.operations(Cloud::Azure), [(Operation::Batch, String::new()), deletion]);
        assert!(!policy.permits_http(batch));
    }
}
