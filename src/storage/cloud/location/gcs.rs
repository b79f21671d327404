//! Buckets of Google Cloud Storage.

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
    let setting = |name: &str| settings.get(name).map(|(_, value)| value.clone());
    let host = url.host_str().unwrap_or_default();
    let mut address = StoreAddress::new(url, GOOGLE.to_owned(), host, url.path())?;

    if let Some(endpoint) = setting("google_base_url") {
        let endpoint = parse_endpoint(url, &endpoint)?;
        address.server = server_of(&endpoint);
        let is_bucket = address.server == format!("{}.{GOOGLE}", address.bucket);
        if is_bucket || ends_with_bucket(&endpoint, &address.bucket) {
            return Err(bucket_twice(url));
        }
        builder = builder.with_config(GoogleConfigKey::BaseUrl, without_last_slash(&endpoint));
    } else {
        // The key for an emulator names its server. Such a key stands for that server, so that two emulators are not
        // taken for one store.
        let file = setting("google_service_account");
        let key = file.and_then(|file| std::fs::read_to_string(file).ok());
        let key = key.or(setting("google_service_account_key"));
        if let Some(key) = key.filter(|key| key.contains("gcs_base_url")) {
            address.server = key;
        }
    }
    Ok((builder.with_bucket_name(&address.bucket), address))
}
