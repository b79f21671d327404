//! Finds credentials and the region where the AWS tools find them.
//!
//! Users expect that leaselock works wherever `aws s3 ls` does, but `object_store` does not read
//! `~/.aws`. A *profile* there is a named set of settings, which may hold keys, or lead to them
//! through a role, single sign-on or a `credential_process`. After the profile, we try a web
//! identity and the metadata services of containers and hosts.
//!
//! The library `reqsign` knows all these formats, but does no I/O of its own. The second half of
//! this file gives it files, commands, HTTP and hash functions.

use std::collections::HashMap;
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
use crate::storage::cloud::credentials::credential_error;
use crate::storage::cloud::settings::{Settings, is_http};
use crate::storage::transport::error::BoxError;
use crate::storage::transport::hints::plain_http;
use crate::types::error::{Error, ErrorKind, Result, with_causes};

/// The hint for a person without credentials.
pub(super) const CREDENTIAL_HELP: &str = "set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or \
     AWS_PROFILE to a profile in ~/.aws (`aws configure list-profiles`); leaselock also reads web \
     identities, and the roles of EC2, ECS and EKS";

/// We fetch new credentials this long before the old ones expire, so that a short outage of their
/// source can be bridged with the old ones. It must not be less than `VALID_FOR` in
/// `credentials.rs`, for which the old ones are taken to be valid.
const EXPIRY_MARGIN: Duration = Duration::from_secs(5 * 60);
/// How often credentials without an expiry are read again, since login tools replace them. A
/// shorter interval would notice that sooner, but run a `credential_process` more often.
const REREAD_INTERVAL: Duration = Duration::from_secs(10 * 60);

/// We take a profile without any of these keys for one that does not exist, because `reqsign`
/// returns an empty profile for an unknown name.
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

/// All sources of credentials, other than keys in the settings.
#[derive(Debug)]
pub(super) struct CredentialSources {
    /// The variables and the I/O with which `reqsign` works.
    context: Context,
    /// Locked during a fetch, so that concurrent callers share it.
    current: Mutex<Option<CurrentCredentials>>,
}

#[derive(Debug)]
struct CurrentCredentials {
    credentials: Arc<AwsCredential>,
    refetch_at: Timestamp,
}

type Source = Box<dyn ProvideCredentialDyn<Credential = aws::Credential>>;

impl CredentialSources {
    /// Prepares the sources without asking any. The `settings`, and the `profile` that an option
    /// has named, override the environment.
    ///
    /// # Errors
    /// The settings do not make an HTTP client.
    pub(super) fn open(
        settings: &Settings<AmazonS3ConfigKey>,
        profile: Option<String>,
        clock: &Arc<dyn Clock>,
    ) -> Result<Self> {
        // Token services are reached like the store, such as through the same proxy.
        let mut options = ClientOptions::new();
        for setting in settings.iter() {
            // Only these settings are about the HTTP client. The others reach `reqsign` as
            // variables.
            if let AmazonS3ConfigKey::Client(key) = setting.key {
                options = options.with_config(key, &setting.value);
            }
        }
        // Metadata services speak plain HTTP, whatever the user allows for the store.
        let connector = CredentialConnector::new(Arc::clone(clock));
        let client = connector.connect(&options.with_allow_http(true)).map_err(invalid_settings)?;

        let envs = effective_variables(settings, profile);
        let context = Context::new()
            .with_env(StaticEnv { home_dir: OsEnv.home_dir(), envs })
            .with_file_read(System)
            .with_command_execute(System)
            .with_http_send(Http { client })
            .with_crypto(System);
        Ok(Self { context, current: Mutex::default() })
    }

    /// Gives the builder the profile's region and endpoint, unless the settings have their own.
    ///
    /// # Errors
    /// The files in `~/.aws` are invalid.
    pub(super) fn add_profile(
        &self,
        mut builder: AmazonS3Builder,
        settings: &Settings<AmazonS3ConfigKey>,
    ) -> Result<AmazonS3Builder> {
        // Opening a store is not async. This future only reads files, which `System` does without
        // waiting, so it is ready at once. The `else` is merely defensive.
        let Some(profile) = self.load_profile().now_or_never() else { return Ok(builder) };
        let profile = profile.map_err(invalid_settings)?;

        // The builder has the settings already, and a value from the profile would override them.
        // Each has two names, and either one counts.
        let has_region = settings.contains("aws_region") || settings.contains("aws_default_region");
        if !has_region && let Some(region) = profile.get("region") {
            builder = builder.with_region(region);
        }

        let has_endpoint =
            settings.contains("aws_endpoint") || settings.contains("aws_endpoint_url_s3");
        if !has_endpoint && let Some(endpoint) = profile.get("endpoint_url") {
            // This value has not been validated with the settings. `object_store` would panic on a
            // malformed one, and fail every request to one with plain HTTP.
            if !is_http(endpoint) {
                let message = "endpoint_url must be an address such as https://store.example";
                return Err(invalid_settings(message));
            }
            if endpoint.starts_with("http:") && !settings.is_on("allow_http") {
                return Err(plain_http(endpoint));
            }
            builder = builder.with_endpoint(endpoint);
        }
        Ok(builder)
    }

    /// Reads the profile that the option or `AWS_PROFILE` names, or else the default one. Each call
    /// reads the files again, so that a later fetch sees what a login tool has changed. A profile
    /// that does not exist is empty, and no error.
    async fn load_profile(&self) -> reqsign_core::Result<aws::Profile> {
        aws::SharedConfig::new().load(&self.context).await
    }

    /// Asks one source after the other, until one has credentials.
    async fn fetch(&self) -> reqsign_core::Result<aws::Credential> {
        let profile = self.load_profile().await?;

        // With a mistyped profile, we would go on to the host's role, and act as somebody else. If
        // no profile is named, an empty default one is normal, as on a host with a role.
        let is_empty = PROFILE_KEYS.iter().all(|key| profile.get(key).is_none());
        if is_empty && self.context.env_var("AWS_PROFILE").is_some() {
            let message = format!("~/.aws has no profile {:?}: check AWS_PROFILE", profile.name());
            return Err(reqsign_core::Error::config_invalid(message));
        }

        for source in self.sources(&profile) {
            // A source that is not configured returns `None`. One that is configured and fails ends
            // the search, or we would act as another identity than the user means.
            if let Some(credentials) = source.provide_credential_dyn(&self.context).await? {
                return Ok(credentials);
            }
        }
        // We get here only if a variable has turned off the host's metadata service. Otherwise a
        // host without credentials ends above, with the error of that last source.
        Err(reqsign_core::Error::config_invalid("no source has credentials"))
    }

    /// The sources in the order in which we ask them.
    fn sources(&self, profile: &aws::Profile) -> Vec<Source> {
        // Of reqsign's own chain we keep what reads `~/.aws`, and add the other sources ourselves.
        // The chain would pass over one of those that fails, and we would act as whoever comes
        // next. Keys in the environment are settings, and are not looked for here.
        let files = aws::DefaultCredentialProvider::builder()
            .no_env()
            .no_web_identity()
            .no_process()
            .no_ecs()
            .no_imds();
        let mut sources: Vec<Source> = vec![Box::new(files.build())];

        // This only saves work: without the key, the source would read the file again and find
        // nothing.
        if profile.get("credential_process").is_some() {
            sources.push(Box::new(aws::ProcessCredentialProvider::new()));
        }
        sources.push(Box::new(aws::AssumeRoleWithWebIdentityCredentialProvider::new()));
        sources.push(Box::new(aws::ECSCredentialProvider::new()));

        // The host's metadata service comes last, since only a timeout may show that there is none.
        let mut host = aws::IMDSv2CredentialProvider::new();
        // Some metadata services know only version 1 of the protocol, which has no session token
        // and is less safe. As in `object_store`, the user has to ask for it. Any value but `false`
        // does, even `0`.
        if self.context.env_var("AWS_IMDSV1_FALLBACK").is_some_and(|on| on != "false") {
            host = host.with_imdsv1_fallback();
        }
        sources.push(Box::new(host));
        sources
    }
}

#[async_trait]
impl CredentialProvider for CredentialSources {
    type Credential = AwsCredential;

    /// This is called for every request, so it answers from memory until a refetch is due. A failed
    /// fetch is returned as an error, and the next call tries again. It is `CachedCredentials`,
    /// around this provider, that falls back to the old ones.
    async fn get_credential(&self) -> object_store::Result<Arc<AwsCredential>> {
        let mut current = self.current.lock().await;
        if let Some(current) = &*current
            && Timestamp::now() < current.refetch_at
        {
            return Ok(Arc::clone(&current.credentials));
        }

        let found = self.fetch().await.map_err(|error| credential_error(with_context(&error)))?;
        // Despite its name, `expires_in` is a point in time. If it is nearer than the margin, the
        // refetch is due at once, so each request asks the source until that has newer credentials.
        let refetch_at = match found.expires_in {
            Some(expiry) => expiry - EXPIRY_MARGIN,
            None => Timestamp::now() + REREAD_INTERVAL,
        };
        let credentials = Arc::new(AwsCredential {
            key_id: found.access_key_id,
            secret_key: found.secret_access_key,
            // An empty token means none, and must not be sent as a header.
            token: found.session_token.filter(|token| !token.is_empty()),
        });

        *current = Some(CurrentCredentials { credentials: Arc::clone(&credentials), refetch_at });
        Ok(credentials)
    }
}

/// The environment that `reqsign` is to see. It reads only variables, so our settings and the
/// `profile` from the options have to become variables too.
fn effective_variables(
    settings: &Settings<AmazonS3ConfigKey>,
    profile: Option<String>,
) -> HashMap<String, String> {
    let mut variables = OsEnv.vars();
    for setting in settings.iter() {
        variables.insert(setting.name.to_uppercase(), setting.value.clone());
    }
    // `object_store` and the AWS tools have different names for this one.
    if let Some(endpoint) = settings.get("aws_metadata_endpoint") {
        variables.insert("AWS_EC2_METADATA_SERVICE_ENDPOINT".to_owned(), endpoint.to_owned());
    }

    // As in the settings, white space around a value is dropped, and an empty value is unset.
    // Otherwise `reqsign` would look for a profile or a file with an empty name.
    for value in variables.values_mut() {
        *value = value.trim().to_owned();
    }
    variables.retain(|_, value| !value.is_empty());

    // `AWS_DEFAULT_PROFILE` is the older name, which the command `aws` still reads, and without
    // which we would use the default profile. `reqsign` gets it under the newer name, unless that
    // is set too. The option wins over both.
    if let Some(older) = variables.get("AWS_DEFAULT_PROFILE").cloned() {
        variables.entry("AWS_PROFILE".to_owned()).or_insert(older);
    }
    if let Some(profile) = profile {
        variables.insert("AWS_PROFILE".to_owned(), profile);
    }
    variables
}

/// The error for a profile or client settings with which the store cannot be opened. Its kind is
/// `InvalidUrl`, which also covers a store's options.
fn invalid_settings(error: impl Into<BoxError>) -> Error {
    Error::new(ErrorKind::InvalidUrl, "the settings in ~/.aws or in AWS_… variables are invalid")
        .caused_by(error)
}

/// The text of an error with its causes and its *context*, which is the notes that `reqsign`
/// attaches to an error beside its message.
fn with_context(error: &reqsign_core::Error) -> String {
    let mut text = with_causes(error);
    // reqsign's own hints would send the user to settings that we do not have.
    for context in error.context().iter().filter(|context| !context.starts_with("hint")) {
        text.push_str(&format!("; {context}"));
    }
    text
}

/// The files, commands and hash functions of this host.
#[derive(Debug)]
struct System;

impl FileRead for System {
    /// Reads a file for `reqsign`, such as `~/.aws/config` or a token. It blocks on purpose: these
    /// files are small, and `add_profile`, which cannot await, would skip the profile if the read
    /// were not ready at once.
    async fn file_read(&self, path: &str) -> reqsign_core::Result<Vec<u8>> {
        std::fs::read(path).map_err(|error| {
            let message = format!("the file {path} cannot be read");
            reqsign_core::Error::config_invalid(message).with_source(error)
        })
    }
}

impl CommandExecute for System {
    /// Runs a profile's `credential_process`, which prints credentials. A failing exit code is no
    /// error here, but a part of the output that `reqsign` judges. If this future is dropped, the
    /// program runs on.
    async fn command_execute<'a>(
        &'a self,
        program: &'a str,
        args: &'a [&'a str],
    ) -> reqsign_core::Result<CommandOutput> {
        let mut command = Command::new(program);
        command.args(args);

        // The program may take long, and must not block the thread that renews leases.
        let result = tokio::task::spawn_blocking(move || output_of(&mut command)).await;

        let failed = |error: &dyn std::fmt::Display| {
            let message = format!("the credential process {program:?} cannot run: {error}");
            reqsign_core::Error::unexpected(message)
        };
        match result {
            Ok(Ok(output)) => Ok(output),
            Ok(Err(io_error)) => Err(failed(&io_error)),
            // The task has panicked, or the runtime is shutting down.
            Err(join_error) => Err(failed(&join_error)),
        }
    }
}

/// As [`Command::output`], but it also works in a program that reaps all its children or ignores
/// SIGCHLD, as many servers do.
///
/// The exit code is lost there. Like Python's `subprocess` we then assume a success, which is safe
/// because the output must still be a valid set of credentials.
fn output_of(command: &mut Command) -> io::Result<CommandOutput> {
    fn read_all(pipe: Option<impl Read>) -> io::Result<Vec<u8>> {
        let mut bytes = Vec::new();
        // Both pipes are requested below, so there always is one.
        if let Some(mut pipe) = pipe {
            pipe.read_to_end(&mut bytes)?;
        }
        Ok(bytes)
    }

    let mut child =
        command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn()?;

    // Both pipes are read at once, or the child could block on the one that we are not reading.
    let stderr_pipe = child.stderr.take();
    let stderr_reader = thread::Builder::new().spawn(move || read_all(stderr_pipe));
    let stdout = read_all(child.stdout.take());

    // We report errors of the pipes only after the wait, so that no zombie is left behind.
    let status = match child.wait() {
        // A child that a signal has ended has no code. Any but zero makes `reqsign` report a
        // failure, instead of reading output that may be cut short.
        Ok(status) => status.code().unwrap_or(-1),
        // `ECHILD`: the child has been reaped already, and its exit code is lost.
        Err(error) if error.raw_os_error() == Some(rustix::io::Errno::CHILD.raw_os_error()) => 0,
        Err(error) => return Err(error),
    };
    // The join fails only if the reader has panicked. The credentials are in the other pipe.
    let stderr = stderr_reader?.join().unwrap_or_else(|_| Ok(Vec::new()))?;
    Ok(CommandOutput { status, stdout: stdout?, stderr })
}

/// Sends the requests of `reqsign` to token services and metadata services.
#[derive(Debug)]
struct Http {
    client: HttpClient,
}

impl HttpSend for Http {
    /// Sends the request once, and receives the whole body. A status such as 403 is no error here,
    /// since `reqsign` judges it. Our message names only the host, which tells the user which
    /// source of credentials is down.
    async fn http_send(
        &self,
        request: http::Request<Bytes>,
    ) -> reqsign_core::Result<http::Response<Bytes>> {
        let host = request.uri().host().unwrap_or_default().to_owned();
        let failed = |error| {
            let message = format!("no response from the credential service {host}");
            reqsign_core::Error::unexpected(message).with_source(error)
        };

        let response = self.client.execute(request.map(Into::into)).await.map_err(failed)?;
        let (head, body) = response.into_parts();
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

/// Turns a digest of `ring` into the array that `reqsign` expects. Each algorithm has a fixed
/// length, so the error is merely defensive.
fn to_array<const N: usize>(digest: &[u8]) -> reqsign_core::Result<[u8; N]> {
    let failed = |_| reqsign_core::Error::unexpected("a digest has an unexpected length");
    digest.try_into().map_err(failed)
}
