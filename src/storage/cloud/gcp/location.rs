//! Locates a bucket of Google Cloud Storage.
//!
//! The URL is always `gs://BUCKET/PREFIX`. The server is Google's, unless a setting or the key of
//! the service account names another one, such as an emulator.

use object_store::gcp::{GoogleCloudStorageBuilder, GoogleConfigKey};
use proto::types::error::Result;
use url::Url;

use crate::storage::cloud::gcp::credentials::base_url_in;
use crate::storage::cloud::location::{
    StoreAddress, bucket_twice, ends_with_bucket, parse_endpoint, server_of, without_last_slash,
};
use crate::storage::cloud::settings::Settings;

const GOOGLE: &str = "storage.googleapis.com";

/// Gives the builder its bucket and its endpoint. The builder already has the settings.
///
/// The address that we return is hashed into the store's identity. Its `server` does not direct any
/// request, but tells a quorum whether two of its members are the same store. We also return the
/// endpoint, for the requests that we send ourselves.
///
/// # Errors
/// The URL and the endpoint could mean two places.
pub(super) fn locate(
    url: &Url,
    builder: GoogleCloudStorageBuilder,
    settings: &Settings<GoogleConfigKey>,
) -> Result<(GoogleCloudStorageBuilder, StoreAddress, String)> {
    let host = url.host_str().unwrap_or_default();
    let mut address = StoreAddress::new(url, GOOGLE.to_owned(), host, url.path())?;
    let mut base_url = format!("https://{GOOGLE}");

    if let Some(endpoint) = settings.get("google_base_url") {
        let endpoint = parse_endpoint(url, endpoint)?;
        address.server = server_of(&endpoint);

        // The builder adds the bucket to each path. If the endpoint names it too, in its host or at
        // the end of its path, the records would end up in a folder of that name, where other
        // processes do not look.
        let host_is_bucket = address.server == format!("{}.{GOOGLE}", address.bucket);
        if host_is_bucket || ends_with_bucket(&endpoint, &address.bucket) {
            return Err(bucket_twice(url));
        }
        // The builder adds a slash of its own. With two, this spelling of the endpoint would
        // request other paths, and not find the records that other processes use.
        base_url = without_last_slash(&endpoint);
    } else if let Some(key) = service_account_key(settings)
        && let Some(server) = base_url_in(&key)
    {
        parse_endpoint(url, &server)?;

        // The key for an emulator names its server, which applies unless the setting above
        // names one. We let the whole key stand for that server. Otherwise two emulators with the
        // same bucket would both count as Google's, and a quorum would refuse them as one store
        // listed twice. The key is secret, but `server` is only hashed and never printed. A key
        // without that field leads to Google, where two keys must not make two stores.
        address.server = key;
        base_url = server;
    }
    // The builder is always told the endpoint, so that its requests and ours cannot go to two places.
    let builder = builder.with_base_url(&base_url).with_bucket_name(&address.bucket);
    Ok((builder, address, base_url))
}

/// The JSON of the service account's key, from its file or else from the setting that holds it. It
/// is `None` if neither is set, as with the credentials of `gcloud` or of the host, and the server
/// is then Google's.
///
/// A file that cannot be read is no error here: `Settings::load` has refused one that does not
/// open, and the builder reports any other fault when it reads the file itself.
fn service_account_key(settings: &Settings<GoogleConfigKey>) -> Option<String> {
    if let Some(file) = settings.get("google_service_account")
        && let Ok(key) = std::fs::read_to_string(file)
    {
        return Some(key);
    }
    settings.get("google_service_account_key").map(str::to_owned)
}
