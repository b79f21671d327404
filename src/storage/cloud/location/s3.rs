//! Buckets of Amazon, of Cloudflare, and of other servers with the protocol of S3.
//!
//! A request names its bucket in one of two styles: in the path (`https://server/bucket/key`), or in the host
//! (`https://bucket.server/key`), which is called virtual-hosted. Both reach the same object, as long as the request
//! names the bucket exactly once.

use object_store::aws::{AmazonS3Builder, AmazonS3ConfigKey};
use url::Url;

use crate::storage::cloud::location::{
    StoreAddress, bucket_twice, ends_with_bucket, parse_endpoint, redirected, refusal, server_of,
    split_path, without_last_slash,
};
use crate::storage::cloud::settings::{Settings, is_on};
use crate::types::error::{Error, ErrorKind, Result};

/// The server of all of Amazon's hosts. A bucket's name is unique across regions.
const AMAZON: &str = "s3.amazonaws.com";
const VIRTUAL_HOSTED: &str = "aws_virtual_hosted_style_request";

/// Gives the builder its bucket, its endpoint and the style of its requests. The builder already has the settings
/// and the profile.
///
/// # Errors
/// The URL and the endpoint could mean two places, or the server is known to ignore conditions.
pub(in crate::storage::cloud) fn locate(
    url: &Url,
    mut builder: AmazonS3Builder,
    settings: &Settings<AmazonS3ConfigKey>,
    endpoint_is_option: bool,
) -> Result<(AmazonS3Builder, StoreAddress)> {
    let named = S3Url::parse(url)?;
    let mut address = StoreAddress::new(url, AMAZON.to_owned(), named.bucket, named.path)?;
    let bucket = &address.bucket;
    builder = builder.with_bucket_name(bucket);
    if let Some(region) = named.region {
        builder = builder.with_region(region);
    }

    let configured = builder.get_config_value(&AmazonS3ConfigKey::S3Endpoint);
    let configured = configured.or(builder.get_config_value(&AmazonS3ConfigKey::Endpoint));
    let style = settings.contains_key(VIRTUAL_HOSTED).then(|| is_on(settings, VIRTUAL_HOSTED));
    let prefers_host = style == Some(true) || (named.is_virtual_hosted && configured.is_none());
    let mut is_virtual_hosted = prefers_host && is_host_label(bucket);

    if let Some(endpoint) = configured.as_ref().or(named.endpoint.as_ref()) {
        let mut endpoint = parse_endpoint(url, endpoint)?;
        reject_google(&endpoint)?;
        if ends_with_bucket(&endpoint, bucket) {
            return Err(bucket_twice(url));
        }

        let has_bucket = configured.is_some() && host_has_bucket(url, &endpoint, bucket, style)?;
        address.server = server(&endpoint, has_bucket.then_some(bucket));
        if !endpoint_is_option && named.server.is_some_and(|server| server != address.server) {
            return Err(redirected(url));
        }

        match endpoint.domain() {
            _ if has_bucket => is_virtual_hosted = true,
            Some(domain) if is_virtual_hosted => {
                let host = format!("{bucket}.{domain}");
                is_virtual_hosted = endpoint.set_host(Some(&host)).is_ok();
            }
            // An IP address has no subdomains.
            _ => is_virtual_hosted = false,
        }
        builder = builder.with_config(AmazonS3ConfigKey::S3Endpoint, without_last_slash(&endpoint));
    }

    // Otherwise the setting stays as it is, so that the builder refuses a value that is neither on nor off.
    if is_virtual_hosted != (style == Some(true)) {
        builder = builder.with_virtual_hosted_style_request(is_virtual_hosted);
    }
    Ok((builder, address))
}

/// What a URL says by itself. Only those with `https` say more than the bucket and the prefix.
#[derive(Default)]
struct S3Url<'a> {
    bucket: &'a str,
    path: &'a str,
    region: Option<&'a str>,
    server: Option<&'a str>,
    /// The endpoint without the bucket, unless it is the usual one of the region.
    endpoint: Option<String>,
    is_virtual_hosted: bool,
}

impl<'a> S3Url<'a> {
    fn parse(url: &'a Url) -> Result<Self> {
        let host = url.host_str().unwrap_or_default();
        if url.scheme() != "https" {
            return Ok(Self { bucket: host, path: url.path(), ..Self::default() });
        }

        if let Some(amazon) = AmazonHost::parse(host) {
            let (bucket, path) = match amazon.bucket {
                Some(bucket) => (bucket, url.path()),
                None => split_path(url),
            };
            let is_dual_stack = amazon.service.starts_with("s3.dualstack.");
            return Ok(Self {
                bucket,
                path,
                region: amazon.region,
                server: Some(AMAZON),
                endpoint: is_dual_stack.then(|| format!("https://{}", amazon.service)),
                is_virtual_hosted: amazon.bucket.is_some(),
            });
        }

        // `ACCOUNT.JURISDICTION` must not be mistaken for `BUCKET.ACCOUNT`, where the path has no bucket. An account
        // has 32 digits.
        let labels = host.strip_suffix(".r2.cloudflarestorage.com").map(|rest| rest.split('.'));
        let labels: Vec<_> = labels.into_iter().flatten().collect();
        let is_jurisdiction = |label: &str| label.chars().all(|it| it.is_ascii_lowercase());
        let is_cloudflare = match labels[..] {
            [_account] => true,
            [_account, jurisdiction] => is_jurisdiction(jurisdiction),
            _ => false,
        };
        if !is_cloudflare {
            let hint = "write s3://BUCKET/PREFIX, with the server in the option aws_endpoint";
            return Err(refusal(url, "its host does not show where the bucket's name is", hint));
        }

        let (bucket, path) = split_path(url);
        Ok(Self {
            bucket,
            path,
            region: Some("auto"),
            server: Some(host),
            endpoint: Some(format!("https://{host}")),
            is_virtual_hosted: false,
        })
    }
}

/// A host of the form `[BUCKET.]s3[.dualstack][.REGION].amazonaws.com`.
struct AmazonHost<'a> {
    bucket: Option<&'a str>,
    /// The host without the bucket.
    service: &'a str,
    region: Option<&'a str>,
}

impl<'a> AmazonHost<'a> {
    /// Reads the host from its end, because a bucket's name may contain dots, and even `s3`.
    fn parse(host: &'a str) -> Option<Self> {
        let labels: Vec<_> = host.strip_suffix(".amazonaws.com")?.split('.').collect();
        let (bucket, region) = match &labels[..] {
            [bucket @ .., "s3"] => (bucket, None),
            [bucket @ .., "s3", "dualstack", region] | [bucket @ .., "s3", region]
                if !region.starts_with("s3") =>
            {
                (bucket, Some(*region))
            }
            _ => return None,
        };

        let (bucket, service) = host.split_at(bucket.iter().map(|label| label.len() + 1).sum());
        Some(Self { bucket: bucket.strip_suffix('.'), service, region })
    }
}

/// Whether the endpoint's host names the bucket already. `style` is the setting for virtual-hosted requests.
///
/// # Errors
/// The host names another bucket, or it could be read in both ways.
fn host_has_bucket(url: &Url, endpoint: &Url, bucket: &str, style: Option<bool>) -> Result<bool> {
    let host = endpoint.domain().unwrap_or_default();
    match AmazonHost::parse(host).map(|amazon| amazon.bucket) {
        Some(Some(other)) if other != bucket => {
            let hint = "remove the bucket from the endpoint";
            Err(refusal(url, "its endpoint names another bucket", hint))
        }
        Some(named) => Ok(named.is_some()),
        None if !host.starts_with(&format!("{bucket}.")) => Ok(false),
        // `locks.example.com` may be the bucket `locks`, or a server that happens to have the same name.
        None => style.ok_or_else(|| {
            let fault = "the host of its endpoint begins with the bucket's name, and may or may not mean the bucket";
            let hint = "set aws_virtual_hosted_style_request to true if that host is the bucket, and to false if \
                        it is the server";
            refusal(url, fault, hint)
        }),
    }
}

/// The server behind an endpoint, whose host may begin with a `bucket`.
fn server(endpoint: &Url, bucket: Option<&String>) -> String {
    if endpoint.domain().and_then(AmazonHost::parse).is_some() {
        return AMAZON.to_owned();
    }
    let server = server_of(endpoint);
    let rest = bucket.and_then(|bucket| server.strip_prefix(&format!("{bucket}.")));
    rest.unwrap_or(&server).to_owned()
}

/// Whether a bucket's name can go into a host. Capitals would be lost there, and certificates do not cover dots.
fn is_host_label(bucket: &str) -> bool {
    bucket.chars().all(|it| it.is_ascii_lowercase() || it.is_ascii_digit() || it == '-')
}

/// Google's endpoint for S3 accepts `If-Match`, and ignores it.
fn reject_google(endpoint: &Url) -> Result<()> {
    if !endpoint.domain().is_some_and(|host| host.contains("storage.googleapis.com")) {
        return Ok(());
    }
    let message = "Google's S3 endpoint ignores conditions, so a lock could have two holders";
    Err(Error::new(ErrorKind::UnfitStore, message)
        .with_hint("use Google's own protocol: gs://BUCKET/PREFIX"))
}
