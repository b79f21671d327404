//! Explains in our own words why a credential provider of `reqsign` or `object_store` failed.
//!
//! Their errors quote the files, responses and program output that they can't parse, and all of
//! those hold secrets. We only pass on a service's refusal, which our HTTP client has redacted.

use proto::types::error::{Error, ErrorKind, chain, with_causes};

use crate::secrets::builder_errors::json_fault;

/// The beginnings of errors that pass on why a service or a program refused. We show these, because
/// nothing else gives the reason.
const REFUSALS: [&str; 6] = [
    "ECS metadata endpoint returned unexpected status 4",
    "ECS metadata service error",
    "ECS task not authorized",
    "IMDS access denied",
    "IMDS server error",
    "executable credential source failed",
];

/// Maps a phrase in an error to our explanation. The first match wins.
const EXPLANATIONS: &[(&str, &str)] = &[
    // AWS
    (
        "invalid ECS authorization token",
        "the token in AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE or AWS_CONTAINER_AUTHORIZATION_TOKEN \
         has a line break or an unusual character",
    ),
    ("ECS credentials endpoint not found", "the address does not exist (status 404)"),
    ("no IAM role attached", "the instance has no IAM role"),
    ("instance metadata not found", "it has no role for this host (status 404)"),
    ("not authorized to assume role", "the instance is not authorized to assume its role"),
    ("IMDS credentials expired", "the instance's credentials have expired"),
    ("SSO token cache not found", "there is no token in ~/.aws/sso/cache"),
    ("aws sso login", "the token in ~/.aws/sso/cache is expired or invalid"),
    (
        "in SSO configuration",
        "it needs sso_account_id, sso_role_name, sso_region and sso_start_url",
    ),
    ("SSO session", "its sso-session section is missing, or contradicts the profile"),
    ("HOME directory not found", "HOME is not set"),
    // Azure
    ("subject token is empty", "it has no token"),
    ("PEM does not contain a certificate", "it has no certificate in PEM format"),
    ("PEM does not contain a private key", "it has no unencrypted RSA key in PEM format"),
    ("Failed to parse PEM", "it is not in PEM format"),
    ("Entra token endpoint", "AZURE_AUTHORITY_HOST and AZURE_TENANT_ID do not form a valid URL"),
    // Google
    ("invalid Google VM metadata host", "its address is not a host name with an optional port"),
    ("failed to parse credential file", "it is not a Google credentials file"),
    ("ALLOW_EXECUTABLES", "to run its executable, set GOOGLE_EXTERNAL_ACCOUNT_ALLOW_EXECUTABLES=1"),
    ("executable credential source timed out", "its executable timed out"),
    ("reported failure", "its executable reported a failure: run it to see why"),
    ("executable response", "the output of its executable is expired or invalid"),
    ("credential_source", "its credential_source is incomplete or invalid"),
    ("template", "a ${NAME} in it is malformed, or names a variable that is not set"),
    ("JSON missing token field", "the subject token's JSON lacks the subject_token_field_name"),
    ("subject token JSON", "the subject token from its credential_source cannot be parsed"),
    ("invalid UTF-8", "the subject token from its credential_source is not UTF-8"),
    ("OIDC token loaded from", "the subject token from its credential_source is empty"),
    ("subject-token request header", "a header in its credential_source is invalid"),
    (
        "workforce_pool_user_project",
        "only a pool can have a workforce_pool_user_project: remove it",
    ),
    ("service_account_impersonation", "its settings for impersonation are invalid"),
    ("impersonat", "the service account cannot be impersonated"),
    ("IAM Credentials", "the IAM Credentials service returned no token"),
    ("AWS ", "the AWS credentials or region for its credential_source cannot be obtained"),
    // All clouds
    ("failed to build", "an address or a header for the request is invalid"),
    ("failed to parse", "the credential service's response cannot be parsed"),
];

/// Returns why a provider failed, without any of the input that it couldn't parse.
pub(crate) fn explain(error: &reqsign_core::Error) -> String {
    if let Some(own) = chain(error).find(|cause| cause.is::<Error>()) {
        return with_causes(own);
    }
    let message = error.to_string();
    if REFUSALS.iter().any(|refusal| message.starts_with(refusal)) {
        return message;
    }

    let known = EXPLANATIONS.iter().find(|(phrase, _)| message.contains(phrase));
    let mut text = known.map_or("no usable credentials were returned", |(_, ours)| ours).to_owned();
    if let Some(json) = chain(error).find_map(|cause| cause.downcast_ref()) {
        text = format!("{text}: {}", json_fault(json));
    }
    let status = error.context().iter().find_map(|note| note.strip_prefix("http_status: "));
    if let Some(status) = status.and_then(|text| text.get(..3)?.parse::<u16>().ok()) {
        text = format!("{text} (status {status})");
    }
    text
}

/// Like [`explain`], for a provider of `object_store`.
pub(crate) fn explain_built_in(error: &object_store::Error) -> String {
    let text = match error {
        // Leave out the "Generic … error" prefix.
        object_store::Error::Generic { source, .. } => with_causes(&**source),
        other => with_causes(other),
    };
    if !text.starts_with("Error performing token request") {
        "the credential service's response has no usable token: check its address".to_owned()
    } else if text.contains("Invalid Header Value") {
        // All other headers come from settings, which we've already validated.
        "the environment variable IDENTITY_HEADER has a line break or an unusual character"
            .to_owned()
    } else {
        text
    }
}

/// Creates an error for `reqsign` to pass back to us, which [`explain`] then shows in full.
pub(crate) fn own_error(
    message: String,
    cause: Option<Box<dyn std::error::Error + Send + Sync>>,
) -> reqsign_core::Error {
    let mut own = Error::new(ErrorKind::MissingCredentials, message.clone());
    if let Some(cause) = cause {
        own = own.caused_by(cause);
    }
    reqsign_core::Error::unexpected(message).with_source(own)
}
