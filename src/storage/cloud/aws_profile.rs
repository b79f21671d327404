//! Reads the *profiles* of the AWS tools: named sets of settings in `~/.aws`.
//!
//! A profile has a section in each of two files, `config` and `credentials`. It may choose the
//! region and the server, hold keys, or lead to them through a role, single sign-on or a program.
//! `object_store` reads none of that, and `reqsign` does not show the parts that choose the server.

use std::path::PathBuf;

use ini::{Ini, ParseOption, Properties};

use crate::storage::cloud::settings::variable;

/// Which profile a store uses, and where the files are.
#[derive(Clone, Debug)]
pub(super) struct ProfileChoice {
    name: String,
    /// The option or variable that names it. Without one, it is the profile `default`.
    named_by: Option<&'static str>,
    config_file: Option<PathBuf>,
    credentials_file: Option<PathBuf>,
}

/// The name of the store option that chooses a profile.
pub(super) const PROFILE_OPTION: &str = "aws_profile";

impl ProfileChoice {
    /// The profile that the `option` names, or else the environment.
    ///
    /// # Errors
    /// Two variables name different profiles. The AWS tools do not agree on which of them wins.
    pub(super) fn new(option: Option<String>) -> Result<Self, String> {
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
            config_file: file_path("AWS_CONFIG_FILE", "~/.aws/config"),
            credentials_file: file_path("AWS_SHARED_CREDENTIALS_FILE", "~/.aws/credentials"),
        })
    }

    pub(super) fn name(&self) -> &str {
        &self.name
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
        let config_file = read_ini(self.config_file.as_ref())?;
        let credentials = read_ini(self.credentials_file.as_ref())?.section(Some(name)).cloned();

        let mut config = section(&config_file, "profile", name);
        if name == "default" && config.is_none() {
            config = config_file.section(Some(name)).cloned();
        }
        let mut profile = Profile { name: name.to_owned(), config, credentials, services: None };
        if let Some(services) = profile.get("services") {
            let absent = || format!("~/.aws/config has no section [services {services}]");
            profile.services =
                Some(section(&config_file, "services", services).ok_or_else(absent)?);
        }
        Ok(profile)
    }

    /// Checks that the chosen `profile` exists, if the user has named it. An absent default profile
    /// is normal, as on a host with a role.
    pub(super) fn require(&self, profile: &Profile) -> Result<(), String> {
        match self.named_by {
            Some(origin) if profile.config.is_none() && profile.credentials.is_none() => {
                Err(format!("~/.aws has no profile {:?}: check {origin}", self.name))
            }
            _ => Ok(()),
        }
    }
}

/// One profile. It has no `Debug`, because it may hold secrets.
pub(super) struct Profile {
    name: String,
    config: Option<Properties>,
    credentials: Option<Properties>,
    /// The section to which the key `services` refers, with an endpoint for each service.
    services: Option<Properties>,
}

impl Profile {
    pub(super) fn name(&self) -> &str {
        &self.name
    }

    /// The value of a key, from the file `credentials` or else from `config`.
    pub(super) fn get(&self, key: &str) -> Option<&str> {
        value_in(self.credentials.as_ref(), key).or(value_in(self.config.as_ref(), key))
    }

    pub(super) fn has_keys_in_credentials_file(&self) -> bool {
        value_in(self.credentials.as_ref(), "aws_access_key_id").is_some()
    }

    /// The value of a key in the file that has the access key. A secret or a session token from the
    /// other file would not belong to it.
    pub(super) fn get_beside_keys(&self, key: &str) -> Option<&str> {
        let file =
            if self.has_keys_in_credentials_file() { &self.credentials } else { &self.config };
        value_in(file.as_ref(), key)
    }

    /// The value of a key in the indented lines below `s3 =`.
    pub(super) fn get_for_s3(&self, key: &str) -> Option<&str> {
        nested_value(self.get("s3")?, key)
    }

    /// The endpoint for S3 alone, or else that for all services.
    pub(super) fn endpoint(&self) -> Option<&str> {
        let for_s3 = value_in(self.services.as_ref(), "s3");
        for_s3.and_then(|lines| nested_value(lines, "endpoint_url")).or(self.get("endpoint_url"))
    }

    /// Whether a switch is on, by its variable (`AWS_` and the key in capitals) or else by its key.
    pub(super) fn is_on(&self, key: &str) -> bool {
        match variable(&format!("AWS_{}", key.to_ascii_uppercase())) {
            Some(value) => is_true(&value),
            None => self.get(key).is_some_and(is_true),
        }
    }
}

/// The AWS tools know only this one way to turn a switch on.
pub(super) fn is_true(value: &str) -> bool {
    value.eq_ignore_ascii_case("true")
}

/// The path in a variable, or else the `default`. It is `None` if it needs a home, and there is none.
fn file_path(name: &str, default: &str) -> Option<PathBuf> {
    let path = variable(name).unwrap_or_else(|| default.to_owned());
    // On Windows, a backslash may follow the tilde.
    match path.strip_prefix('~').and_then(|rest| rest.strip_prefix(std::path::is_separator)) {
        Some(below_home) => Some(std::env::home_dir()?.join(below_home)),
        None => Some(path.into()),
    }
}

/// Parses a file. As for the AWS tools, one that cannot be read is empty.
fn read_ini(path: Option<&PathBuf>) -> Result<Ini, String> {
    let Some(path) = path else { return Ok(Ini::new()) };
    let Ok(bytes) = std::fs::read(path) else { return Ok(Ini::new()) };

    // Quotes and backslashes belong to the value, which may be a command line.
    let syntax = ParseOption {
        enabled_quote: false,
        enabled_escape: false,
        enabled_indented_mutiline_value: true,
        ..ParseOption::default()
    };
    // We leave out the parser's message, because it may quote a secret.
    Ini::load_from_str_opt(&String::from_utf8_lossy(&bytes), syntax)
        .map_err(|error| format!("{} is malformed near line {}", path.display(), error.line))
}

/// The section `[KIND NAME]`. A name with spaces is written in quotes.
fn section(file: &Ini, kind: &str, name: &str) -> Option<Properties> {
    let is_wanted = |title: &str| match title.trim().split_once(' ') {
        Some((first, rest)) => first == kind && rest.trim().trim_matches(['"', '\'']) == name,
        None => false,
    };
    let (_, section) = file.iter().find(|(title, _)| title.is_some_and(is_wanted))?;
    Some(section.clone())
}

/// The value of a key, whose case does not matter. An empty one counts as unset.
fn value_in<'a>(section: Option<&'a Properties>, key: &str) -> Option<&'a str> {
    let (_, value) = section?.iter().find(|(name, _)| name.eq_ignore_ascii_case(key))?;
    Some(value.trim()).filter(|value| !value.is_empty())
}

/// The value of a key in a value that consists of lines such as `addressing_style = path`.
fn nested_value<'a>(lines: &'a str, key: &str) -> Option<&'a str> {
    let mut pairs = lines.lines().filter_map(|line| line.split_once('='));
    let (_, value) = pairs.find(|(name, _)| name.trim() == key)?;
    Some(value.trim())
}
