//! Whether two stores are the same, judged by their URLs.

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash, Hasher};

use url::Url;

use crate::storage::open::options_in;

/// Identifies the store at `url` with these options within this process.
///
/// `None` for a store in memory, which is a new one at each opening. Prefixes do not count, because all
/// prefixes of one bucket fail together. The identity is a digest, because options may be secret.
pub(crate) fn store_identity(url: &str, options: &BTreeMap<String, String>) -> Option<u64> {
    let url = Url::parse(url).ok().filter(|url| url.scheme() != "memory")?;
    let mut options = options.clone();
    options.extend(options_in(&url));
    // The path of `s3://bucket/prefix` is only a prefix. In these schemes, it names the bucket or directory.
    let path = match url.scheme() {
        "file" | "http" | "https" => url.path().trim_end_matches('/'),
        _ => "",
    };
    let mut hasher = DefaultHasher::new();
    (url.scheme(), url.username(), url.host_str(), url.port(), path, options).hash(&mut hasher);
    Some(hasher.finish())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn identity(url: &str) -> Option<u64> {
        store_identity(url, &BTreeMap::new())
    }

    #[test]
    fn prefixes_share_an_identity_and_directories_do_not() {
        assert_eq!(identity("s3://bucket/a"), identity("s3://bucket/b/"));
        assert_ne!(identity("s3://bucket/a"), identity("s3://other/a"));
        assert_ne!(identity("s3://bucket"), identity("gs://bucket"));
        assert_eq!(identity("file:///a/"), identity("file:///a"));
        assert_ne!(identity("file:///a"), identity("file:///b"));
    }

    #[test]
    fn options_are_part_of_the_identity() {
        assert_ne!(
            identity("s3://x?aws_endpoint=http://a"),
            identity("s3://x?aws_endpoint=http://b")
        );
        let options = BTreeMap::from([("aws_endpoint".to_owned(), "http://a".to_owned())]);
        assert_eq!(identity("s3://x?aws_endpoint=http://a"), store_identity("s3://x", &options));
    }
}
