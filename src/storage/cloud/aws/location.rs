//! Locates a bucket of Amazon, of Cloudflare, or of another server with the protocol of S3.
//!
//! A request names its bucket in one of two styles: in the path (`https://server/bucket/key`), or
//! in the host (`https://bucket.server/key`), which is called *virtual-hosted*. Both reach the same
//! object, as long as the request names the bucket exactly once. If it does so twice, the second
//! becomes a part of the key, and if not at all, the first part of the key becomes the bucket.
//! Either way, this process would use other records than the rest, and hold the lock beside them.
//!
//! The *server* in a `StoreAddress` directs no request. It is compared and hashed into the store's
//! identity. If two spellings of a store had different servers, a quorum would not notice that the
//! store is listed twice, and would give it two votes.

use object_store::aws::{AmazonS3Builder, AmazonS3ConfigKey};
use proto::types::error::{Error, ErrorKind, Result};
use url::Url;

use crate::storage::cloud::aws::endpoints::{self, HostPreferences};
use crate::storage::cloud::location::{
    StoreAddress, bucket_twice, ends_with_bucket, parse_endpoint, redirected, refusal, server_of,
    split_path, without_last_slash,
};
use crate::storage::cloud::settings::Settings;
use crate::storage::config::redact::may_be_key;

const VIRTUAL_HOSTED: &str = "aws_virtual_hosted_style_request";

/// Where a request names its bucket.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Style {
    Path,
    VirtualHosted,
}

/// Gives the builder its bucket, its endpoint and the style of its requests. The builder already
/// has the settings.
///
/// # Errors
/// The URL and the endpoint could mean two places, or the server is known to ignore conditions.
pub(super) fn locate(
    url: &Url,
    mut builder: AmazonS3Builder,
    settings: &Settings<AmazonS3ConfigKey>,
    preferences: HostPreferences,
) -> Result<(AmazonS3Builder, StoreAddress)> {
    let named = S3Url::parse(url)?;
    // A region in the URL wins over the settings, because requests that are made for another region
    // than the bucket's are refused.
    let region = named.region.or(settings.get("aws_region")).or(settings.get("aws_default_region"));
    // The AWS tools use this region without any, and for their name of the global host.
    let region = match region {
        None | Some(endpoints::GLOBAL_REGION) => "us-east-1",
        Some(region) => region,
    };
    let usual_server = amazon_server(endpoints::domain_of(region));
    let mut address = StoreAddress::new(url, usual_server, named.bucket, named.path)?;
    let bucket = address.bucket.as_str();
    builder = builder.with_bucket_name(bucket).with_region(region);

    // Like the builder, we prefer the endpoint for S3 to the general one.
    let configured_endpoint = settings.get("aws_endpoint_url_s3").or(settings.get("aws_endpoint"));
    let configured_style = configured_style(settings);

    // The style of the URL only says something about the URL's own server: a configured endpoint
    // may have no host for each bucket. A name that cannot go into a host falls back to the path,
    // which reaches the same objects.
    let is_at_amazon = configured_endpoint.is_none() && named.endpoint.is_none();
    // The region would become a part of the host, which errors name.
    if is_at_amazon && may_be_key(region) {
        return Err(Error::new(ErrorKind::InvalidUrl, "the region looks like a secret key")
            .with_hint("set a region such as eu-west-1, in AWS_REGION or ~/.aws/config"));
    }
    let prefers_host = configured_style == Some(Style::VirtualHosted)
        || (configured_style.is_none() && preferences.virtual_hosted)
        || (named.is_virtual_hosted && configured_endpoint.is_none())
        || (is_at_amazon && preferences.need_bucket_in_host());
    let mut style =
        if prefers_host && is_host_label(bucket) { Style::VirtualHosted } else { Style::Path };

    if let Some(endpoint) = configured_endpoint.or(named.endpoint.as_deref()) {
        let mut endpoint = parse_endpoint(url, endpoint)?;
        reject_google(&endpoint)?;
        // The request would name the bucket once in the endpoint's path, and once more by its
        // style.
        if ends_with_bucket(&endpoint, bucket) {
            return Err(bucket_twice(url));
        }

        // An endpoint that we have derived from the URL never has the bucket in it. We do not ask
        // about it, because a host that happens to begin with the bucket's name would be refused as
        // ambiguous.
        let has_bucket = configured_endpoint.is_some()
            && host_has_bucket(url, &endpoint, bucket, configured_style)?;
        address.server = server(&endpoint, has_bucket.then_some(bucket));

        // A variable or a profile must not lead away from the server that the URL names, because
        // processes with the same URL but without that setting would use other records. An option
        // may, because it was written together with the URL. And s3://BUCKET names no server from
        // which to lead away.
        let endpoint_is_option =
            settings.is_option("aws_endpoint") || settings.is_option("aws_endpoint_url_s3");
        if !endpoint_is_option && named.server.is_some_and(|server| server != address.server) {
            return Err(redirected(url));
        }

        // With an endpoint, the builder adds the bucket to the path or else nowhere. So the style
        // must be virtual-hosted exactly if the endpoint's host has the bucket. A host that has it
        // overrides a wish for the path style, which would name it twice. A host that lacks it has
        // to get it for the virtual-hosted style, or no request would name it.
        if has_bucket {
            style = Style::VirtualHosted;
        } else if style == Style::VirtualHosted {
            style = move_bucket_into_host(&mut endpoint, bucket);
        }
        // This key wins over the general endpoint. A last slash would be doubled in the
        // virtual-hosted style, and the second would become a part of each key.
        builder = builder.with_config(AmazonS3ConfigKey::S3Endpoint, without_last_slash(&endpoint));
    } else if named.server.is_some_and(|server| server != address.server) {
        let fault = "its host belongs to a different AWS partition than the region in the settings";
        return Err(refusal(
            url,
            fault,
            "name the region in the host, or write s3://BUCKET/PREFIX",
        ));
    } else if is_express(bucket, settings) {
        // The builder derives the host of the bucket's zone, and gets a session from it.
        preferences.check_for_directory_bucket(region)?;
        builder = builder.with_s3_express(true);
    } else {
        let host = preferences.host(region)?;
        let endpoint = match style {
            Style::Path => format!("https://{host}"),
            Style::VirtualHosted => format!("https://{bucket}.{host}"),
        };
        builder = builder.with_config(AmazonS3ConfigKey::S3Endpoint, endpoint);
    }

    // We only override the setting where we differ from it. Otherwise it stays as the user wrote
    // it, so that the builder refuses a value that is neither on nor off.
    if style != configured_style.unwrap_or(Style::Path) {
        builder = builder.with_virtual_hosted_style_request(style == Style::VirtualHosted);
    }
    Ok((builder, address))
}

/// Whether the bucket is in S3 Express One Zone. Its name tells, unless the user does.
pub(super) fn is_express(bucket: &str, settings: &Settings<AmazonS3ConfigKey>) -> bool {
    if settings.contains("aws_s3_express") {
        settings.is_on("aws_s3_express")
    } else {
        endpoints::is_directory_bucket(bucket)
    }
}

/// The server of all of Amazon's hosts in a domain. A bucket's name is unique across its regions.
fn amazon_server(domain: &str) -> String {
    format!("s3.{domain}")
}

/// The style that the user has asked for, if any.
///
/// "Off" differs from "unset", because it settles that an endpoint's host is not the bucket, where
/// `host_has_bucket` would otherwise refuse to guess.
fn configured_style(settings: &Settings<AmazonS3ConfigKey>) -> Option<Style> {
    if settings.is_on(VIRTUAL_HOSTED) {
        Some(Style::VirtualHosted)
    } else if settings.contains(VIRTUAL_HOSTED) {
        Some(Style::Path)
    } else {
        None
    }
}

/// Puts the bucket in front of the endpoint's host if that is possible, and returns the style that
/// the endpoint then needs.
fn move_bucket_into_host(endpoint: &mut Url, bucket: &str) -> Style {
    // An IP address has no subdomains.
    let Some(domain) = endpoint.domain() else { return Style::Path };

    let host = format!("{bucket}.{domain}");
    match endpoint.set_host(Some(&host)) {
        Ok(()) => Style::VirtualHosted,
        // The endpoint is unchanged, so the bucket has to go into the path, or it would be missing.
        Err(_) => Style::Path,
    }
}

/// What a URL says by itself. Only those with `https` say more than the bucket and the prefix.
#[derive(Default)]
struct S3Url<'a> {
    bucket: &'a str,
    /// The part of the URL's path that is the prefix.
    path: &'a str,
    region: Option<&'a str>,
    server: Option<String>,
    /// The endpoint without the bucket, unless it is the usual one of the region.
    endpoint: Option<String>,
    is_virtual_hosted: bool,
}

impl<'a> S3Url<'a> {
    /// Splits the URL into the bucket, the prefix, and what its host says about the server.
    ///
    /// # Errors
    /// It is an `https` URL in none of the forms of Amazon and Cloudflare that we know. We could
    /// only guess whether its host or its path has the bucket.
    fn parse(url: &'a Url) -> Result<Self> {
        let host = url.host_str().unwrap_or_default();
        // s3://BUCKET/PREFIX
        if url.scheme() != "https" {
            return Ok(Self { bucket: host, path: url.path(), ..Self::default() });
        }

        if let Some(amazon) = AmazonHost::parse(host) {
            // If the host has the bucket, the whole path is the prefix. Otherwise the path's first
            // segment is the bucket.
            let (bucket, path) = match amazon.bucket {
                Some(bucket) => (bucket, url.path()),
                None => split_path(url),
            };
            // We derive the usual host from the region. The others are chosen for a reason: a
            // computer that has only IPv6, for example, needs the dual-stack one.
            let is_special = amazon.service.starts_with("s3.dualstack.")
                || amazon.service.starts_with("s3-fips.");
            return Ok(Self {
                bucket,
                path,
                region: amazon.region,
                server: Some(amazon_server(amazon.domain)),
                endpoint: is_special.then(|| format!("https://{}", amazon.service)),
                is_virtual_hosted: amazon.bucket.is_some(),
            });
        }

        if !is_cloudflare_account(host) {
            let hint = "write s3://BUCKET/PREFIX, with the server in the option aws_endpoint";
            return Err(refusal(url, "its host does not show where the bucket's name is", hint));
        }

        // Cloudflare has no regions, and expects requests to be signed for the region `auto`.
        let (bucket, path) = split_path(url);
        Ok(Self {
            bucket,
            path,
            region: Some("auto"),
            server: Some(host.to_owned()),
            endpoint: Some(format!("https://{host}")),
            is_virtual_hosted: false,
        })
    }
}

/// Whether the host is `ACCOUNT[.JURISDICTION].r2.cloudflarestorage.com`, so that the bucket is in
/// the path. A URL with any other host of Cloudflare's is refused. If we took such a host for an
/// account, the first segment of the prefix would be taken for the bucket.
fn is_cloudflare_account(host: &str) -> bool {
    let Some(labels) = host.strip_suffix(".r2.cloudflarestorage.com") else { return false };
    match labels.split_once('.') {
        // One label can only be the account.
        None => true,
        // `BUCKET.ACCOUNT` has two labels as well, and its path has no bucket. We tell them apart
        // by the second: a jurisdiction is a word such as `eu`, and an account has 32 hex digits.
        Some((_account, rest)) => rest.chars().all(|letter| letter.is_ascii_lowercase()),
    }
}

/// A host of the form `[BUCKET.]s3[-fips][.dualstack][.REGION].DOMAIN`.
struct AmazonHost<'a> {
    bucket: Option<&'a str>,
    /// The host without the bucket.
    service: &'a str,
    region: Option<&'a str>,
    /// Such as `amazonaws.com`.
    domain: &'static str,
}

impl<'a> AmazonHost<'a> {
    /// Reads the host from its end, because a bucket's name may contain dots, and even `s3`.
    /// Returns `None` for a host that is not Amazon's, or has another form.
    fn parse(host: &'a str) -> Option<Self> {
        let domain = endpoints::domains().find(|domain| host.ends_with(domain))?;
        let labels: Vec<_> = host.strip_suffix(domain)?.strip_suffix('.')?.split('.').collect();
        let (bucket_labels, region) = match &labels[..] {
            // The global host, which has no region.
            [bucket @ .., "s3"] => (bucket, None),
            // No region begins with `s3`. Such a label is another service, such as `s3-accelerate`,
            // and the `s3` before it belongs to the name of a bucket.
            [bucket @ .., "s3" | "s3-fips", "dualstack", region]
            | [bucket @ .., "s3" | "s3-fips", region]
                if !region.starts_with("s3") =>
            {
                (bucket, Some(*region))
            }
            // Any other form, such as `s3-accelerate` or an access point. Like the host of an
            // unknown provider, it is refused in a store's URL, but may be an endpoint.
            _ => return None,
        };

        // Each label is followed by a dot. Without a bucket, there is no dot to strip below.
        let bucket_length = bucket_labels.iter().map(|label| label.len() + 1).sum();
        let (bucket, service) = host.split_at(bucket_length);
        Some(Self { bucket: bucket.strip_suffix('.'), service, region, domain })
    }
}

/// Whether the endpoint's host names the bucket already.
///
/// # Errors
/// The host names another bucket, or it could be read in both ways and the user has not said which.
fn host_has_bucket(
    url: &Url,
    endpoint: &Url,
    bucket: &str,
    configured_style: Option<Style>,
) -> Result<bool> {
    let host = endpoint.domain().unwrap_or_default();

    // We know the form of Amazon's hosts, so there is nothing to guess. If the host names another
    // bucket, the requests would go to that one, and not to the one in the URL.
    if let Some(amazon) = AmazonHost::parse(host) {
        if amazon.bucket.is_some_and(|named| named != bucket) {
            let hint = "remove the bucket from the endpoint";
            return Err(refusal(url, "its endpoint names another bucket", hint));
        }
        return Ok(amazon.bucket.is_some());
    }

    // Such a host is the server alone, as is an IP address, for which `host` is empty. That holds
    // even if the user asks for the virtual-hosted style: `locate` then adds the bucket.
    if !host.starts_with(&format!("{bucket}.")) {
        return Ok(false);
    }
    // `locks.example.com` may be the bucket `locks`, or a server that happens to have that name. A
    // wrong guess would name the bucket twice or not at all, so the user has to say which.
    let Some(style) = configured_style else {
        let fault = "the host of its endpoint begins with the bucket's name, and may or may not \
                     mean the bucket";
        let hint = "set aws_virtual_hosted_style_request to true if that host is the bucket, and \
                    to false if it is the server";
        return Err(refusal(url, fault, hint));
    };
    Ok(style == Style::VirtualHosted)
}

/// The server behind an endpoint. It leaves out `bucket_in_host`, which is the bucket if the
/// endpoint's host begins with it. Otherwise the two styles of one store would count as two stores,
/// each with a vote in a quorum.
fn server(endpoint: &Url, bucket_in_host: Option<&str>) -> String {
    // A bucket at Amazon is the same through every host, and also without an endpoint.
    if let Some(amazon) = endpoint.domain().and_then(AmazonHost::parse) {
        return amazon_server(amazon.domain);
    }
    let server = server_of(endpoint);
    let rest = bucket_in_host.and_then(|bucket| server.strip_prefix(&format!("{bucket}.")));
    rest.unwrap_or(&server).to_owned()
}

/// Whether a bucket's name can go into a host. Capitals would be lost there, and a wildcard
/// certificate does not cover a name with dots. Requests would go to another bucket, or fail in
/// their handshake. For such a name, `locate` puts the bucket into the path instead.
fn is_host_label(bucket: &str) -> bool {
    bucket
        .chars()
        .all(|letter| letter.is_ascii_lowercase() || letter.is_ascii_digit() || letter == '-')
}

/// Refuses Google's endpoint for S3, which accepts `If-Match` and ignores it, so that two
/// contenders could both win a lock. We search the whole host, because it may have a bucket in
/// front. Any other server passes here, and is left to the check of its conditional writes.
fn reject_google(endpoint: &Url) -> Result<()> {
    if !endpoint.domain().is_some_and(|host| host.contains("storage.googleapis.com")) {
        return Ok(());
    }
    let message = "Google's S3 endpoint ignores preconditions, so a lock could have two holders";
    Err(Error::new(ErrorKind::UnfitStore, message)
        .with_hint("use Google's own protocol: gs://BUCKET/PREFIX"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bucket_in_an_amazon_host_may_contain_dots_and_s3() {
        let host = AmazonHost::parse("my.s3.lake.s3.eu-west-1.amazonaws.com").unwrap();
        assert_eq!(host.bucket, Some("my.s3.lake"));
        assert_eq!(host.region, Some("eu-west-1"));

        assert_eq!(AmazonHost::parse("s3.amazonaws.com").unwrap().bucket, None);
    }

    #[test]
    fn cloudflare_host_with_a_bucket_is_not_taken_for_an_account() {
        assert!(is_cloudflare_account("0a1b.r2.cloudflarestorage.com"));
        assert!(is_cloudflare_account("0a1b.eu.r2.cloudflarestorage.com"));
        assert!(!is_cloudflare_account("lake.0a1b.r2.cloudflarestorage.com"));
    }

    #[test]
    fn bucket_stays_in_the_path_of_an_ip_address() {
        let mut endpoint = Url::parse("http://127.0.0.1:9000").unwrap();
        assert_eq!(move_bucket_into_host(&mut endpoint, "lake"), Style::Path);

        let mut endpoint = Url::parse("https://store.example").unwrap();
        assert_eq!(move_bucket_into_host(&mut endpoint, "lake"), Style::VirtualHosted);
        assert_eq!(endpoint.as_str(), "https://lake.store.example/");
    }
}
