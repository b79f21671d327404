//! Compares the bucket with its cloud's *profile*, the behaviour that our tests imitate.
//!
//! A difference isn't a failure. Either our tests assume the wrong behaviour and the profile should
//! be corrected, or the server implements the cloud's API but isn't that cloud.

use std::fmt::Display;
use std::time::{Duration, SystemTime};

use futures::TryStreamExt;
use leaselock_test_support::bucket::{Cloud, Dates, Keys};
use object_store::path::Path;
use object_store::{Error, GetOptions, ObjectStoreExt, PutMode, PutOptions, UpdateVersion};

use crate::prefix::{Result, TestPrefix, in_time};
use crate::response_watch::ResponseWatch;

/// The lag of a `Date` depends on where in the second the request falls, so the samples span
/// several seconds. At 300 ms per request, a quarter of them show S3's maximum lag.
const SAMPLES: usize = 40;
const SAMPLE_PAUSE: Duration = Duration::from_millis(70);
/// Pause between two changes to the same object. Google allows one per second.
const REST: Duration = Duration::from_millis(1_100);
/// Segment length in long keys. Some servers store each segment as a file name, which must be
/// short.
const SEGMENT_BYTES: usize = 100;

/// Returns the cloud whose API the store at `url` implements.
pub(crate) fn cloud_of(url: &str) -> Cloud {
    let (scheme, rest) = url.split_once("://").unwrap_or_default();
    let host = rest.split(['/', '?']).next().unwrap_or_default();
    match scheme {
        "s3" | "s3a" => Cloud::S3,
        "gs" => Cloud::Google,
        "https" if host.ends_with("googleapis.com") => Cloud::Google,
        "https" if !host.contains(".blob.") && !host.contains(".dfs.") => Cloud::S3,
        _ => Cloud::Azure,
    }
}

/// Returns a table comparing the profile with the bucket, followed by the number of differences.
///
/// # Errors
/// Fails if an ordinary write, read or listing fails.
pub(crate) async fn compare(prefix: &TestPrefix, cloud: Cloud) -> Result<String> {
    let profile = cloud.profile();
    let mut comparison = Comparison { prefix, cloud, rows: Vec::new() };
    comparison.dates(profile.dates.ok_or("the profile has no dates")?).await?;
    comparison.keys(profile.keys.ok_or("the profile has no keys")?).await?;
    comparison.refusals().await?;
    comparison.versions().await?;
    Ok(comparison.report())
}

struct Comparison<'a> {
    prefix: &'a TestPrefix,
    cloud: Cloud,
    rows: Vec<Row>,
}

struct Row {
    behaviour: String,
    expected: String,
    seen: String,
}

impl Comparison<'_> {
    /// Compares each response's `Date` with the `Last-Modified` of a write that had already
    /// completed. Both come from the store, so the local clock doesn't matter.
    async fn dates(&mut self, dates: Dates) -> Result<()> {
        // The largest `Date` lag seen for each status, in seconds.
        let mut lags = [(200, "a success", None), (304, "a 304", None), (404, "a 404", None)];
        let mut dated_ahead = 0;
        for number in 0..SAMPLES {
            let key = self.key(&format!("dates/{number}"))?;
            let version = self.prefix.write(&key, PutMode::Create).await?;
            let answered = SystemTime::now();

            // Send the reads concurrently, because any delay after the write hides some of the lag.
            let missing = self.key("dates/missing")?;
            let (found, unchanged, absent) = tokio::join!(
                self.read(&key, None),
                self.read(&key, version.e_tag),
                self.read(&missing, None)
            );
            let written = in_time(self.prefix.objects.head(&key)).await?.last_modified.into();
            dated_ahead += usize::from(written > answered);

            for ((status, _, lag), read) in lags.iter_mut().zip([found, unchanged, absent]) {
                if let Some(date) = read.date()
                    && read.status() == Some(*status)
                {
                    *lag = Some(seconds_behind(date.into(), written)).max(*lag);
                }
            }
            tokio::time::sleep(SAMPLE_PAUSE).await;
        }

        for (status, name, lag) in lags {
            let behaviour = format!("the `Date` of {name} is before the last write by up to");
            let seen = lag.map_or("no such response".to_owned(), |lag| format!("{lag} s"));
            self.add(&behaviour, format!("{} s", largest_lag(dates, status)), seen);
        }
        let behaviour = "`Last-Modified` lies in the future, if this host's clock is right";
        self.add_fact(behaviour, dates.rounds_up, dated_ahead > SAMPLES / 4);
        Ok(())
    }

    async fn keys(&mut self, keys: Keys) -> Result<()> {
        self.prefix.write(&self.key("Inc./7")?, PutMode::Create).await?;
        let is_dropped = self.read(&self.key("Inc/7")?, None).await.status() == Some(200);
        self.add_fact("`Inc./7` and `Inc/7` are one object", keys.drops_trailing_dots, is_dropped);

        for bytes in [keys.max_bytes, keys.max_bytes + 1] {
            let key = self.long_key(bytes)?;
            let expected = if keys.accepts(key.as_ref()) { "accepted" } else { "400" };
            let seen = self.try_write(&key, PutMode::Create).await;
            self.add(&format!("a key of {bytes} bytes"), expected, seen);
        }
        Ok(())
    }

    async fn refusals(&mut self) -> Result<()> {
        // These statuses aren't in the profile, because the emulators already return them.
        let (second_create, update_of_missing) = match self.cloud {
            Cloud::S3 => (412, 404),
            Cloud::Azure => (409, 412),
            Cloud::Google => (412, 412),
        };
        let key = self.key("refusals")?;
        let first = self.prefix.write(&key, PutMode::Create).await?;
        let seen = self.try_write(&key, PutMode::Create).await;
        self.add("the creation of an object that exists", second_create, seen);

        tokio::time::sleep(REST).await;
        let second = self.prefix.write(&key, PutMode::Update(first.clone())).await?;
        let seen = self.try_write(&key, PutMode::Update(first)).await;
        self.add("an update with an outdated version", 412, seen);

        tokio::time::sleep(REST).await;
        in_time(self.prefix.objects.delete(&key)).await?;
        let seen = self.try_write(&key, PutMode::Update(second)).await;
        self.add("an update of a deleted object", update_of_missing, seen);

        let deletion = in_time(self.prefix.objects.delete(&self.key("missing")?)).await;
        self.add_fact(
            "the deletion of a missing object is \"not found\"",
            self.cloud.profile().deletes_only_existing,
            matches!(deletion, Err(Error::NotFound { .. })),
        );
        Ok(())
    }

    async fn versions(&mut self) -> Result<()> {
        let (profile, objects) = (self.cloud.profile(), &self.prefix.objects);
        let key = self.key("versions/equal")?;
        let first: UpdateVersion = in_time(objects.put(&key, "equal".into())).await?.into();
        tokio::time::sleep(REST).await;
        let second: UpdateVersion = in_time(objects.put(&key, "equal".into())).await?.into();
        let are_equal = first.e_tag == second.e_tag;
        self.add_fact("equal bodies have equal ETags", profile.versions_are_digests, are_equal);

        let listing = objects.list(Some(&self.prefix.key("profile")));
        let listed: Vec<_> = in_time(listing.try_collect()).await?;
        let are_bare = listed.iter().flat_map(|it| &it.e_tag).any(|e_tag| !e_tag.contains('"'));
        self.add_fact("listings have ETags without quotes", profile.lists_bare_etags, are_bare);
        self.add_fact(
            "listings have fractions of a second",
            profile.dates.is_some_and(|dates| dates.lists_fractions),
            listed.iter().any(|object| object.last_modified.timestamp_subsec_nanos() != 0),
        );
        Ok(())
    }

    /// Returns the full key for `name`, which may contain slashes.
    fn key(&self, name: &str) -> Result<Path> {
        Ok(Path::parse(format!("{}/profile/{name}", self.prefix.path))?)
    }

    /// Returns a key that is `bytes` long, including the prefix.
    fn long_key(&self, bytes: usize) -> Result<Path> {
        let mut key = self.key("long")?.to_string();
        while key.len() < bytes {
            let is_boundary = key.len() % SEGMENT_BYTES == 0 && key.len() + 1 < bytes;
            key.push(if is_boundary { '/' } else { 'k' });
        }
        Ok(Path::parse(key)?)
    }

    async fn read(&self, key: &Path, if_none_match: Option<String>) -> ResponseWatch {
        let watch = ResponseWatch::default();
        let extensions = watch.extensions();
        let options = GetOptions { if_none_match, extensions, ..GetOptions::default() };
        // Ignore the result. `watch` records all we need, even from an error response.
        let _ = in_time(async { self.prefix.objects.get_opts(key, options).await?.bytes().await })
            .await;
        watch
    }

    /// Attempts a write, and returns "accepted", the HTTP status of the rejection, or "no
    /// response".
    async fn try_write(&self, key: &Path, mode: PutMode) -> String {
        let watch = ResponseWatch::default();
        let options = PutOptions { mode, extensions: watch.extensions(), ..PutOptions::default() };
        let written = in_time(self.prefix.objects.put_opts(key, "trial".into(), options)).await;
        match (written, watch.status()) {
            (Ok(_), _) => "accepted".to_owned(),
            (Err(_), Some(status)) => status.to_string(),
            (Err(_), None) => "no response".to_owned(),
        }
    }

    fn add(&mut self, behaviour: &str, expected: impl Display, seen: String) {
        self.rows.push(Row { behaviour: behaviour.into(), expected: expected.to_string(), seen });
    }

    fn add_fact(&mut self, behaviour: &str, expected: bool, seen: bool) {
        let word = |is_so| if is_so { "yes" } else { "no" };
        self.add(behaviour, word(expected), word(seen).to_owned());
    }

    fn report(&self) -> String {
        let mut text = format!("| behaviour | profile of {:?} | this bucket |\n", self.cloud);
        text += "| --- | --- | --- |\n";
        let mut differences = 0;
        for Row { behaviour, expected, seen } in &self.rows {
            if seen == expected {
                text += &format!("| {behaviour} | {expected} | {seen} |\n");
            } else {
                text += &format!("| {behaviour} | {expected} | **differs: {seen}** |\n");
                differences += 1;
            }
        }
        let rows = self.rows.len();
        text + &format!("\nThe bucket differs from the profile in {differences} of {rows} rows.")
    }
}

/// Returns how many seconds the `Date` of a response with this status can lag behind the
/// `Last-Modified` of a completed write. The worst case is at the very start of a second.
fn largest_lag(dates: Dates, status: u16) -> u64 {
    let now = SystemTime::UNIX_EPOCH + Duration::from_secs(1_000);
    seconds_behind(dates.of_response(now, status, 1.0), dates.of_object(now))
}

fn seconds_behind(date: SystemTime, written: SystemTime) -> u64 {
    written.duration_since(date).unwrap_or_default().as_secs()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn url_names_the_cloud() {
        for (url, cloud) in [
            ("s3://a.blob.b/x?aws_endpoint=https://storage.googleapis.com", Cloud::S3),
            ("https://lake.s3.eu-west-1.amazonaws.com/a.blob.b", Cloud::S3),
            ("gs://lake", Cloud::Google),
            ("abfss://lake@account.dfs.core.windows.net/prod", Cloud::Azure),
            ("https://account.blob.core.windows.net/lake", Cloud::Azure),
        ] {
            assert_eq!(cloud_of(url), cloud, "{url}");
        }
    }

    #[test]
    fn profiles_have_the_recorded_lags() {
        let lags = |cloud: Cloud| {
            [200, 404].map(|status| largest_lag(cloud.profile().dates.unwrap(), status))
        };
        assert_eq!(Cloud::ALL.map(lags), [[0, 2], [1, 1], [0, 0]]);
    }
}
