//! The table of configuration keys.
//!
//! Each [`Key`] can be set in three ways: for example, as `kill-grace` in the file, as the variable
//! `LEASELOCK_KILL_GRACE`, or as the option `--kill-grace`. The value has the same syntax in all
//! three, so a single function validates it. A [`Setting`] is a value together with its [`Origin`].

use std::fmt;

use clap::ValueEnum;

use crate::args::{self, OnLost, store_options};
use crate::output::redact;

/// The key for store URLs, one per line. Multiple URLs form a quorum.
pub(crate) const STORE: &str = "store";
/// The key for store options, written as `KEY=VALUE`. Each option is a separate setting.
pub(crate) const STORE_OPTIONS: &str = "store-options";

/// All configuration keys. An option only gets a key if it makes sense for every run. Those that
/// describe one lock (`--limit`) or one invocation (`-n`, `--json`) are command-line only.
pub(crate) const KEYS: [Key; 9] = [
    Key { name: STORE, default: "none", check: |_| Ok(()) },
    Key { name: STORE_OPTIONS, default: "none", check: |_| Ok(()) },
    Key { name: "no-check", default: "false", check: |text| parse_switch(text).map(drop) },
    Key { name: "ttl", default: args::DEFAULT_TTL, check: check_ttl },
    Key { name: "wait", default: "forever", check: |text| args::time_limit(text).map(drop) },
    Key { name: "kill-grace", default: "a sixth of the TTL, at most 5s", check: check_duration },
    Key { name: "owner", default: "the user name", check: |_| Ok(()) },
    Key { name: "on-lost", default: "term", check: |text| parse_on_lost(text).map(drop) },
    Key { name: "keep-stderr", default: "false", check: |text| parse_switch(text).map(drop) },
];

#[derive(Debug)]
pub(crate) struct Key {
    pub(crate) name: &'static str,
    /// How `leaselock config` describes the default. Never parsed.
    pub(crate) default: &'static str,
    /// Validates a value, and on failure says what was expected. Free-text keys accept anything. So
    /// do the store and its options, which the library validates when it opens the store.
    check: fn(&str) -> Result<(), String>,
}

impl Key {
    /// Returns the environment variable's name, such as `LEASELOCK_KILL_GRACE` for `kill-grace`.
    pub(super) fn variable(&self) -> String {
        format!("LEASELOCK_{}", self.name.replace('-', "_").to_ascii_uppercase())
    }

    /// Returns the command-line option's name, without the leading dashes. `--store-option` is
    /// singular because it's repeated for each value.
    pub(super) fn option(&self) -> &'static str {
        if self.name == STORE_OPTIONS { "store-option" } else { self.name }
    }

    /// Validates `text` and turns it into a setting.
    ///
    /// # Errors
    /// The error says what was expected. It quotes the value only if `check` rejects it, which
    /// never happens for the keys that may hold secrets (the store and its options).
    pub(super) fn setting(&self, text: &str, origin: Origin) -> Result<Setting, String> {
        (self.check)(text).map_err(|expected| format!("{text:?}: {expected}"))?;
        // Only store options have a name embedded in their text.
        if self.name != STORE_OPTIONS {
            return Ok(Setting { key: self.name, option: None, text: text.to_owned(), origin });
        }

        match text.split_once('=') {
            Some((name, value)) if !name.is_empty() => {
                let option = Some(name.to_owned());
                Ok(Setting { key: self.name, option, text: value.to_owned(), origin })
            }
            // There's no `=`, or no name before it. Don't quote the text, because it may be a bare
            // secret.
            _ => Err("expected KEY=VALUE".to_owned()),
        }
    }
}

/// The value of a key or store option, and where it came from.
#[derive(Debug)]
pub(crate) struct Setting {
    pub(crate) key: &'static str,
    /// The store option's name, as the user wrote it. `None` for all other keys.
    pub(super) option: Option<String>,
    /// The value, which may contain secrets. Print [`shown`](Self::shown) instead.
    pub(super) text: String,
    pub(crate) origin: Origin,
}

impl Setting {
    /// Returns the setting's name, such as `ttl` or `store-options.aws_region`.
    ///
    /// Only one setting with a given name applies, so each store option needs a distinct name.
    /// Otherwise setting the region would discard the credentials.
    pub(super) fn name(&self) -> String {
        match &self.option {
            // Store options are case-insensitive, so `AWS_REGION` from a later source must override
            // `aws_region` from an earlier one.
            Some(option) => format!("{}.{}", self.key, option.to_ascii_lowercase()),
            None => self.key.to_owned(),
        }
    }

    /// Returns [`name`](Self::name) for display, hiding the option's name if it may really be a
    /// secret.
    pub(crate) fn shown_name(&self) -> String {
        match &self.option {
            Some(option) if redact::shown_name(option, &self.text) == redact::HIDDEN => {
                format!("{}.{}", self.key, redact::HIDDEN)
            }
            _ => self.name(),
        }
    }

    /// Whether the value is known to contain a secret. [`shown`](Self::shown) also hides values
    /// that merely might be secrets, but those don't justify a warning on every run.
    pub(super) fn has_secret(&self) -> bool {
        match (self.key, &self.option) {
            (STORE, _) => self.text.lines().any(store_options::url_has_secret),
            (_, Some(option)) => store_options::is_secret(&option.to_ascii_lowercase(), &self.text),
            _ => false,
        }
    }

    /// Returns the value with its secrets redacted. Only store URLs and store options can contain
    /// secrets. Each URL in a quorum is redacted separately.
    pub(crate) fn shown(&self) -> String {
        match (self.key, &self.option) {
            (STORE, _) => self.text.lines().map(redact::shown_url).collect::<Vec<_>>().join("\n"),
            (_, Some(option)) => redact::shown_option(option, &self.text).to_owned(),
            _ => self.text.clone(),
        }
    }
}

/// Where a setting came from, so that the user can find and change it.
#[derive(Debug)]
pub(crate) enum Origin {
    Option(&'static str),
    Variable(String),
    /// A config file location, as `PATH:LINE`.
    File(String),
}

impl Origin {
    /// Whether the setting was given on the command line. If so, a store option applies to every
    /// store regardless of provider, and errors needn't say where the store URL came from.
    pub(super) fn is_option(&self) -> bool {
        matches!(self, Self::Option(_))
    }

    /// Formats the origin with an absolute path, so that a nested command can compare it with its
    /// own from any working directory.
    pub(super) fn absolute(&self) -> String {
        match self {
            Self::File(place) => match std::path::absolute(place) {
                Ok(absolute) => absolute.to_string_lossy().into_owned(),
                Err(_) => place.clone(),
            },
            Self::Option(_) | Self::Variable(_) => self.to_string(),
        }
    }
}

impl fmt::Display for Origin {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Option(name) => write!(out, "--{name}"),
            Self::Variable(place) | Self::File(place) => out.write_str(place),
        }
    }
}

/// Parses the value of a switch such as `no-check`, ignoring case.
///
/// Unrecognised text is an error rather than "off", so that a typo can't go unnoticed.
pub(super) fn parse_switch(text: &str) -> Result<bool, String> {
    match text.to_ascii_lowercase().as_str() {
        "true" | "yes" | "on" | "1" => Ok(true),
        "false" | "no" | "off" | "0" => Ok(false),
        _ => Err("expected true or false".to_owned()),
    }
}

/// Parses an `--on-lost` value, which says what happens to the child when the lease is lost. Only
/// lower case is accepted.
pub(super) fn parse_on_lost(text: &str) -> Result<OnLost, String> {
    OnLost::from_str(text, false).map_err(|_| "expected one of term, kill, warn".to_owned())
}

/// Accepts a duration with a unit, such as `30s` or `1h30m`. There's no range check.
fn check_duration(text: &str) -> Result<(), String> {
    args::duration(text).map(drop)
}

/// Accepts a duration from 1 s to 24 h. The library enforces the same range, but its error couldn't
/// say which file or variable set the TTL.
fn check_ttl(text: &str) -> Result<(), String> {
    let ttl = args::duration(text)?;
    if args::TTL.contains(&ttl) { Ok(()) } else { Err("expected 1s to 24h".to_owned()) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn settings_and_the_environment_of_cmd_have_different_variables() {
        let page = include_str!("../../../docs/reference/run.md");
        let table: Vec<_> = page.lines().filter(|line| line.starts_with("| `LEASELOCK_")).collect();
        assert!(!table.is_empty());

        // `store` is the exception, because the child is given the same store.
        for key in KEYS.iter().filter(|key| key.name != STORE) {
            let given = format!("`{}`", key.variable());
            assert!(!table.iter().any(|row| row.contains(&given)), "{given}");
        }
    }

    #[test]
    fn ttl_has_the_bounds_of_the_library() {
        for (text, fits) in [("999ms", false), ("1s", true), ("24h", true), ("24h 1ms", false)] {
            assert_eq!(check_ttl(text).is_ok(), fits, "{text}");
        }
    }
}
