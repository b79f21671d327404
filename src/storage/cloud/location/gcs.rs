//! Locates a bucket of Google Cloud Storage.
//!
//! The URL is always `gs://BUCKET/PREFIX`. The server is Google's, unless a setting or the key of
//! the service account names another one, such as an emulator.

use object_store::gcp::{GoogleCloudStorageBuilder, GoogleConfigKey};
use url::Url;

use crate::storage::cloud::location::{
    StoreAddress, bucket_twice, ends_with_bucket, parse_endpoint, server_of, without_last_slash,
};
use crate::storage::cloud::settings::Settings;
use crate::types::error::Result;

const GOOGLE: &str = "storage.googleapis.com";

/// Gives the builder its bucket and its endpoint. The builder already has the settings.
///
/// # Errors
/// The URL and the endpoint could mean two places.
pub(in crate::storage::cloud) fn locate(
    url: &Url,
    mut builder: GoogleCloudStorageBuilder,
    settings: &Settings<GoogleConfigKey>,
) -> Result<(GoogleCloudStorageBuilder, StoreAddress)> {
    let host = url.host_str().unwrap_or_default();
    let mut address = StoreAddress::new(url, GOOGLE.to_owned(), host, url.path())?;

    if let Some(endpoint) = settings.get("google_base_url") {
        let endpoint = parse_endpoint(url, endpoint)?;
        address.server = server_of(&endpoint);

        // The builder adds the bucket to each path. If the endpoint names it too, the records would
        // end up in a folder of that name, where other processes do not look.
        let host_is_bucket = address.server == format!("{}.{GOOGLE}", address.bucket);
        if host_is_bucket || ends_with_bucket(&endpoint, &address.bucket) {
            return Err(bucket_twice(url));
        }
        builder = builder.with_config(GoogleConfigKey::BaseUrl, without_last_slash(&endpoint));
    } else if let Some(key) = service_account_key(settings)
        && key.contains("gcs_base_url")
    {
        // The key for an emulator names its server. We let the whole key stand for that server, or
        // two emulators would both count as Google's, and so as one store.
        address.server = key;
    }
    Ok((builder.with_bucket_name(&address.bucket), address))
}

/// The JSON of the service account's key, from its file or else from the setting that holds it.
fn service_account_key(settings: &Settings<GoogleConfigKey>) -> Option<String> {
    if let Some(file) = settings.get("google_service_account")
        && let Ok(key) = std::fs::read_to_string(file)
    {
        return Some(key);
    }
    settings.get("google_service_account_key").map(str::to_owned)
}
