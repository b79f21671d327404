//! Resolves the location of a bucket on Amazon S3, Cloudflare R2 or another S3-compatible server.
//!
//! A request names its bucket either in the path (`https://server/bucket/key`) or, in the
//! *virtual-hosted* style, in the host (`https://bucket.server/key`). Both styles reach the same
//! object, provided that the bucket appears exactly once. If it appears twice, the second
//! occurrence becomes part of the key. If it's missing, the first segment of the key is taken as
//! the bucket. Either way, this process would use different records from all other processes, and
//! could hold the lock at the same time as one of them.
//!
//! The *server* in a `StoreAddress` isn't used to route requests. It's only compared, and hashed
//! into the store's identity. All spellings of a store must produce the same server. Otherwise a
//! quorum wouldn't notice that the store is listed twice, and would give it two votes.

use object_store::aws::{AmazonS3Builder, AmazonS3ConfigKey};
use proto::types::error::{Error, ErrorKind, Result};
use url::Url;

use crate::cloud::aws::endpoints::{self, HostPreferences};
use crate::cloud::aws::profile::Profile;
use crate::cloud::location::{
    StoreAddress, bucket_twice, parse_endpoint, redirected, refusal, remove_bucket, shown_endpoint,
    split_path, without_last_slash,
};
use crate::cloud::settings::{Settings, server_of, without_quotes};
use crate::secrets::may_be_key;

/// The settings that name the server. Like the builder, we prefer the S3-specific one.
pub(super) const ENDPOINTS: &[&str] = &["aws_endpoint_url_s3", "aws_endpoint"];

const VIRTUAL_HOSTED: &str = "aws_virtual_hosted_style_request";

/// Where the bucket name goes in a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Style {
    Path,
    VirtualHosted,
}

/// Sets the bucket, endpoint and addressing style on `builder`, which must already have `settings`
/// applied.
///
/// # Errors
/// Fails if the URL and the endpoint are ambiguous about the location, or if the server is known to
/// ignore preconditions.
pub(super) fn locate(
    url: &Url,
    mut builder: AmazonS3Builder,
    settings: &Settings<AmazonS3ConfigKey>,
    preferences: HostPreferences,
) -> Result<(AmazonS3Builder, StoreAddress)> {
    let named = S3Url::parse(url)?;
    // A region in the URL overrides the settings, because requests signed for a region other than
    // the bucket's are rejected.
    let region = named.region.or(endpoints::region_in(settings));
    // The AWS tools use us-east-1 if no region is set, and for `aws-global`.
    let region = match region {
        None | Some(endpoints::GLOBAL_REGION) => "us-east-1",
        Some(region) => region,
    };
    let usual_server = amazon_server(endpoints::domain_of(region));
    let mut address = StoreAddress::new(url, usual_server, named.bucket, named.path)?;
    let bucket = address.bucket.as_str();
    builder = builder.with_bucket_name(bucket).with_region(region);

    let endpoint_setting = settings.first(ENDPOINTS);
    let configured_endpoint = endpoint_setting.map(|setting| setting.value.as_str());
    let configured_style = configured_style(settings);

    // The URL's style applies only to the URL's own server, since a configured endpoint may not
    // have a host per bucket. If the bucket name can't go in a host, we fall back to the path
    // style, which reaches the same objects.
    let is_at_amazon = configured_endpoint.is_none() && named.endpoint.is_none();
    // The region would become part of the host name, which appears in error messages.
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
        let had_bucket_in_path = remove_bucket(&mut endpoint, bucket);

        // Only check a configured endpoint. One derived from the URL never contains the bucket, but
        // would be rejected as ambiguous if its host happened to start with the bucket name.
        let has_bucket = configured_endpoint.is_some()
            && host_has_bucket(url, &endpoint, bucket, configured_style)?;
        if has_bucket && had_bucket_in_path {
            return Err(bucket_twice(url));
        }
        address.server = server(&endpoint, has_bucket.then_some(bucket));

        // An environment variable or a profile must not override the server in the URL, because
        // processes with the same URL but without that setting would use different records. An
        // option may override it, since options are written together with the URL. A URL like
        // s3://BUCKET names no server, so there's nothing to override.
        if let Some(setting) = endpoint_setting
            && !endpoint_is_option(settings)
            && named.server.is_some_and(|server| server != address.server)
        {
            return Err(redirected(url, &setting.origin));
        }

        // Given an endpoint, the builder appends the bucket to the path in the path style, and
        // doesn't add it at all in the virtual-hosted style. So the style must be virtual-hosted if
        // and only if the endpoint's host contains the bucket:
        //
        // - If the host contains it, override the path style, which would name the bucket twice.
        // - If it doesn't and the style is virtual-hosted, add the bucket to the host. Otherwise
        //   requests wouldn't name the bucket at all.
        if has_bucket {
            style = Style::VirtualHosted;
        } else if style == Style::VirtualHosted {
            style = move_bucket_into_host(&mut endpoint, bucket);
        }
        // `S3Endpoint` takes precedence over the general endpoint. In the virtual-hosted style, a
        // trailing slash would be doubled, and the extra slash would become part of every key.
        builder = builder.with_config(AmazonS3ConfigKey::S3Endpoint, without_last_slash(&endpoint));
    } else if named.server.is_some_and(|server| server != address.server) {
        let fault = "its host belongs to a different AWS partition than the region in the settings";
        return Err(refusal(
            url,
            fault,
            "name the region in the host, or write s3://BUCKET/PREFIX",
        ));
    } else if is_express(bucket, settings) {
        // The builder derives the host for the bucket's zone, and requests a session from it.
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

    // Only override the setting if we chose a different style. Otherwise keep the user's value, so
    // that the builder can reject it if it isn't a valid boolean.
    if style != configured_style.unwrap_or(Style::Path) {
        builder = builder.with_virtual_hosted_style_request(style == Style::VirtualHosted);
    }
    Ok((builder, address))
}

/// Checks that the profile's [plugin endpoints](Profile::plugin_endpoints) are the server at
/// `address`, unless the user has chosen between them.
///
/// We can neither follow that endpoint nor ignore it. Either would put the locks on another server
/// than some of the user's programs use, so a lock could have a holder on each.
///
/// # Errors
/// Fails if the two are different servers.
pub(super) fn check_plugin_endpoint(
    url: &Url,
    address: &StoreAddress,
    settings: &Settings<AmazonS3ConfigKey>,
    profile: &Profile,
) -> Result<()> {
    let mut endpoints = profile.plugin_endpoints().map(|(block, theirs)| {
        let theirs = without_quotes(theirs);
        (block, if theirs.contains("://") { theirs.into() } else { format!("https://{theirs}") })
    });
    let agrees = |theirs: &str| {
        let Ok(mut theirs) = Url::parse(theirs) else { return false };
        remove_bucket(&mut theirs, &address.bucket);
        server(&theirs, None) == address.server
    };
    let Some((block, theirs)) = endpoints.find(|(_, theirs)| !agrees(theirs)) else {
        return Ok(());
    };

    let is_chosen = S3Url::parse(url)?.server.is_some()
        || endpoint_is_option(settings)
        || profile.is_on("ignore_configured_endpoint_urls");
    if is_chosen {
        return Ok(());
    }

    let ours = match settings.first(ENDPOINTS) {
        Some(endpoint) => shown_endpoint(&endpoint.value),
        None => format!("https://{}", address.server),
    };
    let theirs = shown_endpoint(&theirs);
    let message = format!(
        "two endpoints are configured: {theirs} under `{block} =` in the profile {:?} in ~/.aws, \
         which only a plugin of the AWS CLI reads, and {ours}, which the AWS SDKs use",
        profile.name()
    );
    let hint = format!(
        "choose one with the store option aws_endpoint, or make the two agree. Any locks that \
         were taken with these settings are at {ours}"
    );
    Err(Error::new(ErrorKind::UnfitStore, message).with_hint(hint))
}

fn endpoint_is_option(settings: &Settings<AmazonS3ConfigKey>) -> bool {
    settings.is_option("aws_endpoint") || settings.is_option("aws_endpoint_url_s3")
}

/// Whether the bucket is in S3 Express One Zone. Uses the `aws_s3_express` setting if it's present,
/// and the bucket name otherwise.
pub(super) fn is_express(bucket: &str, settings: &Settings<AmazonS3ConfigKey>) -> bool {
    if settings.contains("aws_s3_express") {
        settings.is_on("aws_s3_express")
    } else {
        endpoints::is_directory_bucket(bucket)
    }
}

/// Returns the single server that stands for all S3 hosts in an AWS domain. The region is left out,
/// because bucket names are unique across the domain's regions.
fn amazon_server(domain: &str) -> String {
    format!("s3.{domain}")
}

/// Returns the style that the user explicitly configured, if any.
///
/// "Off" isn't the same as "unset": it declares that the endpoint's host doesn't contain the
/// bucket, in a case where `host_has_bucket` would otherwise refuse to guess.
fn configured_style(settings: &Settings<AmazonS3ConfigKey>) -> Option<Style> {
    if settings.is_on(VIRTUAL_HOSTED) {
        Some(Style::VirtualHosted)
    } else if settings.contains(VIRTUAL_HOSTED) {
        Some(Style::Path)
    } else {
        None
    }
}

/// Prepends the bucket to the endpoint's host if possible. Returns the style to use with the
/// resulting endpoint.
fn move_bucket_into_host(endpoint: &mut Url, bucket: &str) -> Style {
    // An IP address has no subdomains.
    let Some(domain) = endpoint.domain() else { return Style::Path };

    let host = format!("{bucket}.{domain}");
    match endpoint.set_host(Some(&host)) {
        Ok(()) => Style::VirtualHosted,
        // The endpoint is unchanged, so the bucket has to go in the path.
        Err(_) => Style::Path,
    }
}

/// The parts of a store URL. Only `https` URLs specify more than the bucket and the prefix.
#[derive(Default)]
struct S3Url<'a> {
    bucket: &'a str,
    /// The part of the URL's path that is the prefix.
    path: &'a str,
    region: Option<&'a str>,
    server: Option<String>,
    /// The endpoint, without the bucket. `None` if it's the region's default endpoint.
    endpoint: Option<String>,
    is_virtual_hosted: bool,
}

impl<'a> S3Url<'a> {
    /// Splits the URL into the bucket, the prefix and any server details implied by the host.
    ///
    /// # Errors
    /// Fails for an `https` URL that isn't in a known AWS or Cloudflare format, because we'd have
    /// to guess whether the bucket is in the host or the path.
    fn parse(url: &'a Url) -> Result<Self> {
        let host = url.host_str().unwrap_or_default();
        // s3://BUCKET/PREFIX
        if url.scheme() != "https" {
            return Ok(Self { bucket: host, path: url.path(), ..Self::default() });
        }

        if let Some(amazon) = AmazonHost::parse(host).or(AmazonHost::parse_legacy(host)) {
            // If the host has the bucket, the whole path is the prefix. Otherwise the path's first
            // segment is the bucket.
            let (bucket, path) = match amazon.bucket {
                Some(bucket) => (bucket, url.path()),
                None => split_path(url),
            };
            // The default host can be derived from the region, but other hosts were chosen for a
            // reason and have to be kept. An IPv6-only machine needs the dual-stack host, for
            // example.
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
            return Err(refusal(url, "the bucket name cannot be determined from its host", hint));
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

/// Whether the host is `ACCOUNT[.JURISDICTION].r2.cloudflarestorage.com`, in which case the bucket
/// is in the path.
///
/// URLs with any other Cloudflare host are rejected. If we mistook one for an account host, we'd
/// use the first segment of the prefix as the bucket.
fn is_cloudflare_account(host: &str) -> bool {
    let Some(labels) = host.strip_suffix(".r2.cloudflarestorage.com") else { return false };
    match labels.split_once('.') {
        // A single label must be the account.
        None => true,
        // `BUCKET.ACCOUNT` also has two labels, but no bucket in its path. The second label tells
        // them apart: a jurisdiction is a word such as `eu`, and an account is 32 hex digits.
        Some((_account, rest)) => rest.chars().all(|letter| letter.is_ascii_lowercase()),
    }
}

/// A host of the form `[BUCKET.]s3[-fips][.dualstack][.REGION].DOMAIN`.
struct AmazonHost<'a> {
    bucket: Option<&'a str>,
    /// The host without the bucket.
    service: &'a str,
    region: Option<&'a str>,
    /// For example, `amazonaws.com`.
    domain: &'static str,
}

impl<'a> AmazonHost<'a> {
    /// Parses `host`, or returns `None` if it isn't an AWS host of this form. Works from right to
    /// left, because a bucket name may contain dots, and even the label `s3`.
    fn parse(host: &'a str) -> Option<Self> {
        let domain = endpoints::domains().find(|domain| host.ends_with(domain))?;
        let labels: Vec<_> = host.strip_suffix(domain)?.strip_suffix('.')?.split('.').collect();
        let (bucket_labels, region) = match &labels[..] {
            // The global host, which has no region.
            [bucket @ .., "s3"] => (bucket, None),
            // No region starts with `s3`. A label that does is another service, such as
            // `s3-accelerate`, and the `s3` before it is part of the bucket name.
            [bucket @ .., "s3" | "s3-fips", "dualstack", region]
            | [bucket @ .., "s3" | "s3-fips", region]
                if !region.starts_with("s3") =>
            {
                (bucket, Some(*region))
            }
            // Any other form, such as `s3-accelerate` or an access point. Like an unknown
            // provider's host, it's rejected in a store URL but allowed as an endpoint.
            _ => return None,
        };

        // Each bucket label is followed by a dot. If there's no bucket, `strip_suffix` below finds
        // no dot and returns `None`.
        let bucket_length = bucket_labels.iter().map(|label| label.len() + 1).sum();
        let (bucket, service) = host.split_at(bucket_length);
        Some(Self { bucket: bucket.strip_suffix('.'), service, region, domain })
    }

    /// Parses the older form `[BUCKET.]s3-REGION.amazonaws.com`.
    fn parse_legacy(host: &'a str) -> Option<Self> {
        let domain = endpoints::USUAL_DOMAIN;
        let labels = host.strip_suffix(domain)?.strip_suffix('.')?;
        let (bucket, service) = host.split_at(labels.rfind('.').map_or(0, |dot| dot + 1));
        let region = service.split('.').next()?.strip_prefix("s3-")?;
        // A region begins like `eu-`, unlike services such as `s3-website-eu-west-1`.
        if region.find('-') != Some(2) {
            return None;
        }
        Some(Self { bucket: bucket.strip_suffix('.'), service, region: Some(region), domain })
    }
}

/// Whether the endpoint's host already contains the bucket.
///
/// # Errors
/// Fails if the host names a different bucket, or if it's ambiguous and no style is configured.
fn host_has_bucket(
    url: &Url,
    endpoint: &Url,
    bucket: &str,
    configured_style: Option<Style>,
) -> Result<bool> {
    let host = endpoint.domain().unwrap_or_default();

    // AWS hosts have a known format, so they're never ambiguous. If the host names a different
    // bucket, requests would go to that bucket instead of the one in the URL.
    if let Some(amazon) = AmazonHost::parse(host) {
        if amazon.bucket.is_some_and(|named| named != bucket) {
            let hint = "remove the bucket from the endpoint";
            return Err(refusal(url, "its endpoint names another bucket", hint));
        }
        return Ok(amazon.bucket.is_some());
    }

    // A host that doesn't start with the bucket name is just the server. So is an IP address, for
    // which `host` is empty. This holds even if the user asked for the virtual-hosted style, in
    // which case `locate` adds the bucket.
    if !host.starts_with(&format!("{bucket}.")) {
        return Ok(false);
    }
    // `locks.example.com` could be the bucket `locks`, or a server that happens to have that name.
    // A wrong guess would name the bucket twice or not at all, so the user has to tell us.
    let Some(style) = configured_style else {
        let fault = "the host of its endpoint begins with the bucket's name, so the addressing \
                     style is ambiguous";
        let hint = "set aws_virtual_hosted_style_request to true if that host is the bucket, and \
                    to false if it is the server";
        return Err(refusal(url, fault, hint));
    };
    Ok(style == Style::VirtualHosted)
}

/// Returns the normalised server for an endpoint.
///
/// If the endpoint's host starts with the bucket, pass that as `bucket_in_host` to have it
/// stripped. Otherwise the two addressing styles of one store would count as two stores, each with
/// its own vote in a quorum.
fn server(endpoint: &Url, bucket_in_host: Option<&str>) -> String {
    // An AWS bucket is the same bucket whichever host is used, including the default one.
    if let Some(amazon) = endpoint.domain().and_then(AmazonHost::parse) {
        return amazon_server(amazon.domain);
    }
    let server = server_of(endpoint);
    let rest = bucket_in_host.and_then(|bucket| server.strip_prefix(&format!("{bucket}.")));
    rest.unwrap_or(&server).to_owned()
}

/// Whether the bucket name can be used in a host name. If not, `locate` uses the path style.
///
/// Uppercase letters would be lowercased, sending requests to a different bucket. Dots would break
/// the TLS handshake, because a wildcard certificate only covers one label.
fn is_host_label(bucket: &str) -> bool {
    bucket
        .chars()
        .all(|letter| letter.is_ascii_lowercase() || letter.is_ascii_digit() || letter == '-')
}

/// Rejects Google's S3-compatible endpoint. It accepts `If-Match` but ignores it, so two contenders
/// could both acquire a lock.
///
/// We match anywhere in the host, because it may start with a bucket name. All other servers are
/// accepted here, and the store check tests their conditional writes.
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
