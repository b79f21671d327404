//! Reads the configuration file: the one that `--config` names, or else the user's own.
//!
//! The file is TOML. Its top level has settings for all runs, and each table `[profile.NAME]` has
//! settings that apply on top of those if `--profile` chooses it.
//!
//! Errors name the line, but never quote the value of a store, of a store option or of an unknown
//! key, because these may be secrets.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Read};
use std::ops::Range;
use std::path::{Path, PathBuf};

use etcetera::BaseStrategy;
use toml::Spanned;
use toml::de::{DeTable, DeValue};

use super::keys::{KEYS, Key, Origin, STORE, STORE_OPTIONS, Setting};
use crate::args::GlobalArgs;
use crate::output::exit::{self, CliError};
use crate::output::{format, redact};
use crate::sys::owned_file::{self, OpenError};

/// In bytes. Without a limit, a wrong path such as `/dev/zero` would fill our memory.
const MAX_SIZE: u64 = 64 * 1024;

type Value<'text> = Spanned<DeValue<'text>>;

/// All settings of a file.
#[derive(Default)]
struct Contents {
    top_level: Vec<Setting>,
    profiles: BTreeMap<String, Vec<Setting>>,
}

impl Contents {
    /// Whether any value has a secret. Whoever can read the file sees all of its profiles, so even
    /// those that are not chosen count for the warning about its mode.
    fn has_secrets(&self) -> bool {
        let mut all = self.top_level.iter().chain(self.profiles.values().flatten());
        all.any(Setting::has_secret)
    }
}

/// The settings at the top level of the file, followed by those of the chosen profile.
///
/// # Errors
/// The file is unreadable, untrusted or invalid, or it lacks the profile. If we carried on without
/// it, we might lock in another store than everyone else.
pub(super) fn settings(global: &GlobalArgs) -> Result<Vec<Setting>, CliError> {
    let mut contents = Contents::default();
    let file = ConfigFile::read(global)?;
    if let Some(file) = &file {
        contents = file.parse()?;
        // A file without secrets may well be public, so it gets no warning. We only warn, because
        // the settings are valid all the same.
        if file.is_readable_by_others && contents.has_secrets() {
            let name = &file.name;
            format::print_status(&format!("warning: other users can read the secrets in {name}"));
            format::print_status(&format!("hint: chmod 600 {name}"));
        }
    }

    let Contents { top_level: mut settings, mut profiles } = contents;
    // An empty name chooses no profile, so `--profile ''` can undo the variable.
    if let Some(name) = global.profile.as_ref().filter(|name| !name.is_empty()) {
        // Without the profile that the user has asked for, we might lock in another store. That is
        // an error even if there is no file at all.
        let Some(profile) = profiles.remove(name) else {
            let others: Vec<_> = profiles.into_keys().collect();
            return Err(unknown_profile(name, &others, file.as_ref(), global));
        };
        settings.extend(profile);
    }
    Ok(settings)
}

/// The error for a profile that `file` lacks, where `others` are the profiles that it has. The command `aws`
/// has the same option, so we say which file we mean.
fn unknown_profile(
    name: &str,
    others: &[String],
    file: Option<&ConfigFile>,
    global: &GlobalArgs,
) -> CliError {
    let section = format!("section [profile.{name}]");
    let message = match (file, user_path()) {
        (Some(file), _) => format!("the config file {} has no {section}", file.name),
        (None, Some(path)) if global.config.is_none() => {
            format!("there is no {section}: the config file {} does not exist", path.display())
        }
        (None, _) => format!("there is no {section}: no config file is in use"),
    };

    let mut hint = "for an AWS profile, set AWS_PROFILE".to_owned();
    if !others.is_empty() {
        hint = format!("choose one of {}; {hint}", others.join(", "));
    }
    CliError::new(exit::CONFIGURATION, format::printable(&message)).hint(format::printable(&hint))
}

/// The path of the user's own file, below `XDG_CONFIG_HOME` or `~/.config`, and on Windows below
/// `APPDATA`. It need not exist.
///
/// `None` if the home is unknown, and we then read no file. A relative `HOME` gives none either,
/// because it would lead into the current directory, whose files may come from anyone.
fn user_path() -> Option<PathBuf> {
    let base = etcetera::choose_base_strategy().ok()?;
    Some(base.config_dir().join("leaselock/leaselock.toml")).filter(|path| path.is_absolute())
}

struct ConfigFile {
    /// The path, for messages.
    name: String,
    text: String,
    is_readable_by_others: bool,
}

impl ConfigFile {
    /// Returns `None` for `--config ''`, and if the user has no file of their own. A file that
    /// `--config` names must exist.
    fn read(global: &GlobalArgs) -> Result<Option<Self>, CliError> {
        let path = global.config.as_ref().map(PathBuf::from).or_else(user_path);
        let Some(path) = path.filter(|path| path != Path::new("")) else { return Ok(None) };
        let name = format::printable(&path.to_string_lossy());
        let unreadable = |error| {
            // The settings themselves, with their secrets, may have been given in place of the path.
            let shown = if name.contains('=') { redact::HIDDEN } else { name.as_str() };
            CliError::new(exit::CONFIGURATION, format!("cannot read {shown}: {error}"))
                .hint("pass another file with --config, or '' for none")
        };
        let opened = match global.config {
            // The user trusts a file by naming it, in `--config` or in `LEASELOCK_CONFIG`.
            Some(_) => File::open(&path).map_err(OpenError::Unreadable),
            // Nobody has named this file, and `sudo` may have left `HOME` pointing at its caller's.
            // So `owned_file` refuses it unless it belongs to root or to us, and also if
            // every user may write to it. Another user's settings could choose our store, or make
            // root read and send files that they may not read themselves.
            None => owned_file::open_own_or_roots(&path),
        };
        let file = match opened {
            Ok(file) => file,
            // Only the user's own file gets here. A missing `--config` is `Unreadable`.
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

        // We read one byte more than allowed, to tell a file that is too large from one that fits.
        let metadata = file.metadata().map_err(unreadable)?;
        let text = io::read_to_string(file.take(MAX_SIZE + 1)).map_err(unreadable)?;
        if text.len() as u64 > MAX_SIZE {
            return Err(unreadable(io::Error::other("it is larger than 64 KiB")));
        }

        // The mode of a pipe, as in `--config <(…)`, says nothing about who sees its content.
        let is_readable_by_others =
            metadata.is_file() && owned_file::is_readable_by_others(&metadata);
        Ok(Some(Self { name, text, is_readable_by_others }))
    }

    /// Validates the whole file, including the profiles that are not chosen. A mistake then shows
    /// at once, and not on the day when someone first needs that profile.
    fn parse(&self) -> Result<Contents, CliError> {
        let mut top = DeTable::parse(&self.text).map(Spanned::into_inner).map_err(|error| {
            let message = format!("invalid TOML: {}", error.message());
            self.error_at(error.span().unwrap_or_default(), &message).hint("see https://toml.io")
        })?;
        let mut profiles = BTreeMap::new();
        // We take the profiles out, or `settings` would refuse `profile` as an unknown key. For the
        // same reason a profile cannot have profiles of its own.
        if let Some(all) = top.remove("profile") {
            for (name, profile) in self.table(&all, "[profile.ci]")? {
                let settings = self.settings(self.table(profile, "[profile.ci]")?)?;
                profiles.insert(name.get_ref().to_string(), settings);
            }
        }
        Ok(Contents { top_level: self.settings(&top)?, profiles })
    }

    /// The settings of the top level or of one profile. An unknown key is an error, because a
    /// misspelt `store` would otherwise send us to the default store.
    fn settings(&self, table: &DeTable<'_>) -> Result<Vec<Setting>, CliError> {
        let mut settings = Vec::new();
        for (name, value) in table {
            let key = KEYS.iter().find(|key| key.name == name.get_ref()).ok_or_else(|| {
                let keys = KEYS.map(|key| key.name).join(", ");
                self.error_at(name.span(), &format!("there is no key {:?}", name.get_ref()))
                    .hint(format!("keys are {keys}, and tables [profile.NAME]"))
            })?;
            match (key.name, value.get_ref()) {
                // Each option is a setting of its own, so that a later source can replace one and
                // keep the others.
                (STORE_OPTIONS, _) => {
                    for (option, value) in self.table(value, "[store-options]")? {
                        let text = format!("{}={}", option.get_ref(), self.text(value)?);
                        settings.push(self.setting(key, &text, value)?);
                    }
                }
                // A list is a quorum. It is one setting with a URL on each line, so that it is
                // never a mix of sources. An empty list would silently mean the default store, so
                // it goes on to the next arm, which refuses it.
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

    /// Validates `text` as the value of `key`. The setting, or else the error, names the line of
    /// `at`, so that the user can find it.
    fn setting(&self, key: &Key, text: &str, at: &Value<'_>) -> Result<Setting, CliError> {
        key.setting(text, Origin::File(self.location(at.span())))
            .map_err(|expected| self.error_at(at.span(), &format!("{} = {expected}", key.name)))
    }

    /// A value as the text that a variable or an option would have. Other types, such as a float or
    /// a list, have no such text.
    fn text(&self, value: &Value<'_>) -> Result<String, CliError> {
        match value.get_ref() {
            DeValue::String(text) => Ok(text.to_string()),
            DeValue::Boolean(truth) => Ok(truth.to_string()),
            DeValue::Integer(number) => Ok(number.to_string()),
            _ => Err(self.error_at(value.span(), "expected a quoted string")),
        }
    }

    /// The URL of a store. We refuse an empty one, which would silently mean the default store. A
    /// value that is no string, such as an empty list or a number, gets the same error.
    fn url<'a>(&self, value: &'a Value<'_>) -> Result<&'a str, CliError> {
        let url = value.get_ref().as_str().filter(|url| !url.trim().is_empty());
        url.ok_or_else(|| self.error_at(value.span(), "store must be a URL or an array of URLs"))
    }

    /// `value` as a table. If it is none, as in `profile = "ci"`, the error shows `example` as the
    /// right way to write it.
    fn table<'a>(&self, value: &'a Value<'_>, example: &str) -> Result<&'a DeTable<'a>, CliError> {
        let wrong = || self.error_at(value.span(), &format!("expected a table such as {example}"));
        value.get_ref().as_table().ok_or_else(wrong)
    }

    fn error_at(&self, at: Range<usize>, message: &str) -> CliError {
        CliError::new(exit::CONFIGURATION, format!("{}: {message}", self.location(at)))
    }

    /// `PATH:LINE` for a range of bytes in the file. The line is that of the first byte, counted
    /// from 1.
    fn location(&self, at: Range<usize>) -> String {
        let line = self.text.bytes().take(at.start).filter(|byte| *byte == b'\n').count() + 1;
        format!("{}:{line}", self.name)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(text: &str) -> Result<Contents, CliError> {
        ConfigFile { name: "f".into(), text: text.into(), is_readable_by_others: false }.parse()
    }

    #[test]
    fn profile_is_kept_apart_from_the_top_level() {
        let contents = parse("ttl = '5s'\n[profile.ci]\nstore = ['s3://a', 's3://b']").unwrap();

        assert_eq!(contents.top_level[0].text, "5s");
        assert_eq!(contents.profiles["ci"][0].text, "s3://a\ns3://b");
        assert_eq!(contents.profiles["ci"][0].origin.to_string(), "f:3");
    }

    #[test]
    fn error_has_the_line_but_not_the_value() {
        let error = parse("\nstoer = 's3://user:secret@b'").err().unwrap();
        assert_eq!(error.message, "f:2: there is no key \"stoer\"");
    }
}
