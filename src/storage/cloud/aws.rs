//! Credentials and region from the same sources as the AWS tools: `AWS_PROFILE` and `~/.aws` (keys, roles,
//! SSO, `credential_process`), web identities, and the metadata services of containers and machines.
//!
//! The library `reqsign` knows the formats. This file provides variables, files, commands, HTTP and HMAC to
//! it.

use std::io::{self, Read};
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use futures::FutureExt;
use object_store::aws::{AmazonS3Builder, AmazonS3ConfigKey, AwsCredential};
use object_store::client::{HttpClient, HttpConnector};
use object_store::{ClientOptions, CredentialProvider};
use reqsign_aws_core as aws;
use reqsign_core::crypto::CryptoProvider;
use reqsign_core::time::Timestamp;
use reqsign_core::{
    CommandExecute, CommandOutput, Context, Env, FileRead, HttpSend, OsEnv, ProvideCredentialDyn,
    StaticEnv,
};
use ring::{digest, hmac};
use tokio::sync::Mutex;

use crate::runtime::clock::Clock;
use crate::storage::cloud::connector::CredentialConnector;
use crate::storage::cloud::credentials::failure;
use crate::storage::cloud::settings::{Settings, is_http, is_on};
use crate::storage::requests::cause::plain_http;
use crate::storage::requests::failure::BoxError;
use crate::types::error::{Error, ErrorKind, Result, with_causes};

/// The hint for a person without credentials.
pub(super) const CREDENTIAL_HELP: &str = "set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or \
     AWS_PROFILE to a profile in ~/.aws (`aws configure list-profiles`); leaselock also reads web identities, \
     and the roles of EC2, ECS and EKS";

/// How long before they expire credentials are fetched again.
const EXPIRY_MARGIN: Duration = Duration::from_secs(5 * 60);
/// How often credentials without an expiry are read again: login tools replace them in their file.
const REREAD_INTERVAL: Duration = Duration::from_secs(10 * 60);

/// Every usable profile has at least one of these keys.
const PROFILE_KEYS: [&str; 9] = [
    "aws_access_key_id",
    "credential_process",
    "credential_source",
    "endpoint_url",
    "region",
    "role_arn",
    "sso_account_id",
    "sso_session",
    "sso_start_url",
];

/// All sources of credentials except static keys.
#[derive(Debug)]
pub(super) struct CredentialSources {
    context: Context,
    /// The last credentials, and when to fetch them again.
    last: Mutex<Option<(Arc<AwsCredential>, Timestamp)>>,
}

impl CredentialSources {
    /// The settings and the profile override the environment.
    ///
    /// # Errors
    /// The settings do not make an HTTP client.
    pub(super) fn open(
        settings: &Settings<AmazonS3ConfigKey>,
        profile: Option<String>,
        clock: &Arc<dyn Clock>,
    ) -> Result<Self> {
        let mut options = ClientOptions::new();
        let mut envs = OsEnv.vars();
        for (name, (key, value)) in settings {
            if let AmazonS3ConfigKey::Client(key) = key {
                options = options.with_config(*key, value);
            }
            envs.insert(name.to_uppercase(), value.clone());
        }
        if let Some((_, endpoint)) = settings.get("aws_metadata_endpoint") {
            envs.insert("AWS_EC2_METADATA_SERVICE_ENDPOINT".to_owned(), endpoint.clone());
        }
        envs.retain(|_, value| !value.trim().is_empty());
        envs.values_mut().for_each(|value| *value = value.trim().to_owned());
        // This is the older name. The command `aws` still reads it.
        if let Some(profile) = envs.get("AWS_DEFAULT_PROFILE").cloned() {
            envs.entry("AWS_PROFILE".to_owned()).or_insert(profile);
        }
        envs.extend(profile.map(|profile| ("AWS_PROFILE".to_owned(), profile)));
        // Metadata services speak plain HTTP.
        let connector = CredentialConnector(Arc::clone(clock));
        let client = connector.connect(&options.with_allow_http(true)).map_err(invalid_settings)?;
        let context = Context::new()
            .with_env(StaticEnv { home_dir: OsEnv.home_dir(), envs })
            .with_file_read(System)
            .with_command_execute(System)
            .with_http_send(Http(client))
            .with_crypto(System);
        Ok(Self { context, last: Mutex::default() })
    }

    /// Adds the profile's region and endpoint, unless the settings have them.
    ///
    /// # Errors
    /// The files in `~/.aws` are invalid.
    pub(super) fn add_profile(
        &self,
        mut builder: AmazonS3Builder,
        settings: &Settings<AmazonS3ConfigKey>,
    ) -> Result<AmazonS3Builder> {
        let has = |keys: [&str; 2]| keys.iter().any(|key| settings.contains_key(*key));
        let profile = self.profile().now_or_never().transpose().map_err(invalid_settings)?;
        let Some(profile) = profile else { return Ok(builder) };
        if let Some(region) =
            profile.get("region").filter(|_| !has(["aws_region", "aws_default_region"]))
        {
            builder = builder.with_region(region);
        }
        let endpoint =
            profile.get("endpoint_url").filter(|_| !has(["aws_endpoint", "aws_endpoint_url_s3"]));
        if let Some(endpoint) = endpoint {
            if !is_http(endpoint) {
                let message = "endpoint_url must be an address such as https://store.example";
                return Err(invalid_settings(message));
            }
            if endpoint.starts_with("http:") && !is_on(settings, "allow_http") {
                return Err(plain_http(endpoint));
            }
            builder = builder.with_endpoint(endpoint);
        }
        Ok(builder)
    }

    async fn profile(&self) -> reqsign_core::Result<aws::Profile> {
        aws::SharedConfig::new().load(&self.context).await
    }

    async fn fetch(&self) -> reqsign_core::Result<aws::Credential> {
        let profile = self.profile().await?;
        let is_empty = PROFILE_KEYS.iter().all(|key| profile.get(key).is_none());
        if is_empty && self.context.env_var("AWS_PROFILE").is_some() {
            let message = format!("~/.aws has no profile {:?}: check AWS_PROFILE", profile.name());
            return Err(reqsign_core::Error::config_invalid(message));
        }
        let files =
            aws::DefaultCredentialProvider::builder().no_env().no_web_identity().no_process();
        let mut sources: Vec<Box<dyn ProvideCredentialDyn<Credential = aws::Credential>>> =
            vec![Box::new(files.no_ecs().no_imds().build())];
        if profile.get("credential_process").is_some() {
            sources.push(Box::new(aws::ProcessCredentialProvider::new()));
        }
        sources.push(Box::new(aws::AssumeRoleWithWebIdentityCredentialProvider::new()));
        sources.push(Box::new(aws::ECSCredentialProvider::new()));
        let machine = aws::IMDSv2CredentialProvider::new();
        let use_v1 = self.context.env_var("AWS_IMDSV1_FALLBACK").is_some_and(|on| on != "false");
        sources.push(Box::new(if use_v1 { machine.with_imdsv1_fallback() } else { machine }));
        for source in sources {
            // A source that is configured and fails ends the search: it is the intended one.
            if let Some(credentials) = source.provide_credential_dyn(&self.context).await? {
                return Ok(credentials);
            }
        }
        Err(reqsign_core::Error::config_invalid("no source has credentials"))
    }
}

#[async_trait]
impl CredentialProvider for CredentialSources {
    type Credential = AwsCredential;

    async fn get_credential(&self) -> object_store::Result<Arc<AwsCredential>> {
        let mut last = self.last.lock().await;
        if let Some((credentials, refetch_at)) = &*last
            && Timestamp::now() < *refetch_at
        {
            return Ok(Arc::clone(credentials));
        }
        let found = self.fetch().await.map_err(|error| failure(with_context(&error)))?;
        let refetch_at = match found.expires_in {
            Some(end) => end - EXPIRY_MARGIN,
            None => Timestamp::now() + REREAD_INTERVAL,
        };
        let credentials = Arc::new(AwsCredential {
            key_id: found.access_key_id,
            secret_key: found.secret_access_key,
            token: found.session_token.filter(|token| !token.is_empty()),
        });
        *last = Some((Arc::clone(&credentials), refetch_at));
        Ok(credentials)
    }
}

fn invalid_settings(error: impl Into<BoxError>) -> Error {
    Error::new(ErrorKind::InvalidUrl, "the settings in ~/.aws or in AWS_… variables are invalid")
        .caused_by(error)
}

/// The text of an error with its causes and its context.
fn with_context(error: &reqsign_core::Error) -> String {
    let mut text = with_causes(error);
    // reqsign's hints do not fit our settings.
    for context in error.context().iter().filter(|context| !context.starts_with("hint")) {
        text.push_str(&format!("; {context}"));
    }
    text
}

/// The files, commands and hash functions of this machine.
#[derive(Debug)]
struct System;

impl FileRead for System {
    async fn file_read(&self, path: &str) -> reqsign_core::Result<Vec<u8>> {
        std::fs::read(path).map_err(|error| {
            let message = format!("the file {path} cannot be read");
            reqsign_core::Error::config_invalid(message).with_source(error)
        })
    }
}

impl CommandExecute for System {
    async fn command_execute<'a>(
        &'a self,
        program: &'a str,
        args: &'a [&'a str],
    ) -> reqsign_core::Result<CommandOutput> {
        let mut command = Command::new(program);
        command.args(args);
        let result = tokio::task::spawn_blocking(move || output_of(&mut command)).await;
        let failed = |error: &dyn std::fmt::Display| {
            let message = format!("the credential process {program:?} cannot run: {error}");
            reqsign_core::Error::unexpected(message)
        };
        result.map_err(|error| failed(&error))?.map_err(|error| failed(&error))
    }
}

/// As [`Command::output`], but also in a program that reaps all its children or ignores SIGCHLD, as many servers do.
///
/// The exit code is lost there. Like Python's `subprocess` we then assume a success, which is safe because the
/// output must still be a valid set of credentials.
fn output_of(command: &mut Command) -> io::Result<CommandOutput> {
    fn read_all(pipe: Option<impl Read>) -> io::Result<Vec<u8>> {
        let mut bytes = Vec::new();
        if let Some(mut pipe) = pipe {
            pipe.read_to_end(&mut bytes)?;
        }
        Ok(bytes)
    }

    let mut child =
        command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn()?;

    // Both pipes are read at once, or the child could block on the one that we are not reading.
    let errors = child.stderr.take();
    let errors = thread::Builder::new().spawn(move || read_all(errors));
    let stdout = read_all(child.stdout.take());

    let status = match child.wait() {
        Ok(status) => status.code().unwrap_or(-1),
        Err(error) if error.raw_os_error() == Some(rustix::io::Errno::CHILD.raw_os_error()) => 0,
        Err(error) => return Err(error),
    };
    let stderr = errors?.join().unwrap_or_else(|_| Ok(Vec::new()))?;
    Ok(CommandOutput { status, stdout: stdout?, stderr })
}

#[derive(Debug)]
struct Http(HttpClient);

impl HttpSend for Http {
    async fn http_send(
        &self,
        request: http::Request<Bytes>,
    ) -> reqsign_core::Result<http::Response<Bytes>> {
        let host = request.uri().host().unwrap_or_default().to_owned();
        let failed = |error| {
            let message = format!("no response from the credential service {host}");
            reqsign_core::Error::unexpected(message).with_source(error)
        };
        let (head, body) =
            self.0.execute(request.map(Into::into)).await.map_err(failed)?.into_parts();
        Ok(http::Response::from_parts(head, body.bytes().await.map_err(failed)?))
    }
}

/// Hash functions for signatures, and for the names of SSO's cache files.
impl CryptoProvider for System {
    fn sha1(&self, input: &[u8]) -> reqsign_core::Result<[u8; 20]> {
        to_array(digest::digest(&digest::SHA1_FOR_LEGACY_USE_ONLY, input).as_ref())
    }

    fn sha256(&self, input: &[u8]) -> reqsign_core::Result<[u8; 32]> {
        to_array(digest::digest(&digest::SHA256, input).as_ref())
    }

    fn hmac_sha1(&self, key: &[u8], input: &[u8]) -> reqsign_core::Result<[u8; 20]> {
        let key = hmac::Key::new(hmac::HMAC_SHA1_FOR_LEGACY_USE_ONLY, key);
        to_array(hmac::sign(&key, input).as_ref())
    }

    fn hmac_sha256(&self, key: &[u8], input: &[u8]) -> reqsign_core::Result<[u8; 32]> {
        to_array(hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, key), input).as_ref())
    }
}

fn to_array<const N: usize>(digest: &[u8]) -> reqsign_core::Result<[u8; N]> {
    let failed = |_| reqsign_core::Error::unexpected("a digest has an unexpected length");
    digest.try_into().map_err(failed)
}
