//! The configuration file: the one that `--config` names, or else the user's own.
//!
//! Messages have the line, but never the value of a store, of its options or of an unknown key: these may be secrets.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Read};
use std::ops::Range;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use etcetera::BaseStrategy;
use nix::unistd::{Uid, geteuid};
use toml::Spanned;
use toml::de::{DeTable, DeValue};

use super::keys::{KEYS, Key, Origin, STORE, STORE_OPTIONS, Setting};
use crate::args::GlobalArgs;
use crate::output::exit::{self, CliError};
use crate::output::format;
use crate::sys::owned_file::{self, OpenError};

/// In bytes.
const MAX_SIZE: u64 = 64 * 1024;

type Value<'text> = Spanned<DeValue<'text>>;
type Profiles = BTreeMap<String, Vec<Setting>>;

/// The settings at the top level of the file, then those of the chosen profile.
///
/// # Errors
/// The file is unreadable, untrusted or wrong. Ignoring it could mean to lock in another store.
pub(super) fn settings(global: &GlobalArgs) -> Result<Vec<Setting>, CliError> {
    let (mut settings, mut profiles) = Default::default();
    if let Some(file) = ConfigFile::read(global)? {
        (settings, profiles) = file.parse()?;
        let mut all = settings.iter().chain(profiles.values().flatten());
        if file.is_readable_by_others && !global.quiet && all.any(|it| it.shown() != it.text) {
            format::print_status(&format!(
                "warning: other users can read the secrets in {}",
                file.name
            ));
            format::print_status(&format!("hint: chmod 600 {}", file.name));
        }
    }
    if let Some(name) = global.profile.as_ref().filter(|name| !name.is_empty()) {
        settings.extend(profiles.remove(name).ok_or_else(|| {
            CliError::new(exit::CONFIGURATION, format!("there is no profile {name:?}"))
                .hint(format!("--profile and LEASELOCK_PROFILE accept {:?}", profiles.keys()))
        })?);
    }
    Ok(settings)
}

/// A relative path would lead into the current directory, which may be foreign.
fn user_path() -> Option<PathBuf> {
    let base = etcetera::choose_base_strategy().ok()?;
    Some(base.config_dir().join("leaselock/leaselock.toml")).filter(|path| path.is_absolute())
}

struct ConfigFile {
    /// The path, for people.
    name: String,
    text: String,
    is_readable_by_others: bool,
}

impl ConfigFile {
    fn read(global: &GlobalArgs) -> Result<Option<Self>, CliError> {
        let path = global.config.as_ref().map(PathBuf::from).or_else(user_path);
        let Some(path) = path.filter(|path| path != Path::new("")) else { return Ok(None) };
        let name = format::printable(&path.to_string_lossy());
        let unreadable = |error| {
            CliError::new(exit::CONFIGURATION, format!("cannot read {name}: {error}"))
                .hint("pass another file with --config, or '' for none")
        };
        let opened = match global.config {
            // The user trusts a file by naming it.
            Some(_) => File::open(&path).map_err(OpenError::Unreadable),
            // Not the user who called `sudo`: root would read and send files that this user may not read.
            None => owned_file::open(&path, &[Uid::from_raw(0), geteuid()]),
        };
        let file = match opened {
            Ok(file) => file,
            Err(OpenError::Absent) => return Ok(None),
            Err(OpenError::Unreadable(error)) => return Err(unreadable(error)),
            Err(OpenError::Untrusted(fault)) => {
                return Err(CliError::new(
                    exit::CONFIGURATION,
                    format!("refusing {name}: {fault}"),
                )
                .hint(format!("pass --config {name} if you trust it, or '' for none")));
            }
        };
        let metadata = file.metadata().map_err(unreadable)?;
        let text = io::read_to_string(file.take(MAX_SIZE + 1)).map_err(unreadable)?;
        if text.len() as u64 > MAX_SIZE {
            return Err(unreadable(io::Error::other("it is larger than 64 KiB")));
        }
        let is_readable_by_others = metadata.is_file() && metadata.mode() & 0o044 != 0;
        Ok(Some(Self { name, text, is_readable_by_others }))
    }

    fn parse(&self) -> Result<(Vec<Setting>, Profiles), CliError> {
        let mut top = DeTable::parse(&self.text).map(Spanned::into_inner).map_err(|error| {
            let message = format!("this is not TOML: {}", error.message());
            self.fault(error.span().unwrap_or_default(), &message).hint("see https://toml.io")
        })?;
        let mut profiles = Profiles::new();
        if let Some(all) = top.remove("profile") {
            for (name, profile) in self.table(&all, "[profile.ci]")? {
                let settings = self.settings(self.table(profile, "[profile.ci]")?)?;
                profiles.insert(name.get_ref().to_string(), settings);
            }
        }
        Ok((self.settings(&top)?, profiles))
    }

    fn settings(&self, table: &DeTable<'_>) -> Result<Vec<Setting>, CliError> {
        let mut settings = Vec::new();
        for (name, value) in table {
            let key = KEYS.iter().find(|key| key.name == name.get_ref()).ok_or_else(|| {
                let keys = KEYS.map(|key| key.name).join(", ");
                self.fault(name.span(), &format!("there is no key {:?}", name.get_ref()))
                    .hint(format!("keys are {keys}, and tables [profile.NAME]"))
            })?;
            match (key.name, value.get_ref()) {
                (STORE_OPTIONS, _) => {
                    for (option, value) in self.table(value, "[store-options]")? {
                        let text = format!("{}={}", option.get_ref(), self.text(value)?);
                        settings.push(self.setting(key, &text, value)?);
                    }
                }
                (STORE, DeValue::Array(urls)) if !urls.is_empty() => {
                    let urls: Result<Vec<_>, _> = urls.iter().map(|url| self.url(url)).collect();
                    settings.push(self.setting(key, &urls?.join("\n"), value)?);
                }
                (STORE, _) => settings.push(self.setting(key, self.url(value)?, value)?),
                _ => settings.push(self.setting(key, &self.text(value)?, value)?),
            }
        }
        Ok(settings)
    }

    fn setting(&self, key: &Key, text: &str, at: &Value<'_>) -> Result<Setting, CliError> {
        key.setting(text, Origin::File(self.place(at.span())))
            .map_err(|expected| self.fault(at.span(), &format!("{} = {expected}", key.name)))
    }

    fn text(&self, value: &Value<'_>) -> Result<String, CliError> {
        match value.get_ref() {
            DeValue::String(text) => Ok(text.to_string()),
            DeValue::Boolean(truth) => Ok(truth.to_string()),
            DeValue::Integer(number) => Ok(number.to_string()),
            _ => Err(self.fault(value.span(), "text in quotes is expected")),
        }
    }

    /// An empty one would mean the default store.
    fn url<'a>(&self, value: &'a Value<'_>) -> Result<&'a str, CliError> {
        let url = value.get_ref().as_str().filter(|url| !url.trim().is_empty());
        url.ok_or_else(|| self.fault(value.span(), "store is a URL or a list of URLs"))
    }

    fn table<'a>(&self, value: &'a Value<'_>, example: &str) -> Result<&'a DeTable<'a>, CliError> {
        let wrong = || self.fault(value.span(), &format!("a table such as {example} is expected"));
        value.get_ref().as_table().ok_or_else(wrong)
    }

    fn fault(&self, at: Range<usize>, message: &str) -> CliError {
        CliError::new(exit::CONFIGURATION, format!("{}: {message}", self.place(at)))
    }

    fn place(&self, at: Range<usize>) -> String {
        let line = self.text.bytes().take(at.start).filter(|byte| *byte == b'\n').count() + 1;
        format!("{}:{line}", self.name)
    }
}
