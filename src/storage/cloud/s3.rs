//! Opens a bucket of Amazon S3, or of another server with its protocol.
//!
//! Settings can come from three places. From the strongest to the weakest, they are the options
//! (also those in the URL), the environment variables, and a *profile* in `~/.aws`. A profile that
//! an option names is the exception, because its credentials override those of the environment.

use std::sync::Arc;

use object_store::aws::{AmazonS3Builder, AmazonS3ConfigKey};
use url::Url;

use crate::storage::backend::{Backend, OpenedStore};
use crate::storage::cloud::aws_credentials::{CREDENTIAL_HELP, CredentialSources};
use crate::storage::cloud::build::{build_store, configured_builder, finish};
use crate::storage::cloud::location;
use crate::storage::cloud::settings::{Settings, Variables};
use crate::storage::options::OpenOptions;
use crate::types::error::Result;

const VARIABLES: Variables = Variables { prefix: "AWS_", synonyms: &[] };

const KEY_ID: &str = "aws_access_key_id";
const SECRET_KEY: &str = "aws_secret_access_key";
const SESSION_TOKEN: &str = "aws_session_token";

/// Makes the client for `url`, without sending a request.
///
/// # Errors
/// The URL, a setting or the profile is invalid, or they could mean two places.
pub(in crate::storage) fn open(url: &Url, options: &mut OpenOptions) -> Result<OpenedStore> {
    let profile_option = take_profile_option(options);
    let mut settings = Settings::load(&VARIABLES, &options.store_options)?;
    remove_overridden_variables(&mut settings, profile_option.as_deref());

    // The profile may choose the account, so it is part of the store's identity. Otherwise a lease
    // could be handed to a process of this host whose bucket has the same name in another account.
    let profile_in_use = profile_option
        .clone()
        .or(std::env::var("AWS_PROFILE").ok())
        .or(std::env::var("AWS_DEFAULT_PROFILE").ok());

    // With keys in the settings, or without signatures, we leave `~/.aws` alone, so that a profile
    // for another account cannot redirect the store. A program's own credentials replace ours when
    // the store is built, but it still gets the region and the endpoint of the profile, even if the
    // settings have keys. One half of a key pair is enough, so that the builder reports the missing
    // half, and we do not silently act as somebody else. `aws_skip_signature` counts here whatever
    // its value, so with `false` the builder uses its own sources, which know no profiles.
    let mut builder = configured_builder!(AmazonS3Builder, settings);
    let settings_decide_signing =
        [KEY_ID, SECRET_KEY, "aws_skip_signature"].iter().any(|name| settings.contains(name));
    if options.credentials.aws.is_some() || !settings_decide_signing {
        let sources = CredentialSources::open(&settings, profile_option, &options.clock)?;
        builder = sources.add_profile(builder, &settings)?;
        builder = builder.with_credentials(Arc::new(sources));
    }

    let (builder, address) = location::s3::locate(url, builder, &settings)?;
    let built = build_store!(builder, options.credentials.aws, CREDENTIAL_HELP, options.clock);
    Ok(OpenedStore {
        objects: finish(built, CREDENTIAL_HELP, &settings)?,
        // An ETag of S3 is usually a digest of the body, so equal bodies get equal versions.
        backend: Backend::Cloud { has_digest_etags: true },
        identity: Some(address.identity(&settings, profile_in_use.as_deref())),
        prefix: address.prefix,
    })
}

/// Removes the option `aws_profile` and returns its value. `object_store` does not know profiles,
/// so the option would be refused as unknown. Like all options, it may be written in any case. With
/// `None`, there is no such option, and `AWS_PROFILE` may still name a profile.
fn take_profile_option(options: &mut OpenOptions) -> Option<String> {
    let mut names = options.store_options.keys();
    let name = names.find(|name| name.eq_ignore_ascii_case("aws_profile"))?.clone();
    options.store_options.remove(&name)
}

/// Removes the variables that would defeat an option of another name. `remove_variable` leaves a
/// setting alone if an option has set it.
fn remove_overridden_variables(
    settings: &mut Settings<AmazonS3ConfigKey>,
    profile_option: Option<&str>,
) {
    // The builder prefers the endpoint for S3 to the general one, wherever each has come from. The
    // variable would thus send the requests to another server than the option names.
    if settings.is_option("aws_endpoint") {
        settings.remove_variable("aws_endpoint_url_s3");
    }
    // A token in the environment belongs to the key in the environment. With another key, the store
    // would deny every request.
    if settings.is_option(KEY_ID) || profile_option.is_some() {
        settings.remove_variable(SESSION_TOKEN);
    }
    // Keys in the settings would keep us from reading the profile at all, and we would act as the
    // environment's account instead of the one that the option names.
    if profile_option.is_some() {
        settings.remove_variable(KEY_ID);
        settings.remove_variable(SECRET_KEY);
    }
}
