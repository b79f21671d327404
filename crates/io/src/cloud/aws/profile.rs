//! Reads AWS *profiles*, the named sets of settings in `~/.aws`.
//!
//! A profile has a section in each of two files, `config` and `credentials`. It can select the
//! region and the server, and can either hold keys or obtain them through a role, SSO or an
//! external program. `object_store` doesn't read profiles, and `reqsign` doesn't expose the
//! settings that select the server.
//!
//! We parse the files and assume roles ourselves, because a lock must use the same server as the
//! user's boto3. `python/tests/test_botocore.py` compares us with boto3 on generated
//! configurations. None of the crates we tried matches boto3 on those:
//!
//! - `rust-ini` 0.21 joins every indented line to the previous one.
//! - `configparser` 3.3 comes closest, but reads `[ default ]` as `[default]`, treats a
//!   continuation line in brackets as a section header, and accepts duplicate sections.
//! - The providers in `reqsign` 4 send `AssumeRole` as a GET, reject MinIO's role names, and split
//!   a `credential_process` into arguments differently.

use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use crate::cloud::aws::profile_syntax::{self, ProfileFile, Quoting, Section, without_comment};
use crate::cloud::settings::without_quotes;
use crate::config::{paths, text_file};
use crate::runtime::variables::Variables;
use crate::secrets::values::{hide, of_profile_value};

/// The size limit of a file in `~/.aws`, in bytes. It leaves room for tens of thousands of profiles.
const MAX_FILE_SIZE: u64 = 16 << 20;

/// The profile that a store uses, and the paths of the files to read it from.
#[derive(Clone, Debug)]
pub(super) struct ProfileChoice {
    name: String,
    /// The option or variable that named the profile. `None` if we fell back to `default`.
    named_by: Option<&'static str>,
    config_file: Option<PathBuf>,
    credentials_file: Option<PathBuf>,
    variables: Variables,
}

/// Identifies a profile by its name and the files that it's read from.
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

/// The name of the store option that selects a profile.
pub(super) const PROFILE_OPTION: &str = "aws_profile";

impl ProfileChoice {
    /// Selects the profile named by `option`, falling back to the environment.
    ///
    /// # Errors
    /// Fails if `AWS_PROFILE` and `AWS_DEFAULT_PROFILE` name different profiles, since the AWS
    /// tools disagree on which one wins. Also fails if a variable holds a path that can't be
    /// expanded.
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

    /// Whether the profile was named by an option. If so, it overrides credentials in environment
    /// variables.
    pub(super) fn is_option(&self) -> bool {
        self.named_by == Some(PROFILE_OPTION)
    }

    /// Reads the profile `name` from the files. Returns an empty profile if it doesn't exist.
    ///
    /// # Errors
    /// Fails if a file is malformed or too large.
    pub(super) fn load(&self, name: &str) -> Result<Profile, String> {
        let config_file = read(self.config_file.as_deref())?;
        let credentials = read(self.credentials_file.as_deref())?;

        let mut profile = Profile {
            name: name.to_owned(),
            config: section(&config_file, "profile", name),
            credentials: credentials.last_section(|title| title == name),
            services: None,
            sso_session: None,
            variables: self.variables.clone(),
        };
        let referred_to = |kind, key| {
            let name = profile.get(key)?;
            let exact = section(&config_file, kind, name);
            exact.or_else(|| section(&config_file, kind, without_comment(name)))
        };
        let services = referred_to("services", "services");
        let sso_session = referred_to("sso-session", "sso_session");
        profile.services = services.filter(|section| !section.is_empty());
        profile.sso_session = sso_session;
        Ok(profile)
    }

    /// Redacts from `message` any secrets that it quotes from the files. Checks every section,
    /// because a profile can refer to other profiles.
    pub(super) fn without_secrets(&self, message: &str) -> String {
        let mut secrets = Vec::new();
        for path in [&self.config_file, &self.credentials_file] {
            // A malformed file can be skipped, because its error doesn't quote any content.
            for (key, value) in read(path.as_deref()).unwrap_or_default().entries() {
                secrets.extend(of_profile_value(key, value));
            }
        }
        hide(&secrets, message)
    }

    /// Checks that `profile` exists, if the user named it explicitly. It's normal for the default
    /// profile to be missing, for example on a host that has a role.
    pub(super) fn require(&self, profile: &Profile) -> Result<(), String> {
        match self.named_by {
            Some(origin) if !profile.exists() => {
                Err(format!("~/.aws has no profile {:?}: check {origin}", self.name))
            }
            _ => Ok(()),
        }
    }
}

/// A single profile. Doesn't implement `Debug`, because it may hold secrets.
pub(super) struct Profile {
    name: String,
    config: Option<Section>,
    credentials: Option<Section>,
    /// The section named by the `services` key, which holds per-service endpoints.
    services: Option<Section>,
    /// The section named by the `sso_session` key.
    sso_session: Option<Section>,
    /// Environment variables, which override some of the keys.
    variables: Variables,
}

impl Profile {
    pub(super) fn name(&self) -> &str {
        &self.name
    }

    pub(super) fn exists(&self) -> bool {
        self.config.is_some() || self.credentials.is_some()
    }

    /// Looks up `key` in the `credentials` file, then in `config`. As in boto3, a key with an empty
    /// value counts as present, and shadows the key in the other file.
    pub(super) fn get(&self, key: &str) -> Option<&str> {
        value_in(self.credentials.as_ref(), key).or(value_in(self.config.as_ref(), key))
    }

    /// Like [`get`](Self::get), for a value that can't contain spaces or quotes. Removes the quotes
    /// around it, and a comment after it.
    pub(super) fn get_word(&self, key: &str) -> Option<&str> {
        self.get(key).map(without_comment).map(without_quotes)
    }

    /// Like [`get`](Self::get), for a file's path. Removes a comment unless it's part of the name.
    pub(super) fn get_path(&self, key: &str) -> Option<&str> {
        self.get(key)
            .map(|path| if Path::new(path).exists() { path } else { without_comment(path) })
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

    /// Looks up `key` in the indented block under `s3 =`.
    pub(super) fn get_for_s3(&self, key: &str) -> Option<&str> {
        profile_syntax::value_in_table(self.get("s3")?, key)
    }

    /// Returns each `endpoint_url` under `s3 =` or `s3api =`, and the name of its block. The AWS CLI
    /// uses these if it has the endpoint plugin, and the SDKs never do.
    pub(super) fn plugin_endpoints(&self) -> impl Iterator<Item = (&'static str, &str)> {
        ["s3", "s3api"].into_iter().filter_map(|block| {
            let endpoint = profile_syntax::value_in_lines(self.get(block)?, "endpoint_url")?;
            if endpoint.is_empty() { None } else { Some((block, without_comment(endpoint))) }
        })
    }

    /// Looks up `key` in the profile's `sso-session` section.
    pub(super) fn get_for_sso_session(&self, key: &str) -> Option<&str> {
        value_in(self.sso_session.as_ref(), key)
    }

    /// Returns the endpoint for `service` (such as `s3`), falling back to the one for all services.
    ///
    /// # Errors
    /// Fails if the profile refers to a missing `services` section, which might have held the
    /// endpoint.
    pub(super) fn endpoint(&self, service: &str) -> Result<Option<&str>, String> {
        if let (Some(name), None) = (self.get("services"), &self.services) {
            let name = hide(&of_profile_value("services", name), name);
            return Err(format!("~/.aws/config has no section [services {name}] with settings"));
        }
        let table = value_in(self.services.as_ref(), service);
        let for_service =
            table.and_then(|table| profile_syntax::value_in_table(table, "endpoint_url"));
        let candidates = [for_service, self.get("endpoint_url")];
        Ok(candidates.into_iter().flatten().map(without_comment).find(|url| !url.is_empty()))
    }

    /// Looks up a setting in its environment variable (`AWS_` plus the key in uppercase), then in
    /// the profile. As in boto3, the variable wins even if it's empty.
    pub(super) fn setting(&self, key: &str) -> Option<String> {
        let variable = self.variables.exact(&format!("AWS_{}", key.to_ascii_uppercase()));
        variable.or(self.get(key)).map(str::to_owned)
    }

    /// Whether a boolean [`setting`](Self::setting) is enabled. As in boto3, `true # comment` isn't,
    /// or we could use another server than it does.
    pub(super) fn is_on(&self, key: &str) -> bool {
        self.setting(key).is_some_and(|value| is_true(&value))
    }
}

/// Parses a boolean the way the AWS tools do: only `true` enables a setting.
pub(super) fn is_true(value: &str) -> bool {
    value.eq_ignore_ascii_case("true")
}

/// Splits a `credential_process` into the program and its arguments. Returns `None` if a quote
/// isn't closed.
pub(super) fn command_words(command: &str) -> Option<Vec<String>> {
    profile_syntax::words(command, if cfg!(windows) { Quoting::Windows } else { Quoting::Posix })
}

/// Returns the `[Credentials]` section of boto 2's configuration, if it has keys. boto3 still
/// prefers those keys to the host's role.
///
/// # Errors
/// Fails if such a file is malformed or too large.
pub(super) fn boto_keys(variables: &Variables) -> Result<Option<Section>, String> {
    let files = match variables.exact("BOTO_CONFIG") {
        Some(file) => vec![file],
        None => vec!["/etc/boto.cfg", "~/.boto"],
    };
    for file in files {
        let file = read(expanded(variables, file).as_deref())?;
        let keys = file.last_section(|title| title == "Credentials");
        if keys.as_ref().is_some_and(|keys| keys.contains_key("aws_access_key_id")) {
            return Ok(keys);
        }
    }
    Ok(None)
}

/// Returns the file that `path` names, as written if that exists, and otherwise after expansion.
pub(super) fn expanded(variables: &Variables, path: &str) -> Option<PathBuf> {
    if let Some(below_home) = path.strip_prefix("~/")
        && let Some(file) = variables.home().map(|home| home.join(below_home))
        && file.exists()
    {
        return Some(file);
    }
    if !path.starts_with("~/") && Path::new(path).exists() {
        return Some(path.into());
    }
    paths::expand(variables, path)
}

/// Returns the path in the variable `name`, or `default` if it's unset. An empty variable means no
/// file.
///
/// # Errors
/// Fails if the path has a `$NAME` or `~USER` that doesn't exist. Treating the file as missing would
/// make us fall through to a different server or identity.
fn file_path(variables: &Variables, name: &str, default: &str) -> Result<Option<PathBuf>, String> {
    let text = variables.exact(name).unwrap_or(default);
    let path = expanded(variables, text);
    let only_lacks_home = text.starts_with("~/") && variables.home().is_none();
    if path.is_none() && !only_lacks_home {
        return Err(format!(
            "{name} has a $NAME or ~USER that does not exist: write the full path"
        ));
    }
    Ok(path)
}

/// Reads and parses a file. Like the AWS tools, treats an unreadable file as empty.
fn read(path: Option<&Path>) -> Result<ProfileFile, String> {
    let Some(path) = path else { return Ok(ProfileFile::default()) };
    let bytes =
        fs::File::open(path).and_then(|file| text_file::read_unvalidated(file, MAX_FILE_SIZE));
    let bytes = match bytes {
        Ok(bytes) => bytes,
        Err(error) if error.kind() == ErrorKind::FileTooLarge => {
            return Err(format!("the file {} cannot be read: {error}", path.display()));
        }
        Err(_) => return Ok(ProfileFile::default()),
    };
    // A letter in another encoding does no harm in a comment, or in a profile that we don't use.
    profile_syntax::parse(&String::from_utf8_lossy(&bytes)).map_err(|malformed| {
        format!("{} is malformed: line {} {}", path.display(), malformed.line, malformed.fault)
    })
}

/// Returns the section `[KIND NAME]` of the `config` file. A name that contains spaces is quoted.
/// If the section appears under several spellings, such as `[default]` and `[profile default]`,
/// only the last one is used.
fn section(file: &ProfileFile, kind: &str, name: &str) -> Option<Section> {
    let is_wanted = |title: &str| {
        if title == "default" {
            return kind == "profile" && name == "default";
        }
        // boto3 only checks how the title starts, so it also accepts `[profiles NAME]`.
        let words = profile_syntax::words(title, Quoting::Posix).unwrap_or_default();
        title.starts_with(kind) && words.len() == 2 && words[1] == name
    };
    file.last_section(is_wanted)
}

fn value_in<'a>(section: Option<&'a Section>, key: &str) -> Option<&'a str> {
    section?.get(key).map(String::as_str)
}
