//! Selects the AWS host for a store that has no configured endpoint.
//!
//! `object_store` derives a single host from the region, which isn't always the right one. AWS has
//! several *partitions* (separate clouds with their own domains and buckets, such as AWS China),
//! and a region also has special-purpose hosts, such as FIPS and dual-stack ones. We use the same
//! host names as boto3.

use object_store::aws::AmazonS3ConfigKey;
use proto::types::error::{Error, ErrorKind, Result};

use crate::cloud::aws::profile::Profile;
use crate::cloud::settings::Settings;

/// The domain of the standard regions.
pub(super) const USUAL_DOMAIN: &str = "amazonaws.com";

/// The pseudo-region that the AWS tools use for global endpoints.
pub(super) const GLOBAL_REGION: &str = "aws-global";

/// The partitions with their own domain, as `(region prefix, domain, dual-stack domain)`. The
/// dual-stack domain is for services other than S3.
const PARTITIONS: [(&str, &str, &str); 6] = [
    ("cn-", "amazonaws.com.cn", "api.amazonwebservices.com.cn"),
    ("eu-isoe-", "cloud.adc-e.uk", "api.cloud-aws.adc-e.uk"),
    ("eusc-", "amazonaws.eu", "api.amazonwebservices.eu"),
    ("us-iso-", "c2s.ic.gov", "api.aws.ic.gov"),
    ("us-isob-", "sc2s.sgov.gov", "api.aws.scloud"),
    ("us-isof-", "csp.hci.ic.gov", "api.aws.hci.ic.gov"),
];

/// The AWS settings that select between different hosts for the same bucket.
#[derive(Clone, Copy, Debug)]
pub(super) struct HostPreferences {
    /// Use a host with FIPS 140 validated cryptography.
    pub(super) fips: bool,
    /// Use a host that supports IPv6 as well as IPv4.
    pub(super) dual_stack: bool,
    /// Use S3 Transfer Acceleration, which enters the AWS network at a host near the client.
    pub(super) accelerate: bool,
    /// Put the bucket name in the host instead of the path.
    pub(super) virtual_hosted: bool,
}

impl HostPreferences {
    /// Whether the selected AWS host only accepts virtual-hosted requests.
    pub(super) fn need_bucket_in_host(self) -> bool {
        self.fips || self.accelerate
    }

    /// Returns the S3 host for `region`, without a bucket name.
    ///
    /// # Errors
    /// Fails if AWS has no host for this combination of preferences and region.
    pub(super) fn host(self, region: &str) -> Result<String> {
        let domain = domain_of(region);
        let dual_stack = if self.dual_stack { ".dualstack" } else { "" };
        if self.fips && region.starts_with("cn-") {
            return Err(no_such_host("use_fips_endpoint (AWS_USE_FIPS_ENDPOINT)", "in China"));
        }
        if self.accelerate && (self.fips || domain != USUAL_DOMAIN) {
            return Err(no_such_host("use_accelerate_endpoint", "with FIPS, or in this region"));
        }

        if self.accelerate {
            return Ok(format!("s3-accelerate{dual_stack}.{domain}"));
        }
        let service = if self.fips { "s3-fips" } else { "s3" };
        Ok(format!("{service}{dual_stack}.{region}.{domain}"))
    }

    /// Checks that the host `object_store` derives for a directory bucket matches these
    /// preferences. We can't substitute another host, because `object_store` requests its session
    /// from that one regardless of the endpoint.
    pub(super) fn check_for_directory_bucket(self, region: &str) -> Result<()> {
        let setting = if self.fips {
            "use_fips_endpoint (AWS_USE_FIPS_ENDPOINT)"
        } else if self.dual_stack {
            "use_dualstack_endpoint (AWS_USE_DUALSTACK_ENDPOINT)"
        } else if domain_of(region) != USUAL_DOMAIN {
            "this region"
        } else {
            return Ok(());
        };
        Err(no_such_host(setting, "for a directory bucket (S3 Express One Zone)"))
    }
}

/// Returns the region in the settings. For a pseudo-region such as `fips-us-east-1`, that's the real
/// one.
pub(super) fn region_in(settings: &Settings<AmazonS3ConfigKey>) -> Option<&str> {
    let region = region_as_written(settings)?;
    Some(region.trim_start_matches("fips-").trim_end_matches("-fips"))
}

/// Whether to use FIPS hosts. As in boto3, a pseudo-region such as `fips-us-east-1` enables them.
pub(super) fn uses_fips(settings: &Settings<AmazonS3ConfigKey>, profile: &Profile) -> bool {
    profile.is_on("use_fips_endpoint") || region_in(settings) != region_as_written(settings)
}

fn region_as_written(settings: &Settings<AmazonS3ConfigKey>) -> Option<&str> {
    settings.get("aws_region").or(settings.get("aws_default_region"))
}

pub(super) fn domain_of(region: &str) -> &'static str {
    let partition = PARTITIONS.iter().find(|(beginning, ..)| region.starts_with(beginning));
    partition.map_or(USUAL_DOMAIN, |(_, domain, _)| domain)
}

pub(super) fn dual_stack_domain_of(region: &str) -> &'static str {
    let partition = PARTITIONS.iter().find(|(beginning, ..)| region.starts_with(beginning));
    partition.map_or("api.aws", |(.., domain)| domain)
}

/// Returns the domains of all partitions.
pub(super) fn domains() -> impl Iterator<Item = &'static str> {
    PARTITIONS.iter().map(|(_, domain, _)| *domain).chain([USUAL_DOMAIN])
}

/// Whether `bucket` names a *directory bucket* (S3 Express One Zone), such as
/// `locks--use1-az4--x-s3`, or an access point for one. AWS reserves these suffixes.
pub(super) fn is_directory_bucket(bucket: &str) -> bool {
    bucket.ends_with("--x-s3") || bucket.ends_with("--xa-s3")
}

fn no_such_host(setting: &str, circumstance: &str) -> Error {
    Error::new(ErrorKind::InvalidUrl, format!("{setting} cannot be used {circumstance}"))
        .with_hint("change that setting in the environment or in ~/.aws/config")
}
