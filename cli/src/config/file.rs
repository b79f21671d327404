//! Reads the config file: the one named by `--config`, or else the user's own.
//!
//! The file is TOML. Top-level settings apply to every run. A `[profile.NAME]` table overrides them
//! when it's selected with `--profile`.
//!
//! Errors give the line number, but never quote the value of a store, a store option or an unknown
//! key, because these may be secrets.

use std::collections::BTreeMap;
use std::fs::File;
use std::ops::Range;
use std::path::{Path, PathBuf};

use etcetera::BaseStrategy;
use leaselock::text::{operand, quoted};
use leaselock::text_file;
use toml::Spanned;
use toml::de::{DeTable, DeValue};

use super::keys::{KEYS, Key, Origin, STORE, STORE_OPTIONS, Setting};
use crate::args::GlobalArgs;
use crate::output::exit::{self, CliError};
use crate::output::{format, redact};
use crate::sys::owned_file::{self, OpenError};

/// Maximum file size in bytes, so that a wrong path such as `/dev/zero` can't exhaust our memory.
const MAX_SIZE: u64 = 64 * 1024;

type Value<'text> = Spanned<DeValue<'text>>;

/// All the settings in a file.
#[derive(Default)]
struct Contents {
    top_level: Vec<Setting>,
    profiles: BTreeMap<String, Vec<Setting>>,
}

impl Contents {
    /// Whether any value contains a secret, for the warning about file permissions. Unselected
    /// profiles count too, since anyone who can read the file can see them.
    fn has_secrets(&self) -> bool {
        let mut all = self.top_level.iter().chain(self.profiles.values().flatten());
        all.any(Setting::has_secret)
    }
}

/// Returns the file's top-level settings, followed by those of the selected profile.
///
/// # Errors
/// Fails if the file is unreadable, untrusted or invalid, or doesn't contain the profile. If we
/// carried on regardless, we might lock in a different store from everyone else.
pub(super) fn settings(global: &GlobalArgs) -> Result<Vec<Setting>, CliError> {
    let mut contents = Contents::default();
    let file = ConfigFile::read(global)?;
    if let Some(file) = &file {
        contents = file.parse()?;
        // A file without secrets can safely be readable by all. Even with secrets we only warn,
        // because the settings are still valid.
        if file.is_readable_by_others && contents.has_secrets() {
            let name = &file.name;
            format::print_status(&format!("warning: other users can read the secrets in {name}"));
            format::print_status(&format!("hint: chmod 600 {}", operand(name)));
        }
    }

    let Contents { top_level: mut settings, mut profiles } = contents;
    // An empty name selects no profile, so `--profile ''` can override the environment variable.
    if let Some(name) = global.profile.as_ref().filter(|name| !name.is_empty()) {
        // Without the requested profile we might lock in the wrong store, so fail, even if there's
        // no config file at all.
        let Some(profile) = profiles.remove(name) else {
            let others: Vec<_> = profiles.into_keys().collect();
            return Err(unknown_profile(name, &others, file.as_ref(), global));
        };
        settings.extend(profile);
    }
    Ok(settings)
}

/// Builds the error for a profile that isn't in `file`. `others` are the profiles that the file
/// does have.
///
/// The `aws` CLI also has a `--profile` option, so the message says which file we mean.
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

/// Returns the path of the user's own config file, which may not exist. It's under
/// `XDG_CONFIG_HOME` or `~/.config`, or under `APPDATA` on Windows.
///
/// Returns `None`, so that no file is read, if the home directory is unknown or `HOME` is relative.
/// A relative path would resolve against the current directory, whose files could come from anyone.
fn user_path() -> Option<PathBuf> {
    let base = etcetera::choose_base_strategy().ok()?;
    Some(base.config_dir().join("leaselock/leaselock.toml")).filter(|path| path.is_absolute())
}

struct ConfigFile {
    /// The path, for use in messages.
    name: String,
    text: String,
    is_readable_by_others: bool,
}

impl ConfigFile {
    /// Reads the config file. Returns `None` for `--config ''`, or if the user has no file of their
    /// own. A file named by `--config` must exist.
    fn read(global: &GlobalArgs) -> Result<Option<Self>, CliError> {
        let path = global.config.as_ref().map(PathBuf::from).or_else(user_path);
        let Some(path) = path.filter(|path| path != Path::new("")) else { return Ok(None) };
        let name = path.to_string_lossy().into_owned();
        let unreadable = |error| {
            // The user may have passed settings, including secrets, instead of a path.
            let shown = if name.contains('=') { redact::HIDDEN } else { name.as_str() };
            CliError::new(exit::CONFIGURATION, format!("cannot read {shown}: {error}"))
                .hint("pass another file with --config, or '' for none")
        };
        let opened = match global.config {
            // Naming a file in `--config` or `LEASELOCK_CONFIG` means that the user trusts it.
            Some(_) => File::open(&path).map_err(OpenError::Unreadable),
            // The user didn't name this file, and under `sudo`, `HOME` may still be the caller's.
            // `owned_file` therefore rejects it if it's world-writable, or owned by anyone but us
            // or root. Otherwise another user could choose our store, or make root read and send
            // files that this user can't read.
            None => owned_file::open_own_or_roots(&path),
        };
        let file = match opened {
            Ok(file) => file,
            // This only happens for the user's own file. A missing `--config` file is `Unreadable`.
            Err(OpenError::Absent) => return Ok(None),
            Err(OpenError::Unreadable(error)) => return Err(unreadable(error)),
            Err(OpenError::Untrusted(fault)) => {
                return Err(CliError::new(
                    exit::CONFIGURATION,
                    format!("refusing {name}: {fault}"),
                )
                .hint(format!("pass --config {} if you trust it, or '' for none", quoted(&name))));
            }
        };

        let metadata = file.metadata().map_err(unreadable)?;
        let text = text_file::read(file, MAX_SIZE).map_err(unreadable)?;

        // A pipe's mode, as in `--config <(…)`, says nothing about who can see its contents.
        let is_readable_by_others =
            metadata.is_file() && owned_file::is_readable_by_others(&metadata);
        Ok(Some(Self { name, text, is_readable_by_others }))
    }

    /// Parses and validates the whole file, including unselected profiles, so that a mistake shows
    /// up immediately rather than when the profile is first needed.
    fn parse(&self) -> Result<Contents, CliError> {
        let mut top = DeTable::parse(&self.text).map(Spanned::into_inner).map_err(|error| {
            let message = format!("invalid TOML: {}", error.message());
            self.error_at(error.span().unwrap_or_default(), &message).hint("see https://toml.io")
        })?;
        let mut profiles = BTreeMap::new();
        // Remove the profiles first, or `settings` would reject `profile` as an unknown key. That
        // same check prevents nested profiles.
        if let Some(all) = top.remove("profile") {
            for (name, profile) in self.table(&all, "[profile.ci]")? {
                let settings = self.settings(self.table(profile, "[profile.ci]")?)?;
                profiles.insert(name.get_ref().to_string(), settings);
            }
        }
        Ok(Contents { top_level: self.settings(&top)?, profiles })
    }

    /// Parses the settings at the top level or in one profile. An unknown key is an error, because
    /// otherwise misspelling `store` in a profile would select the top level's store.
    fn settings(&self, table: &DeTable<'_>) -> Result<Vec<Setting>, CliError> {
        let mut settings = Vec::new();
        for (name, value) in table {
            let key = KEYS.iter().find(|key| key.name == name.get_ref()).ok_or_else(|| {
                let keys = KEYS.map(|key| key.name).join(", ");
                self.error_at(name.span(), &format!("there is no key {:?}", name.get_ref()))
                    .hint(format!("keys are {keys}, and tables [profile.NAME]"))
            })?;
            match (key.name, value.get_ref()) {
                // Each store option is a separate setting, so that a later source can override one
                // and keep the rest.
                (STORE_OPTIONS, _) => {
                    for (option, value) in self.table(value, "[store-options]")? {
                        let text = format!("{}={}", option.get_ref(), self.text(value)?);
                        settings.push(self.setting(key, &text, value)?);
                    }
                }
                // A list is a quorum. We keep it as a single setting with one URL per line, so that
                // a quorum never mixes sources. An empty list would silently select the default
                // store, so it falls through to the next arm, which rejects it.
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

    /// Validates `text` as the value of `key`. The resulting setting or error carries the line
    /// number of `at`, so that the user can find it.
    fn setting(&self, key: &Key, text: &str, at: &Value<'_>) -> Result<Setting, CliError> {
        key.setting(text, Origin::File(self.location(at.span())))
            .map_err(|expected| self.error_at(at.span(), &format!("{} = {expected}", key.name)))
    }

    /// Converts a value to the text that an environment variable or option would contain. Fails for
    /// other types, such as floats and lists.
    fn text(&self, value: &Value<'_>) -> Result<String, CliError> {
        match value.get_ref() {
            DeValue::String(text) => Ok(text.to_string()),
            DeValue::Boolean(truth) => Ok(truth.to_string()),
            DeValue::Integer(number) => Ok(number.to_string()),
            _ => Err(self.error_at(value.span(), "expected a quoted string")),
        }
    }

    /// Extracts a store URL. Rejects an empty string, which would silently select the default
    /// store. Non-strings, such as an empty list or a number, get the same error.
    fn url<'a>(&self, value: &'a Value<'_>) -> Result<&'a str, CliError> {
        let url = value.get_ref().as_str().filter(|url| !url.trim().is_empty());
        url.ok_or_else(|| self.error_at(value.span(), "store must be a URL or an array of URLs"))
    }

    /// Returns `value` as a table. If it isn't one, as in `profile = "ci"`, the error shows
    /// `example` as the correct syntax.
    fn table<'a>(&self, value: &'a Value<'_>, example: &str) -> Result<&'a DeTable<'a>, CliError> {
        let wrong = || self.error_at(value.span(), &format!("expected a table such as {example}"));
        value.get_ref().as_table().ok_or_else(wrong)
    }

    fn error_at(&self, at: Range<usize>, message: &str) -> CliError {
        CliError::new(exit::CONFIGURATION, format!("{}: {message}", self.location(at)))
    }

    /// Formats a byte range in the file as `PATH:LINE`, using the 1-based line of its first byte.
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
