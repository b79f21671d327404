//! Opens a bucket of Amazon S3, or of another server with its protocol. Begin with [`open`].
//!
//! Settings can come from three places. From the strongest to the weakest, they are the options
//! (also those in the URL), the environment variables, and a *profile* in `~/.aws`. A profile that
//! an option names is the exception, because its credentials override those of the environment.
//! `python/tests/test_botocore.py` compares the resulting server and keys with those of boto3.
//!
//! - [`location`] finds the server and the bucket, and [`endpoints`] chooses among Amazon's own hosts.
//! - [`credentials`] finds the keys, and [`sts`] asks for those of a role.
//! - [`profile`] and [`profile_syntax`] read `~/.aws`, and [`profile_secrets`] keeps its secrets out of errors.
//! - [`write_headers`] adds the headers that a bucket policy can demand.

mod credentials;
mod endpoints;
mod location;
mod profile;
mod profile_secrets;
mod profile_syntax;
mod sts;
mod write_headers;

use std::sync::Arc;

use object_store::aws::{AmazonS3Builder, AmazonS3ConfigKey};
use proto::types::error::{Error, ErrorKind, Result};
use url::Url;

use crate::storage::backend::{Backend, BucketListing, OpenedStore};
use crate::storage::cloud::aws::credentials::{AwsSources, CREDENTIAL_HELP, uses_web_identity};
use crate::storage::cloud::aws::endpoints::HostPreferences;
use crate::storage::cloud::aws::profile::{PROFILE_OPTION, Profile, ProfileChoice, is_true};
use crate::storage::cloud::build::{build_store, configured_builder, finish};
use crate::storage::cloud::credentials::Source;
use crate::storage::cloud::credentials::client::CredentialConnector;
use crate::storage::cloud::delete::{Amazon, deleter};
use crate::storage::cloud::http::clients::HttpClients;
use crate::storage::cloud::settings::{ProviderVariables, Rank, Settings, take_option};
use crate::storage::config::options::OpenOptions;

const VARIABLES: ProviderVariables = ProviderVariables {
    prefix: "AWS_",
    synonyms: &[],
    without_option: &[
        "AWS_CONFIG_FILE",
        "AWS_CONTAINER_AUTHORIZATION_TOKEN",
        "AWS_DEFAULT_PROFILE",
        "AWS_EC2_METADATA_DISABLED",
        "AWS_EC2_METADATA_SERVICE_ENDPOINT",
        "AWS_IGNORE_CONFIGURED_ENDPOINT_URLS",
        "AWS_SECURITY_TOKEN",
        "AWS_SHARED_CREDENTIALS_FILE",
        "AWS_STS_REGIONAL_ENDPOINTS",
        "AWS_USE_DUALSTACK_ENDPOINT",
        "AWS_USE_FIPS_ENDPOINT",
    ],
};

const KEY_ID: &str = "aws_access_key_id";
const SECRET_KEY: &str = "aws_secret_access_key";
const SESSION_TOKEN: &str = "aws_session_token";
const ENDPOINT: &str = "aws_endpoint";
const S3_ENDPOINT: &str = "aws_endpoint_url_s3";

/// Makes the client for `url`, without sending a request.
///
/// # Errors
/// The URL, a setting or the profile is invalid, or they could mean two places.
pub(in crate::storage) fn open(url: &Url, options: &mut OpenOptions) -> Result<OpenedStore> {
    let profile_option = take_option(&mut options.store_options, &[PROFILE_OPTION]);
    let profile_option = profile_option.filter(|name| !name.is_empty());
    let choice = ProfileChoice::new(profile_option, &options.variables).map_err(invalid_profile)?;
    let headers = write_headers::take_options(&mut options.store_options)?;
    let mut settings = Settings::load(&VARIABLES, &options.variables, &options.store_options)?;
    // boto3 prefers this older name to AWS_SESSION_TOKEN.
    if let Some(token) = options.variables.get("AWS_SECURITY_TOKEN") {
        settings.imply(
            Rank::Variable,
            "the environment variable AWS_SECURITY_TOKEN",
            SESSION_TOKEN,
            token,
        )?;
    }
    remove_overridden_variables(&mut settings, &choice);

    // The profile chooses the server even if the keys come from elsewhere, as it does for boto3.
    // Otherwise one URL would lead to two places, depending on how a process logs in.
    let profile = choice.load(choice.name()).map_err(invalid_profile)?;
    add_profile(&mut settings, &profile)?;
    reject_fips_region(&settings)?;

    // One half of a key pair is enough, so that the builder reports the missing half, and we do not
    // silently act as somebody else.
    let settings_decide_signing = settings.contains(KEY_ID)
        || settings.contains(SECRET_KEY)
        || settings.is_on("aws_skip_signature");
    let has_other_login = settings_decide_signing || options.credentials.is_some();
    if has_other_login || !uses_web_identity(&choice, &profile, &settings) {
        reject_options_of_web_identity(&settings)?;
    }
    // A mistyped profile may have been meant to choose the server. If it also has to provide the
    // credentials, their source reports it, before any request is sent.
    if has_other_login && !has_endpoint(&settings) {
        choice.require(&profile).map_err(invalid_profile)?;
    }

    // We delete one object at a time, and not every server knows the request for many.
    let builder = configured_builder!(AmazonS3Builder, settings).with_disable_bulk_delete(true);
    let (builder, address) = location::locate(url, builder, &settings, host_preferences(&profile))?;
    // The profile may choose the account, so it is part of the store's identity.
    let identity = address.identity(&settings, Some(choice.name()));

    let provider = provider_for_deletes(&builder, &settings);

    let clients = HttpClients::new(options)?;
    let connector =
        CredentialConnector::new(options.clock.clone(), clients, settings.is_on("allow_http"));
    let source: Option<Box<dyn Source<_>>> = if settings_decide_signing {
        None
    } else {
        Some(Box::new(AwsSources::new(choice, &profile, &settings, &connector, &options.clock)))
    };
    let built = build_store!(builder.clone(), options, source, connector, CREDENTIAL_HELP);
    let built = built.and_then(|built| write_headers::add(built, builder, headers));
    let built = finish(built, CREDENTIAL_HELP, &settings)?;
    let skips_signature = settings.is_on("aws_skip_signature");
    let needs_whole_folders = location::is_express(&address.bucket, &settings);
    let bucket = Arc::new(built.store.clone());
    Ok(OpenedStore {
        objects: bucket.clone(),
        // S3 Express has no `start-after`, but no versioning either.
        listing: Some(BucketListing {
            bucket,
            needs_whole_folders,
            takes_offset: !needs_whole_folders,
        }),
        deleter: provider.map(|provider| deleter(provider, built, skips_signature)),
        // An ETag of S3 is usually a digest of the body, so equal bodies get equal versions.
        backend: Backend::Cloud { has_digest_etags: true },
        identity: Some(identity),
        prefix: address.prefix,
        limiter: Some(options.new_limiter()),
    })
}

/// How to sign a conditional delete. `None` for a directory bucket, whose requests `object_store` signs
/// with a session that it keeps to itself.
fn provider_for_deletes(
    builder: &AmazonS3Builder,
    settings: &Settings<AmazonS3ConfigKey>,
) -> Option<Amazon> {
    let express = builder.get_config_value(&AmazonS3ConfigKey::S3Express);
    if settings.is_on("aws_s3_express") || express.as_deref() == Some("true") {
        return None;
    }
    let payer = settings.get("aws_request_payer").unwrap_or_default();
    Some(Amazon {
        region: builder.get_config_value(&AmazonS3ConfigKey::Region)?,
        requester_pays: settings.is_on("aws_request_payer")
            || payer.eq_ignore_ascii_case("requester"),
    })
}

/// Removes the variables that would defeat an option of another name. `remove_variable` leaves a
/// setting alone if an option has set it.
fn remove_overridden_variables(settings: &mut Settings<AmazonS3ConfigKey>, choice: &ProfileChoice) {
    // The builder prefers the endpoint for S3 to the general one, wherever each has come from. The
    // variable would thus send the requests to another server than the option names.
    if settings.is_option(ENDPOINT) {
        settings.remove_variable(S3_ENDPOINT);
    }
    // A token in the environment belongs to the key in the environment. With another key, the store
    // would deny every request.
    if settings.is_option(KEY_ID) || choice.is_option() {
        settings.remove_variable(SESSION_TOKEN);
    }
    // With keys in the settings, we would act as the environment's account instead of the one that
    // the option names.
    if choice.is_option() {
        settings.remove_variable(KEY_ID);
        settings.remove_variable(SECRET_KEY);
    }
}

/// Adds the profile's region and endpoint, unless the settings have their own. Each has two names,
/// and either one counts.
fn add_profile(settings: &mut Settings<AmazonS3ConfigKey>, profile: &Profile) -> Result<()> {
    let origin = |key| format!("{key} of the profile {:?} in ~/.aws", profile.name());

    if !settings.contains("aws_default_region")
        && let Some(region) = profile.get("region").filter(|region| !region.is_empty())
    {
        settings.imply(Rank::Default, &origin("region"), "aws_region", region)?;
    }

    if profile.is_on("ignore_configured_endpoint_urls") {
        settings.remove_variable(ENDPOINT);
        settings.remove_variable(S3_ENDPOINT);
    } else if !has_endpoint(settings)
        && let Some(endpoint) = profile.endpoint("s3").map_err(invalid_profile)?
    {
        settings.imply(Rank::Default, &origin("endpoint_url"), ENDPOINT, endpoint)?;
    }
    Ok(())
}

/// Refuses an old name such as `fips-us-east-1`. boto3 takes it for a region and a wish for FIPS, but
/// we would look for a host that does not exist.
fn reject_fips_region(settings: &Settings<AmazonS3ConfigKey>) -> Result<()> {
    match settings.get("aws_region").or(settings.get("aws_default_region")) {
        Some(region) if region.starts_with("fips-") || region.ends_with("-fips") => {
            let way_out = "name the real region, and set use_fips_endpoint";
            Err(invalid_profile(format!("the region {region} has fips in its name: {way_out}")))
        }
        _ => Ok(()),
    }
}

/// Refuses the options that only a login with a web identity uses. To ignore a role would sign the
/// requests as somebody whom the user has not meant. The variables of the same names may be left over
/// from other work, so we pass over them, as boto3 does.
fn reject_options_of_web_identity(settings: &Settings<AmazonS3ConfigKey>) -> Result<()> {
    for name in ["aws_role_arn", "aws_web_identity_token_file"] {
        if settings.is_option(name) && settings.contains(name) {
            let message = format!(
                "the store option {name} would be ignored, because it only applies to a web \
                 identity, and there is none or other credentials come first"
            );
            let hint = "to assume a role with other credentials, choose a profile with role_arn by the \
                        option aws_profile, or pass a function that returns the role's credentials \
                        (credential_provider in Python, credentials in Node.js and Rust)";
            return Err(Error::new(ErrorKind::InvalidUrl, message).with_hint(hint));
        }
    }
    Ok(())
}

fn has_endpoint(settings: &Settings<AmazonS3ConfigKey>) -> bool {
    settings.contains(ENDPOINT) || settings.contains(S3_ENDPOINT)
}

fn host_preferences(profile: &Profile) -> HostPreferences {
    HostPreferences {
        fips: profile.is_on("use_fips_endpoint"),
        // For boto3, neither of the two can turn the other off.
        dual_stack: profile.get_for_s3("use_dualstack_endpoint").is_some_and(is_true)
            || profile.is_on("use_dualstack_endpoint"),
        accelerate: profile.get_for_s3("use_accelerate_endpoint").is_some_and(is_true),
        virtual_hosted: profile.get_for_s3("addressing_style") == Some("virtual"),
    }
}

/// The error for a profile with which the store cannot be opened. Its kind is `InvalidUrl`, which
/// also covers a store's options.
fn invalid_profile(fault: String) -> Error {
    Error::new(
        ErrorKind::InvalidUrl,
        "the settings in ~/.aws or in AWS_… environment variables are invalid",
    )
    .caused_by(fault)
}
