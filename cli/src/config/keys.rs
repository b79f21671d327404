//! The table of everything that can be configured.
//!
//! A [`Key`] such as `kill-grace` has that name in the file, is the variable
//! `LEASELOCK_KILL_GRACE`, and is the option `--kill-grace`. Its value is the same text in all
//! three, so one function validates it. A [`Setting`] is such a text together with its [`Origin`].

use std::fmt;

use clap::ValueEnum;

use crate::args::{self, OnLost, store_options};
use crate::output::redact;

/// The key whose value is URLs, one a line. Several make a quorum.
pub(crate) const STORE: &str = "store";
/// The key whose values are `KEY=VALUE`. Each of them is a separate setting.
pub(crate) const STORE_OPTIONS: &str = "store-options";

/// Only what makes sense for all runs has a key. Options that describe one lock (`--limit`) or one
/// invocation (`-n`, `--json`) stay on the command line.
pub(crate) const KEYS: [Key; 10] = [
    Key { name: STORE, default: "none", check: |_| Ok(()) },
    Key { name: STORE_OPTIONS, default: "none", check: |_| Ok(()) },
    Key { name: "no-check", default: "false", check: |text| parse_switch(text).map(drop) },
    Key { name: "ttl", default: args::DEFAULT_TTL, check: check_ttl },
    Key { name: "wait", default: "forever", check: check_duration },
    Key { name: "kill-grace", default: "a sixth of the TTL, at most 5s", check: check_duration },
    Key { name: "owner", default: "the user name", check: |_| Ok(()) },
    Key { name: "on-lost", default: "term", check: |text| parse_on_lost(text).map(drop) },
    Key { name: "keep-stderr", default: "false", check: |text| parse_switch(text).map(drop) },
    Key { name: "require-store", default: "false", check: |text| parse_switch(text).map(drop) },
];

#[derive(Debug)]
pub(crate) struct Key {
    pub(crate) name: &'static str,
    /// How `leaselock config` describes the default. It is never parsed.
    pub(crate) default: &'static str,
    /// Validates a value. The error says what is expected. Keys that take any text accept
    /// everything here, and so do the store and its options, which the library checks when it opens
    /// the store.
    check: fn(&str) -> Result<(), String>,
}

impl Key {
    /// The name of the environment variable: `LEASELOCK_KILL_GRACE` for `kill-grace`.
    pub(super) fn variable(&self) -> String {
        format!("LEASELOCK_{}", self.name.replace('-', "_").to_ascii_uppercase())
    }

    /// The option of the command line, without its dashes. `--store-option` is singular, because it
    /// is repeated for each value.
    pub(super) fn option(&self) -> &'static str {
        if self.name == STORE_OPTIONS { "store-option" } else { self.name }
    }

    /// Validates `text`, and makes a setting of it.
    ///
    /// # Errors
    /// Says what is expected. It quotes the value only if `check` refuses it, which never happens
    /// for the keys that may hold secrets: the store and its options.
    pub(super) fn setting(&self, text: &str, origin: Origin) -> Result<Setting, String> {
        (self.check)(text).map_err(|expected| format!("{text:?}: {expected}"))?;
        // Only a store option has a name of its own within its text.
        if self.name != STORE_OPTIONS {
            return Ok(Setting { key: self.name, option: None, text: text.to_owned(), origin });
        }

        match text.split_once('=') {
            Some((name, value)) if !name.is_empty() => {
                let option = Some(name.to_owned());
                Ok(Setting { key: self.name, option, text: value.to_owned(), origin })
            }
            // There is no `=`, or no name before it. The text may be a bare secret, so we do not
            // quote it.
            _ => Err("expected KEY=VALUE".to_owned()),
        }
    }
}

/// The value of a key or of a store option, with its source.
#[derive(Debug)]
pub(crate) struct Setting {
    pub(crate) key: &'static str,
    /// The name of the store option, as the user wrote it. `None` for all other keys.
    pub(super) option: Option<String>,
    /// The value, which may contain secrets. Print [`shown`](Self::shown) instead.
    pub(super) text: String,
    pub(crate) origin: Origin,
}

impl Setting {
    /// `ttl`, or `store-options.aws_region`. Of two settings with the same name, only one applies.
    /// So a store option needs its own name in it, or setting the region would discard the
    /// credentials.
    pub(super) fn name(&self) -> String {
        match &self.option {
            // Stores ignore the case of their options, so `AWS_REGION` from a later source must
            // replace `aws_region` from an earlier one.
            Some(option) => format!("{}.{}", self.key, option.to_ascii_lowercase()),
            None => self.key.to_owned(),
        }
    }

    /// The [`name`](Self::name), unless that may be a secret which was taken for an option.
    pub(crate) fn shown_name(&self) -> String {
        match &self.option {
            Some(option) if redact::shown_name(option, &self.text) == redact::HIDDEN => {
                format!("{}.{}", self.key, redact::HIDDEN)
            }
            _ => self.name(),
        }
    }

    /// Whether the value is known to have a secret. [`shown`](Self::shown) also hides what merely
    /// might be one, which is not worth a warning in every run.
    pub(super) fn has_secret(&self) -> bool {
        match (self.key, &self.option) {
            (STORE, _) => self.text.lines().any(store_options::url_has_secret),
            (_, Some(option)) => store_options::is_secret(&option.to_ascii_lowercase(), &self.text),
            _ => false,
        }
    }

    /// The value without its secrets. Only the URLs of stores and the values of store options can
    /// have any. A quorum has several URLs, each with its own.
    pub(crate) fn shown(&self) -> String {
        match (self.key, &self.option) {
            (STORE, _) => self.text.lines().map(redact::shown_url).collect::<Vec<_>>().join("\n"),
            (_, Some(option)) => redact::shown_option(option, &self.text).to_owned(),
            _ => self.text.clone(),
        }
    }
}

/// Where a setting comes from, so that the user can find and change it.
#[derive(Debug)]
pub(crate) enum Origin {
    Option(&'static str),
    Variable(String),
    /// `PATH:LINE`
    File(String),
}

impl Origin {
    /// Whether the user has typed it on the command line. Such a store option goes to every store,
    /// whatever its provider, and errors need not say where such a store comes from.
    pub(super) fn is_option(&self) -> bool {
        matches!(self, Self::Option(_))
    }

    /// The origin as a text that a nested command can compare with its own, from any directory.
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

/// Parses the value of a switch such as `no-check`, in any case of letters. Other text is an error
/// and not "off", or a typing error in `require-store` would silently turn that protection off.
pub(super) fn parse_switch(text: &str) -> Result<bool, String> {
    match text.to_ascii_lowercase().as_str() {
        "true" | "yes" | "on" | "1" => Ok(true),
        "false" | "no" | "off" | "0" => Ok(false),
        _ => Err("expected true or false".to_owned()),
    }
}

/// Parses what happens to the child after a loss of the lease. It takes the same words as
/// `--on-lost`, in lower case only.
pub(super) fn parse_on_lost(text: &str) -> Result<OnLost, String> {
    OnLost::from_str(text, false).map_err(|_| "expected one of term, kill, warn".to_owned())
}

/// Accepts a duration with a unit, such as `30s` or `1h30m`. It checks no range.
fn check_duration(text: &str) -> Result<(), String> {
    args::duration(text).map(drop)
}

/// Accepts a duration from 1 s to 24 h. The library would refuse any other TTL too, but could not
/// say which file or variable has set it.
fn check_ttl(text: &str) -> Result<(), String> {
    let ttl = args::duration(text)?;
    if args::TTL.contains(&ttl) { Ok(()) } else { Err("expected 1s to 24h".to_owned()) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn settings_and_the_environment_of_cmd_have_different_variables() {
        // The store is the exception: CMD gets the same one.
        for key in KEYS.iter().filter(|key| key.name != STORE) {
            let given = format!("\n  {} ", key.variable());
            assert!(!include_str!("../args/help/run.txt").contains(&given), "{given}");
        }
    }

    #[test]
    fn ttl_has_the_bounds_of_the_library() {
        for (text, fits) in [("999ms", false), ("1s", true), ("24h", true), ("24h 1ms", false)] {
            assert_eq!(check_ttl(text).is_ok(), fits, "{text}");
        }
    }
}
