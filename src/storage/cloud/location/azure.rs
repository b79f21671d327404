//! Containers of Azure Blob Storage.

use object_store::azure::{AzureConfigKey, MicrosoftAzureBuilder};
use url::Url;

use crate::storage::cloud::location::{
    StoreAddress, bucket_twice, ends_with_bucket, parse_endpoint, redirected, refusal, server_of,
    split_path, without_last_slash,
};
use crate::storage::cloud::settings::{Settings, is_on};
use crate::types::error::Result;

/// Gives the builder its URL and its endpoint. The builder already has the settings.
///
/// # Errors
/// The URL and the endpoint could mean two places.
pub(in crate::storage::cloud) fn locate(
    url: &Url,
    mut builder: MicrosoftAzureBuilder,
    settings: &Settings<AzureConfigKey>,
    endpoint_is_option: bool,
) -> Result<(MicrosoftAzureBuilder, StoreAddress)> {
    let setting = |name: &str| settings.get(name).map(|(_, value)| value.as_str());
    let host = url.host_str().unwrap_or_default();
    let names_account = url.scheme() == "https" || !url.username().is_empty();
    let (container, path) = match url.scheme() {
        "https" if url.path() == "/" => (setting("azure_container_name").unwrap_or_default(), ""),
        "https" => split_path(url),
        _ if names_account => (url.username(), url.path()),
        _ => (host, url.path()),
    };
    if container.contains('%') {
        // The builder does not decode the name.
        let hint = "write the container's name as it is";
        return Err(refusal(url, "the container's name has a percent sign", hint));
    }

    let (account, server) = if names_account {
        // The hosts for blobs and for files of one account have the same objects.
        let server = host.to_ascii_lowercase().replace(".dfs.", ".blob.");
        (host.split('.').next().unwrap_or_default(), server)
    } else {
        let account = setting("azure_storage_account_name").unwrap_or_default();
        let is_fabric = is_on(settings, "azure_use_fabric_endpoint");
        let domain = if is_fabric { "fabric.microsoft.com" } else { "core.windows.net" };
        (account, format!("{account}.blob.{domain}"))
    };
    let mut address = StoreAddress::new(url, server, container, path)?;

    let endpoint = setting("azure_storage_endpoint");
    let endpoint = endpoint.map(|endpoint| parse_endpoint(url, endpoint)).transpose()?;
    if is_on(settings, "azure_storage_use_emulator") {
        address.server = emulator(url, endpoint.as_ref(), account)?;
    } else if let Some(endpoint) = endpoint {
        // The path of an emulator's endpoint is the account, which may have the name of the container.
        let is_account = endpoint.domain().is_none_or(|host| !host.contains(".blob."))
            && endpoint.path().trim_matches('/') == account;
        if ends_with_bucket(&endpoint, container) && !is_account {
            return Err(bucket_twice(url));
        }

        let server = server_of(&endpoint).replace(".dfs.", ".blob.");
        if names_account && !endpoint_is_option && server != address.server {
            return Err(redirected(url));
        }
        address.server = server;
        builder = builder.with_endpoint(without_last_slash(&endpoint));
    }
    Ok((builder.with_url(url.as_str()), address))
}

/// The server that the builder uses for the emulator.
///
/// # Errors
/// The `endpoint` is another server. The builder would ignore it.
fn emulator(url: &Url, endpoint: Option<&Url>, account: &str) -> Result<String> {
    let variable = std::env::var("AZURITE_BLOB_STORAGE_URL");
    let emulator = parse_endpoint(url, variable.as_deref().unwrap_or("http://127.0.0.1:10000"))?;
    let account = if account.is_empty() { "devstoreaccount1" } else { account };
    let server = format!("{}/{account}", server_of(&emulator));

    let is_the_emulator =
        |endpoint| [&server, &server_of(&emulator)].contains(&&server_of(endpoint));
    if endpoint.is_none_or(is_the_emulator) {
        return Ok(server);
    }
    let fault = "its settings name both the emulator and the endpoint of another server";
    Err(refusal(url, fault, "unset azure_storage_use_emulator, or the endpoint"))
}
