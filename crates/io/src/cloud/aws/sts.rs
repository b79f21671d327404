//! Assumes a role through the AWS Security Token Service (STS), or another server's equivalent.
//!
//! We send the same request as boto3, to the same host. The `reqsign` providers don't: they send
//! `AssumeRole` as a GET (which MinIO doesn't understand), reject the role names of other servers,
//! and don't support FIPS or dual-stack hosts.

use bytes::Bytes;
use object_store::aws::AmazonS3ConfigKey;
use reqsign_aws_v4 as aws;
use reqsign_core::hash::hex_sha256;
use reqsign_core::{Context, Error, Result, Signer};
use serde::Deserialize;
use url::{Url, form_urlencoded};

use crate::cloud::aws::endpoints::{self, GLOBAL_REGION};
use crate::cloud::aws::profile::Profile;
use crate::cloud::aws::profile_syntax::without_comment;
use crate::cloud::settings::{Settings, without_quotes};

/// The default role session name, which identifies us in the service's logs.
const SESSION_NAME: &str = "leaselock";

/// The regions that use the global STS endpoint if `sts_regional_endpoints` is `legacy`. Newer
/// regions never use it, because they don't accept its tokens.
const LEGACY_REGIONS: [&str; 15] = [
    "ap-northeast-1",
    "ap-south-1",
    "ap-southeast-1",
    "ap-southeast-2",
    "ca-central-1",
    "eu-central-1",
    "eu-north-1",
    "eu-west-1",
    "eu-west-2",
    "eu-west-3",
    "sa-east-1",
    "us-east-1",
    "us-east-2",
    "us-west-1",
    "us-west-2",
];

/// The role to assume.
pub(super) struct Role<'a> {
    pub(super) arn: &'a str,
    pub(super) session_name: Option<&'a str>,
    pub(super) external_id: Option<&'a str>,
    pub(super) duration_seconds: Option<i64>,
}

/// How we prove that we're allowed to assume the role.
pub(super) enum AuthMethod<'a> {
    /// Sign the request with existing credentials.
    Keys(&'a aws::Credential),
    /// Send a token issued by another platform.
    WebIdentity(&'a str),
}

pub(super) struct TokenService {
    url: Url,
    signing_region: String,
}

impl TokenService {
    /// Selects the STS endpoint. `profile` is the one that the user chose. It also determines the
    /// endpoint for the roles of any profiles that it refers to.
    ///
    /// # Errors
    /// Fails if the settings don't resolve to a valid STS endpoint.
    pub(super) fn new(
        settings: &Settings<AmazonS3ConfigKey>,
        profile: &Profile,
    ) -> std::result::Result<Self, String> {
        let region = endpoints::region_in(settings);
        let fips = endpoints::uses_fips(settings, profile);
        let (endpoint, signing_region) = match configured_endpoint(settings, profile)? {
            Some(endpoint) => (endpoint, region.unwrap_or("us-east-1")),
            None => amazon_endpoint(region.unwrap_or(GLOBAL_REGION), fips, profile)?,
        };

        // Reject whitespace, because the URL parser would drop a line break and make the file's
        // next line part of the address.
        let url = Url::parse(&endpoint).ok().filter(|url| {
            matches!(url.scheme(), "http" | "https") && !endpoint.contains(char::is_whitespace)
        });
        let url = url.ok_or("the endpoint_url for STS is not a URL")?;
        Ok(Self { url, signing_region: signing_region.to_owned() })
    }

    /// Fetches temporary credentials for `role`. Sends a single request.
    pub(super) async fn assume(
        &self,
        context: &Context,
        role: &Role<'_>,
        auth_method: &AuthMethod<'_>,
    ) -> Result<aws::Credential> {
        let body = form(role, auth_method);
        let digest = hex_sha256(context.crypto_provider()?, body.as_bytes())?;
        let request = http::Request::post(self.url.as_str())
            .header("content-type", "application/x-www-form-urlencoded; charset=utf-8")
            // STS requires the signature to cover the body, and it only does so with this header.
            .header("x-amz-content-sha256", digest)
            .body(Bytes::from(body))?;

        let (mut head, body) = request.into_parts();
        if let AuthMethod::Keys(caller) = auth_method {
            let mut keys = aws::StaticCredentialProvider::new(
                &caller.access_key_id,
                &caller.secret_access_key,
            );
            if let Some(token) = caller.session_token.as_ref().filter(|token| !token.is_empty()) {
                keys = keys.with_session_token(token);
            }
            let signing = aws::RequestSigner::new("sts", &self.signing_region);
            let signed = Signer::new(context.clone(), keys, signing).sign(&mut head, None).await;
            // Discard the signer's error, which could quote the keys.
            signed.map_err(|_| {
                Error::credential_invalid(format!(
                    "the access key ID or the session token for assuming {:?} has whitespace or an \
                     unusual character",
                    role.arn
                ))
            })?;
        }
        let response = context.http_send_as_string(http::Request::from_parts(head, body)).await?;

        // Discard the parser's error, which could quote the credentials.
        let answer: StsResponse = quick_xml::de::from_str(response.body()).unwrap_or_default();
        let mut fault = match (answer.result, answer.error) {
            (Some(result), _) => return Ok(result.credentials.into()),
            (None, Some(StsError { code, message })) => format!("{code}: {message}"),
            (None, None) => format!("the response had status {}", response.status()),
        };
        if let AuthMethod::WebIdentity(token) = auth_method {
            fault = fault.replace(*token, "…");
        }
        let (host, arn) = (self.url.host_str().unwrap_or_default(), role.arn);
        let message = format!("STS at {host} returned no credentials for {arn:?}: {fault}");
        Err(Error::permission_denied(message))
    }
}

/// Credentials as returned by STS (in XML) or a `credential_process` (in JSON).
#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct IssuedKeys {
    access_key_id: String,
    secret_access_key: String,
    session_token: Option<String>,
    expiration: Option<String>,
}

impl From<IssuedKeys> for aws::Credential {
    fn from(keys: IssuedKeys) -> Self {
        Self {
            access_key_id: keys.access_key_id,
            secret_access_key: keys.secret_access_key,
            session_token: keys.session_token,
            // Credentials are still usable if we can't parse their expiry. They're refetched every
            // few minutes, and when the store rejects them.
            expires_in: keys.expiration.and_then(|time| time.parse().ok()),
        }
    }
}

#[derive(Default, Deserialize)]
struct StsResponse {
    #[serde(rename = "AssumeRoleResult", alias = "AssumeRoleWithWebIdentityResult")]
    result: Option<Grant>,
    #[serde(rename = "Error")]
    error: Option<StsError>,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Grant {
    credentials: IssuedKeys,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct StsError {
    code: String,
    message: String,
}

/// Builds the form-encoded request body. We leave validation to the service, because each server
/// has its own rules for these values.
fn form(role: &Role<'_>, auth_method: &AuthMethod<'_>) -> String {
    let (action, token) = match auth_method {
        AuthMethod::Keys(_) => ("AssumeRole", None),
        AuthMethod::WebIdentity(token) => ("AssumeRoleWithWebIdentity", Some(*token)),
    };
    let session_name = role.session_name.filter(|name| !name.is_empty());
    let duration = role.duration_seconds.map(|seconds| seconds.to_string());
    let parameters = [
        ("Action", Some(action)),
        ("Version", Some("2011-06-15")),
        ("RoleArn", Some(role.arn)),
        ("RoleSessionName", session_name.or(Some(SESSION_NAME))),
        ("ExternalId", role.external_id),
        ("DurationSeconds", duration.as_deref()),
        ("WebIdentityToken", token),
    ];
    let given = parameters.into_iter().filter_map(|(name, value)| Some((name, value?)));
    form_urlencoded::Serializer::new(String::new()).extend_pairs(given).finish()
}

/// Returns the configured STS endpoint, falling back to the one for all services. The store option
/// `aws_endpoint` is ignored, because it applies only to the store, like boto3's `endpoint_url`
/// argument.
fn configured_endpoint(
    settings: &Settings<AmazonS3ConfigKey>,
    profile: &Profile,
) -> std::result::Result<Option<String>, String> {
    const SETTING: &str = "aws_endpoint_url_sts";
    if profile.is_on("ignore_configured_endpoint_urls") && !settings.is_option(SETTING) {
        return Ok(None);
    }
    match settings.get(SETTING).or(settings.variables().get("AWS_ENDPOINT_URL")) {
        Some(endpoint) => Ok(Some(without_quotes(endpoint).to_owned())),
        None => Ok(profile.endpoint("sts")?.map(without_quotes).map(str::to_owned)),
    }
}

/// Returns the AWS STS endpoint for `region`, and the region to sign its requests for.
fn amazon_endpoint<'a>(
    region: &'a str,
    fips: bool,
    profile: &Profile,
) -> std::result::Result<(String, &'a str), String> {
    let dual_stack = profile.is_on("use_dualstack_endpoint");
    let mode = profile.setting("sts_regional_endpoints").unwrap_or_default().to_ascii_lowercase();
    let is_legacy = match without_comment(&mode) {
        "" | "regional" => false,
        "legacy" => LEGACY_REGIONS.contains(&region),
        _ => return Err("sts_regional_endpoints must be regional or legacy".to_owned()),
    };

    if (region == GLOBAL_REGION || is_legacy) && !fips && !dual_stack {
        return Ok(("https://sts.amazonaws.com".to_owned(), "us-east-1"));
    }
    // The global endpoint has no FIPS or dual-stack host, so use those of its region.
    let region = if region == GLOBAL_REGION { "us-east-1" } else { region };
    // The standard GovCloud hosts are already FIPS validated.
    let has_fips_host = fips && (dual_stack || !region.starts_with("us-gov-"));
    let service = if has_fips_host { "sts-fips" } else { "sts" };
    let domain = if dual_stack {
        endpoints::dual_stack_domain_of(region)
    } else {
        endpoints::domain_of(region)
    };
    Ok((format!("https://{service}.{region}.{domain}"), region))
}
