//! The prefix that one run owns, and the deletion of everything below it.

use std::sync::Arc;
use std::time::Duration;

use futures::{StreamExt, TryStreamExt, stream};
use leaselock_test_support::emulators::random_hex;
use object_store::path::Path;
use object_store::{ObjectStore, ObjectStoreExt, PutMode, UpdateVersion};

pub(crate) type Result<T> = std::result::Result<T, Box<dyn std::error::Error>>;

/// How the last part of a run's prefix begins. 32 random hexadecimal digits follow.
const MARK: &str = "leaselock-test-";
/// The library's client has no timeout of its own.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(20);
/// About the size of a lock's record, in bytes.
const BODY_BYTES: usize = 1024;
const DELETION_ROUNDS: usize = 10;
/// The pause before each listing of the deletion. It lets the last writes of killed processes arrive,
/// and Google would throttle a deletion within a second of a write.
const DELETION_PAUSE: Duration = Duration::from_secs(2);

/// A prefix that `run.py` has made up, so that nothing below it is the user's.
#[derive(Debug)]
pub(crate) struct TestPrefix {
    pub(crate) objects: Arc<dyn ObjectStore>,
    pub(crate) path: Path,
}

impl TestPrefix {
    /// # Errors
    /// The URL is invalid, or names a prefix that may have real locks or other data.
    pub(crate) fn open(url: &str) -> Result<Self> {
        let (objects, path) = leaselock::internals::raw_client(url)?;
        if !is_test_prefix(&path) {
            return Err(format!("refusing a prefix that does not end in {MARK}<32 digits>").into());
        }
        Ok(Self { objects, path })
    }

    pub(crate) fn key(&self, name: &str) -> Path {
        self.path.clone().join(name)
    }

    /// Sends one write. Its body is new, because equal bodies would have equal versions on S3.
    pub(crate) async fn write(
        &self,
        key: &Path,
        mode: PutMode,
    ) -> object_store::Result<UpdateVersion> {
        let body = format!("{:BODY_BYTES$}", random_hex());
        let written = in_time(self.objects.put_opts(key, body.into(), mode.into())).await?;
        Ok(written.into())
    }

    /// Deletes without a condition until a listing is empty, and returns the number of deletions.
    ///
    /// # Errors
    /// Objects may be left.
    pub(crate) async fn delete_all(&self) -> Result<usize> {
        let mut deleted = 0;
        let mut last_error = "new objects keep appearing".to_owned();
        for _ in 0..DELETION_ROUNDS {
            tokio::time::sleep(DELETION_PAUSE).await;
            let keys = match self.list().await {
                Ok(keys) if keys.is_empty() => return Ok(deleted),
                Ok(keys) => keys,
                Err(error) => {
                    last_error = error.to_string();
                    continue;
                }
            };

            let deletions = stream::iter(&keys).map(|key| in_time(self.objects.delete(key)));
            for result in deletions.buffer_unordered(8).collect::<Vec<_>>().await {
                match result {
                    Ok(()) => deleted += 1,
                    Err(error) => last_error = error.to_string(),
                }
            }
        }
        Err(last_error.into())
    }

    async fn list(&self) -> object_store::Result<Vec<Path>> {
        let listing = self.objects.list(Some(&self.path)).map_ok(|object| object.location);
        let mut keys: Vec<Path> = in_time(listing.try_collect()).await?;
        // A server that ignored the prefix of a listing must not make us empty the bucket.
        keys.retain(|key| key.prefix_matches(&self.path));
        Ok(keys)
    }
}

/// Lets a request fail that takes longer than [`REQUEST_TIMEOUT`].
pub(crate) async fn in_time<T>(
    request: impl Future<Output = object_store::Result<T>>,
) -> object_store::Result<T> {
    match tokio::time::timeout(REQUEST_TIMEOUT, request).await {
        Ok(result) => result,
        Err(late) => Err(object_store::Error::Generic { store: "bucket", source: late.into() }),
    }
}

fn is_test_prefix(path: &Path) -> bool {
    let Some(digits) = path.filename().and_then(|name| name.strip_prefix(MARK)) else {
        return false;
    };
    digits.len() == 32 && digits.bytes().all(|digit| digit.is_ascii_hexdigit())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_made_up_prefix_is_accepted() {
        let own = format!("{MARK}{}", "0f".repeat(16));
        assert!(TestPrefix::open(&format!("memory:///{own}")).is_ok());
        assert!(TestPrefix::open(&format!("memory:///prod/{own}")).is_ok());
        for other in ["", "prod", MARK, &format!("{MARK}data"), &format!("{own}/prod")] {
            assert!(TestPrefix::open(&format!("memory:///{other}")).is_err(), "{other}");
        }
    }
}
