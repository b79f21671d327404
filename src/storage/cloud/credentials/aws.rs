//! Finds credentials where the AWS tools find them.
//!
//! Users expect that leaselock acts as the same identity as `aws s3 ls` or boto3 would. So we try
//! the sources in the order of boto3, and leave each source's protocol to `reqsign`. Its own chain
//! has another order, and passes over a source that fails, so that we would act as whoever comes
//! next. Here the first source that is configured decides, whether it works or not.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use futures::FutureExt;
use futures::future::BoxFuture;
use object_store::aws::{AmazonS3ConfigKey, AwsCredential};
use reqsign_aws_v4 as aws;
use reqsign_core::{Context, Error, HttpSend, ProvideCredential, Result, Signer};

use crate::runtime::clock::{Clock, TimedOut, timeout};
use crate::storage::cloud::aws_profile::{Profile, ProfileChoice};
use crate::storage::cloud::credentials::client::CredentialConnector;
use crate::storage::cloud::credentials::reqsign::{self, Http, with_context};
use crate::storage::cloud::credentials::{Fetched, Source};
use crate::storage::cloud::settings::Settings;
use crate::storage::credentials::Occasion;
use crate::types::error::chain;

/// The hint for a person without credentials.
pub(in crate::storage::cloud) const CREDENTIAL_HELP: &str = "set AWS_ACCESS_KEY_ID and \
     AWS_SECRET_ACCESS_KEY, or AWS_PROFILE to a profile in ~/.aws (`aws configure list-profiles`); \
     leaselock also reads web identities, and the roles of EC2, ECS and EKS";

/// The name under which Amazon's logs show our use of a role, unless the user has chosen one.
const SESSION_NAME: &str = "leaselock";
/// How many profiles may lead from one to the next. More than this are taken for a cycle.
const MAX_CHAINED_PROFILES: u32 = 10;
/// How long we wait for a token of EC2's metadata service if we may do without, as boto3 does.
const OPTIONAL_TOKEN_TIMEOUT: Duration = Duration::from_secs(1);

const HOP_LIMIT: &str = "EC2's metadata service does not answer the request for a token. In a \
     container on EC2, raise the instance's hop limit to 2 (`aws ec2 \
     modify-instance-metadata-options --http-put-response-hop-limit 2`), or set \
     AWS_IMDSV1_FALLBACK=true if the instance allows requests without a token";

/// All sources of credentials, other than keys in the settings.
pub(in crate::storage::cloud) struct AwsSources {
    choice: ProfileChoice,
    /// The region whose token service we ask.
    region: Option<String>,
    /// The variables and the I/O with which `reqsign` works.
    context: Context,
    allows_imdsv1: bool,
}

#[async_trait]
impl Source<AwsCredential> for AwsSources {
    async fn fetch(&self, _: Occasion) -> std::result::Result<Fetched<AwsCredential>, String> {
        let found = self.find().await.map_err(|error| with_context(&error))?;
        let credentials = AwsCredential {
            key_id: found.access_key_id,
            secret_key: found.secret_access_key,
            // An empty token means none, and must not be sent as a header.
            token: found.session_token.filter(|token| !token.is_empty()),
        };
        // These two go into headers, which cannot hold every character.
        let headers = [Some(&credentials.key_id), credentials.token.as_ref()];
        if !headers.into_iter().flatten().all(|text| text.chars().all(|c| c.is_ascii_graphic())) {
            return Err(
                "the key id or the session token has white space or an unusual character".into()
            );
        }
        // Despite its name, `expires_in` is a point in time.
        Ok(Fetched {
            credentials: Arc::new(credentials),
            expiry: reqsign::expiry(found.expires_in),
        })
    }
}

impl AwsSources {
    /// Prepares the sources without asking any.
    pub(in crate::storage::cloud) fn new(
        choice: ProfileChoice,
        settings: &Settings<AmazonS3ConfigKey>,
        connector: &CredentialConnector,
        clock: &Arc<dyn Clock>,
    ) -> Self {
        let region = settings.get("aws_region").or(settings.get("aws_default_region"));
        // Version 1 of the metadata protocol has no session token, and is less safe. As in
        // `object_store`, the user has to ask for it.
        let allows_imdsv1 = settings.is_on("aws_imdsv1_fallback");
        let http = HopLimitAware {
            http: Http::new(connector, settings),
            allows_imdsv1,
            clock: Arc::clone(clock),
        };
        let context = reqsign::context(effective_variables(settings, &choice), http);
        Self { choice, region: region.map(str::to_owned), context, allows_imdsv1 }
    }

    /// Gets the credentials of the first source that is configured. Each call reads the files
    /// again, and so sees what a login tool has changed.
    async fn find(&self) -> Result<aws::Credential> {
        let profile = self.load(self.choice.name())?;
        // With a mistyped profile, we would go on to the host's role, and act as somebody else.
        self.choice.require(&profile).map_err(Error::config_invalid)?;

        // The variables of a web identity come after a profile's role, but before its other keys.
        // A profile that an option names is meant for this very store, and overrides them.
        if !assumes_role(&profile)
            && !self.choice.is_option()
            && let Some(file) = self.context.env_var("AWS_WEB_IDENTITY_TOKEN_FILE")
        {
            let role = self.variable_or_key("AWS_ROLE_ARN", &profile, "role_arn");
            let session =
                self.variable_or_key("AWS_ROLE_SESSION_NAME", &profile, "role_session_name");
            return self.of_web_identity(&file, role.as_deref(), session.as_deref()).await;
        }
        if let Some(credentials) = self.of_profile(&profile, MAX_CHAINED_PROFILES).await? {
            return Ok(credentials);
        }
        if let Some(credentials) = self.ask(aws::ECSCredentialProvider::new()).await? {
            return Ok(credentials);
        }
        // The host's metadata service comes last, since only a timeout may show that there is none.
        // It returns `None` only if a variable has turned it off.
        let of_host = self.ask(self.metadata_service(&profile)).await?;
        of_host.ok_or_else(|| Error::config_invalid("no source has credentials"))
    }

    /// The credentials to which a profile leads, if it configures any. It may refer to at most
    /// `profiles_left` others. The future is boxed because it is recursive.
    fn of_profile<'a>(
        &'a self,
        profile: &'a Profile,
        profiles_left: u32,
    ) -> BoxFuture<'a, Result<Option<aws::Credential>>> {
        async move {
            if assumes_role(profile) {
                return self.of_role(profile, profiles_left).await.map(Some);
            }
            if let Some(file) = profile.get("web_identity_token_file") {
                let session = profile.get("role_session_name");
                return self
                    .of_web_identity(file, profile.get("role_arn"), session)
                    .await
                    .map(Some);
            }
            if profile.get("sso_account_id").is_some() || profile.get("sso_role_name").is_some() {
                let sso = aws::SSOCredentialProvider::new().with_profile(profile.name());
                let found = self.ask(sso).await?;
                return found.ok_or_else(|| fault(profile, "has incomplete sso_… keys")).map(Some);
            }

            // Keys in the file `credentials` come before a process, and those in `config` after it.
            if !profile.has_keys_in_credentials_file() {
                if profile.get("login_session").is_some() {
                    return Err(unsupported(profile, "login_session"));
                }
                if let Some(command) = profile.get("credential_process") {
                    return self
                        .ask(aws::ProcessCredentialProvider::new().with_command(command))
                        .await;
                }
            }
            keys_of(profile)
        }
        .boxed()
    }

    /// Assumes the role of a profile, with the credentials of the source that it names.
    async fn of_role(&self, profile: &Profile, profiles_left: u32) -> Result<aws::Credential> {
        if profile.get("mfa_serial").is_some() {
            return Err(unsupported(profile, "mfa_serial"));
        }
        let caller = self.caller_of_role(profile, profiles_left).await?;
        let caller = caller.ok_or_else(|| fault(profile, "has no credentials for its role_arn"))?;

        let mut keys =
            aws::StaticCredentialProvider::new(&caller.access_key_id, &caller.secret_access_key);
        if let Some(token) = &caller.session_token {
            keys = keys.with_session_token(token);
        }
        // Without a region we ask the global service, which expects signatures for this one.
        let signing = aws::RequestSigner::new("sts", self.region.as_deref().unwrap_or("us-east-1"));
        let signer = Signer::new(self.context.clone(), keys, signing);

        let arn = profile.get("role_arn").unwrap_or_default().to_owned();
        let session = profile.get("role_session_name").unwrap_or(SESSION_NAME).to_owned();
        let mut role =
            aws::AssumeRoleCredentialProvider::new(arn, signer).with_role_session_name(session);
        if let Some(region) = &self.region {
            role = role.with_region(region.clone()).with_regional_sts_endpoint();
        }
        if let Some(id) = profile.get("external_id") {
            role = role.with_external_id(id.to_owned());
        }
        if let Some(seconds) = profile.get("duration_seconds") {
            let invalid = |_| fault(profile, "has a duration_seconds that is no number");
            role = role.with_duration_seconds(seconds.parse().map_err(invalid)?);
        }
        self.ask(role).await?.ok_or_else(|| fault(profile, "got no credentials for its role_arn"))
    }

    /// The credentials with which a profile asks for its role.
    async fn caller_of_role(
        &self,
        profile: &Profile,
        profiles_left: u32,
    ) -> Result<Option<aws::Credential>> {
        match (profile.get("source_profile"), profile.get("credential_source")) {
            (Some(_), None) if profiles_left == 0 => {
                Err(fault(profile, "is in a cycle of source_profile"))
            }
            (Some(name), None) => {
                // The keys of a source come before its own role. That lets a profile name itself.
                let source = self.load(name)?;
                match keys_of(&source)? {
                    Some(keys) => Ok(Some(keys)),
                    None => self.of_profile(&source, profiles_left - 1).await,
                }
            }
            (None, Some(source)) => match source.to_ascii_lowercase().as_str() {
                "environment" => self.ask(aws::EnvCredentialProvider::new()).await,
                "ecscontainer" => self.ask(aws::ECSCredentialProvider::new()).await,
                "ec2instancemetadata" => self.ask(self.metadata_service(profile)).await,
                _ => Err(fault(profile, "has an unknown credential_source")),
            },
            _ => Err(fault(profile, "needs either source_profile or credential_source")),
        }
    }

    /// Exchanges the token in `file`, which another platform has issued, for the keys of a `role`.
    async fn of_web_identity(
        &self,
        file: &str,
        role: Option<&str>,
        session: Option<&str>,
    ) -> Result<aws::Credential> {
        let incomplete =
            || Error::config_invalid("a web identity needs a role: set AWS_ROLE_ARN or role_arn");
        let mut identity = aws::AssumeRoleWithWebIdentityCredentialProvider::new()
            .with_web_identity_token_file(file)
            .with_role_arn(role.ok_or_else(incomplete)?)
            .with_role_session_name(session.unwrap_or(SESSION_NAME).to_owned());
        if let Some(region) = &self.region {
            identity = identity.with_region(region.clone()).with_regional_sts_endpoint();
        }
        self.ask(identity).await?.ok_or_else(incomplete)
    }

    fn metadata_service(&self, profile: &Profile) -> aws::IMDSv2CredentialProvider {
        let mut service = aws::IMDSv2CredentialProvider::new();
        let variable = "AWS_EC2_METADATA_SERVICE_ENDPOINT";
        if let Some(endpoint) =
            self.variable_or_key(variable, profile, "ec2_metadata_service_endpoint")
        {
            service = service.with_endpoint(endpoint.trim_end_matches('/'));
        }
        if self.allows_imdsv1 {
            service = service.with_imdsv1_fallback();
        }
        service
    }

    /// Asks one source, which returns `None` if it is not configured.
    async fn ask(
        &self,
        source: impl ProvideCredential<Credential = aws::Credential>,
    ) -> Result<Option<aws::Credential>> {
        source.provide_credential(&self.context).await
    }

    fn load(&self, name: &str) -> Result<Profile> {
        self.choice.load(name).map_err(Error::config_invalid)
    }

    fn variable_or_key(&self, variable: &str, profile: &Profile, key: &str) -> Option<String> {
        self.context.env_var(variable).or(profile.get(key).map(str::to_owned))
    }
}

/// Whether the profile gets its role with other credentials, and not with a web identity.
fn assumes_role(profile: &Profile) -> bool {
    profile.get("role_arn").is_some() && profile.get("web_identity_token_file").is_none()
}

/// The keys that are written in a profile, if it has any.
fn keys_of(profile: &Profile) -> Result<Option<aws::Credential>> {
    let Some(id) = profile.get_beside_keys("aws_access_key_id") else { return Ok(None) };
    let Some(secret) = profile.get_beside_keys("aws_secret_access_key") else {
        return Err(fault(profile, "has no aws_secret_access_key for its aws_access_key_id"));
    };
    let token = profile.get_beside_keys("aws_session_token");
    let token = token.or(profile.get_beside_keys("aws_security_token"));
    Ok(Some(aws::Credential {
        access_key_id: id.to_owned(),
        secret_access_key: secret.to_owned(),
        session_token: token.map(str::to_owned),
        expires_in: None,
    }))
}

fn fault(profile: &Profile, fault: &str) -> Error {
    Error::config_invalid(format!("the profile {:?} in ~/.aws {fault}", profile.name()))
}

/// The error for a way of logging in that needs a person, or the command `aws` itself.
fn unsupported(profile: &Profile, key: &str) -> Error {
    let way_out = format!(
        "has {key}, which leaselock does not support: use another profile with `credential_process \
         = aws configure export-credentials --profile {}`",
        profile.name()
    );
    fault(profile, &way_out)
}

/// The environment that `reqsign` is to see. It reads only variables, so our settings and the
/// chosen profile have to become variables too.
fn effective_variables(
    settings: &Settings<AmazonS3ConfigKey>,
    choice: &ProfileChoice,
) -> HashMap<String, String> {
    let mut variables = reqsign::environment();
    for setting in settings.iter() {
        variables.insert(setting.name.to_uppercase(), setting.value.clone());
    }
    variables.insert("AWS_PROFILE".to_owned(), choice.name().to_owned());
    // `object_store` and the AWS tools have different names for this one.
    if let Some(endpoint) = settings.get("aws_metadata_endpoint") {
        variables.insert("AWS_EC2_METADATA_SERVICE_ENDPOINT".to_owned(), endpoint.to_owned());
    }

    // Of each of these pairs, the AWS tools prefer the first variable, and `reqsign` the second.
    for (preferred, other) in [
        ("AWS_CONTAINER_CREDENTIALS_RELATIVE_URI", "AWS_CONTAINER_CREDENTIALS_FULL_URI"),
        ("AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE", "AWS_CONTAINER_AUTHORIZATION_TOKEN"),
    ] {
        if variables.contains_key(preferred) && !settings.is_option(&other.to_lowercase()) {
            variables.remove(other);
        }
    }
    variables
}

/// Sends the requests of `reqsign`, and deals with the *hop limit* of EC2's metadata service.
///
/// That service sends its session token in packets that may cross only so many routers. With a limit
/// of one, they do not reach a container. All other packets do, so the request for the token gets a
/// connection, but never a response.
#[derive(Debug)]
struct HopLimitAware {
    http: Http,
    allows_imdsv1: bool,
    clock: Arc<dyn Clock>,
}

impl HttpSend for HopLimitAware {
    async fn http_send(&self, request: http::Request<Bytes>) -> Result<http::Response<Bytes>> {
        let asks_for_token = request.uri().path().ends_with("/latest/api/token");
        let response = self.http.http_send(request);
        if !asks_for_token {
            return response.await;
        }

        if !self.allows_imdsv1 {
            return match response.await {
                Err(error) if is_silence(&error) => Err(Error::unexpected(HOP_LIMIT)),
                result => result,
            };
        }
        match timeout(&*self.clock, OPTIONAL_TOKEN_TIMEOUT, response).await {
            Ok(result) => result,
            // `reqsign` only does without a token if the service refuses to issue one.
            Err(_timed_out) => Ok(http::Response::builder().status(403).body(Bytes::new())?),
        }
    }
}

/// Whether our time for the response has run out. Where there is no service at all, the attempt to
/// connect fails before that, with another error.
fn is_silence(error: &Error) -> bool {
    chain(error).any(|cause| cause.is::<TimedOut>())
}
