//! Reads the *profiles* of the AWS tools: named sets of settings in `~/.aws`.
//!
//! A profile has a section in each of two files, `config` and `credentials`. It may choose the
//! region and the server, hold keys, or lead to them through a role, single sign-on or a program.
//! `object_store` reads none of that, and `reqsign` does not show the parts that choose the server.
//!
//! We read the files and ask for roles ourselves, because a lock must go to the same server as the
//! user's boto3. `python/tests/test_botocore.py` compares the two on generated setups, and no crate that
//! we tried agrees on them. `rust-ini` 0.21 joins every indented line to the one before. `configparser`
//! 3.3 is closest, but takes `[ default ]` for `[default]` and a continued line in brackets for a
//! section, and accepts repeated sections. Amazon's `aws-runtime` needs Rust 1.94. The providers of
//! `reqsign` 4 send `AssumeRole` as a GET, refuse MinIO's role names, and split a `credential_process`
//! by other rules.

use std::path::{Path, PathBuf};

use crate::runtime::variables::Variables;
use crate::storage::cloud::aws::profile_secrets;
use crate::storage::cloud::aws::profile_syntax::{self, Quoting, Section};
use crate::storage::cloud::http::quoted_secrets;

/// Which profile a store uses, and where the files are.
#[derive(Clone, Debug)]
pub(super) struct ProfileChoice {
    name: String,
    /// The option or variable that names it. Without one, it is the profile `default`.
    named_by: Option<&'static str>,
    config_file: Option<PathBuf>,
    credentials_file: Option<PathBuf>,
    variables: Variables,
}

/// Tells a profile from those of other names or in other files.
#[derive(Clone, PartialEq, Eq, Hash)]
pub(super) struct ProfileId {
    name: String,
    files: [Option<PathBuf>; 2],
}

/// One of the two files in `~/.aws`.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum File {
    Config,
    Credentials,
}

/// The name of the store option that chooses a profile.
pub(super) const PROFILE_OPTION: &str = "aws_profile";

impl ProfileChoice {
    /// The profile that the `option` names, or else the environment.
    ///
    /// # Errors
    /// Two variables name different profiles, and the AWS tools do not agree on which of them wins.
    /// Or a variable has a path that we cannot follow.
    pub(super) fn new(option: Option<String>, variables: &Variables) -> Result<Self, String> {
        let variable = |name| variables.get(name).map(str::to_owned);
        let (name, named_by) =
            match (option, variable("AWS_PROFILE"), variable("AWS_DEFAULT_PROFILE")) {
                (Some(name), _, _) => (name, Some(PROFILE_OPTION)),
                (None, Some(one), Some(other)) if one != other => {
                    return Err(
                        "AWS_PROFILE and AWS_DEFAULT_PROFILE name different profiles: unset one \
                            of them"
                            .to_owned(),
                    );
                }
                (None, Some(name), _) => (name, Some("AWS_PROFILE")),
                (None, None, Some(name)) => (name, Some("AWS_DEFAULT_PROFILE")),
                (None, None, None) => ("default".to_owned(), None),
            };
        Ok(Self {
            name,
            named_by,
            config_file: file_path(variables, "AWS_CONFIG_FILE", "~/.aws/config")?,
            credentials_file: file_path(
                variables,
                "AWS_SHARED_CREDENTIALS_FILE",
                "~/.aws/credentials",
            )?,
            variables: variables.clone(),
        })
    }

    pub(super) fn name(&self) -> &str {
        &self.name
    }

    pub(super) fn id(&self) -> ProfileId {
        let files = [self.config_file.clone(), self.credentials_file.clone()];
        ProfileId { name: self.name.clone(), files }
    }

    /// Whether an option has named the profile, which then overrides credentials in variables.
    pub(super) fn is_option(&self) -> bool {
        self.named_by == Some(PROFILE_OPTION)
    }

    /// Reads the profile `name` from the files. One that does not exist is empty, and no error.
    ///
    /// # Errors
    /// A file is malformed.
    pub(super) fn load(&self, name: &str) -> Result<Profile, String> {
        let config_file = read(self.config_file.as_deref())?;
        let credentials = read(self.credentials_file.as_deref())?;

        let mut profile = Profile {
            name: name.to_owned(),
            config: section(&config_file, "profile", name),
            credentials: titled(credentials, name),
            services: None,
            sso_session: None,
            variables: self.variables.clone(),
        };
        let referred_to = |kind, key| section(&config_file, kind, profile.get(key)?);
        let services = referred_to("services", "services");
        let sso_session = referred_to("sso-session", "sso_session");
        profile.services = services.filter(|section| !section.is_empty());
        profile.sso_session = sso_session;
        Ok(profile)
    }

    /// Returns `message` without the secrets that it may quote from the files. We look at all their
    /// sections, because a profile can refer to others.
    pub(super) fn without_secrets(&self, message: &str) -> String {
        let mut secrets = Vec::new();
        for path in [&self.config_file, &self.credentials_file] {
            // The error for a malformed file quotes nothing.
            for (_, section) in read(path.as_deref()).unwrap_or_default() {
                for (key, value) in &section {
                    secrets.extend(profile_secrets::in_value(key, value));
                }
            }
        }
        quoted_secrets::hide(&secrets, message)
    }

    /// Checks that the chosen `profile` exists, if the user has named it. An absent default profile
    /// is normal, as on a host with a role.
    pub(super) fn require(&self, profile: &Profile) -> Result<(), String> {
        match self.named_by {
            Some(origin) if !profile.exists() => {
                Err(format!("~/.aws has no profile {:?}: check {origin}", self.name))
            }
            _ => Ok(()),
        }
    }
}

/// One profile. It has no `Debug`, because it may hold secrets.
pub(super) struct Profile {
    name: String,
    config: Option<Section>,
    credentials: Option<Section>,
    /// The section to which the key `services` refers, with an endpoint for each service.
    services: Option<Section>,
    /// The section to which the key `sso_session` refers.
    sso_session: Option<Section>,
    /// They override some keys.
    variables: Variables,
}

impl Profile {
    pub(super) fn name(&self) -> &str {
        &self.name
    }

    pub(super) fn exists(&self) -> bool {
        self.config.is_some() || self.credentials.is_some()
    }

    /// The value of a key, from the file `credentials` or else from `config`. As for boto3, a key
    /// with an empty value is there, and hides the one in the other file.
    pub(super) fn get(&self, key: &str) -> Option<&str> {
        value_in(self.credentials.as_ref(), key).or(value_in(self.config.as_ref(), key))
    }

    pub(super) fn has(&self, key: &str) -> bool {
        self.get(key).is_some()
    }

    pub(super) fn get_in(&self, file: File, key: &str) -> Option<&str> {
        let section = match file {
            File::Config => &self.config,
            File::Credentials => &self.credentials,
        };
        value_in(section.as_ref(), key)
    }

    /// The value of a key in the indented lines below `s3 =`.
    pub(super) fn get_for_s3(&self, key: &str) -> Option<&str> {
        profile_syntax::value_in_table(self.get("s3")?, key)
    }

    /// The value of a key in the section of the profile's session of single sign-on.
    pub(super) fn get_for_sso_session(&self, key: &str) -> Option<&str> {
        value_in(self.sso_session.as_ref(), key)
    }

    /// The endpoint for one service, such as `s3`, or else that for all services.
    ///
    /// # Errors
    /// The profile refers to a section of services that is missing, and may have had the endpoint.
    pub(super) fn endpoint(&self, service: &str) -> Result<Option<&str>, String> {
        if let (Some(name), None) = (self.get("services"), &self.services) {
            let name = quoted_secrets::hide(&profile_secrets::in_value("services", name), name);
            return Err(format!("~/.aws/config has no section [services {name}] with settings"));
        }
        let table = value_in(self.services.as_ref(), service);
        let for_service =
            table.and_then(|table| profile_syntax::value_in_table(table, "endpoint_url"));
        let candidates = [for_service, self.get("endpoint_url")];
        Ok(candidates.into_iter().flatten().find(|endpoint| !endpoint.is_empty()))
    }

    /// A setting from its variable (`AWS_` and the key in capitals) or else from its key. As for
    /// boto3, even an empty variable wins.
    pub(super) fn setting(&self, key: &str) -> Option<String> {
        let variable = self.variables.exact(&format!("AWS_{}", key.to_ascii_uppercase()));
        variable.or(self.get(key)).map(str::to_owned)
    }

    /// Whether a [`setting`](Self::setting) is on.
    pub(super) fn is_on(&self, key: &str) -> bool {
        self.setting(key).is_some_and(|value| is_true(&value))
    }
}

/// The AWS tools know only this one way to turn a switch on.
pub(super) fn is_true(value: &str) -> bool {
    value.eq_ignore_ascii_case("true")
}

/// The program and the arguments of a `credential_process`, or `None` if a quote is not closed.
pub(super) fn command_words(command: &str) -> Option<Vec<String>> {
    profile_syntax::words(command, if cfg!(windows) { Quoting::Windows } else { Quoting::Posix })
}

/// A file of boto 2 or of the first tools for EC2 that has keys. boto3 still prefers those keys to
/// the role of the host.
///
/// # Errors
/// Such a file is malformed.
pub(super) fn obsolete_file_with_keys(variables: &Variables) -> Result<Option<String>, String> {
    if let Some(path) = variables.get("AWS_CREDENTIAL_FILE") {
        return Ok(Some(path.to_owned()));
    }
    let paths = match variables.exact("BOTO_CONFIG") {
        Some(path) => vec![path.to_owned()],
        None => vec!["/etc/boto.cfg".to_owned(), "~/.boto".to_owned()],
    };
    for path in paths {
        let keys = titled(read(with_home(variables, &path).as_deref())?, "Credentials");
        if keys.is_some_and(|keys| keys.contains_key("aws_access_key_id")) {
            return Ok(Some(path));
        }
    }
    Ok(None)
}

/// The path in a variable, or else the `default`. An empty variable names no file.
///
/// # Errors
/// boto3 would expand a variable or another user's home in the path. If we just found no file there,
/// we would go on to another server or identity.
fn file_path(variables: &Variables, name: &str, default: &str) -> Result<Option<PathBuf>, String> {
    let text = variables.exact(name).unwrap_or(default);
    let path = with_home(variables, text);
    let has_variable = text.contains('$') || (cfg!(windows) && text.contains('%'));
    if let Some(path) = &path
        && (has_variable || path.to_string_lossy().starts_with('~'))
        && !path.exists()
    {
        return Err(format!("leaselock expands no $NAME or ~USER in {name}: write the full path"));
    }
    Ok(path)
}

/// Replaces a leading `~/` by the home. Returns `None` if that is needed, and there is none.
fn with_home(variables: &Variables, path: &str) -> Option<PathBuf> {
    // On Windows, a backslash may follow the tilde.
    match path.strip_prefix('~').and_then(|rest| rest.strip_prefix(std::path::is_separator)) {
        Some(below_home) => Some(variables.home()?.join(below_home)),
        None => Some(path.into()),
    }
}

/// The sections of a file. As for the AWS tools, one that cannot be read is empty.
fn read(path: Option<&Path>) -> Result<Vec<(String, Section)>, String> {
    let Some(path) = path else { return Ok(Vec::new()) };
    let Ok(bytes) = std::fs::read(path) else { return Ok(Vec::new()) };
    profile_syntax::sections(&String::from_utf8_lossy(&bytes)).map_err(|malformed| {
        format!("{} is malformed: line {} {}", path.display(), malformed.line, malformed.fault)
    })
}

/// The section with exactly this title.
fn titled(file: Vec<(String, Section)>, title: &str) -> Option<Section> {
    let (_, section) = file.into_iter().find(|(other, _)| other == title)?;
    Some(section)
}

/// The section `[KIND NAME]` of the file `config`. A name with spaces is written in quotes. Of
/// several spellings, such as `[default]` and `[profile default]`, only the last one counts.
fn section(file: &[(String, Section)], kind: &str, name: &str) -> Option<Section> {
    let is_wanted = |title: &str| {
        if title == "default" {
            return kind == "profile" && name == "default";
        }
        // boto3 looks only at the beginning, and so also takes `[profiles NAME]`.
        let words = profile_syntax::words(title, Quoting::Posix).unwrap_or_default();
        title.starts_with(kind) && words.len() == 2 && words[1] == name
    };
    let (_, section) = file.iter().rfind(|(title, _)| is_wanted(title))?;
    Some(section.clone())
}

fn value_in<'a>(section: Option<&'a Section>, key: &str) -> Option<&'a str> {
    section?.get(key).map(String::as_str)
}
