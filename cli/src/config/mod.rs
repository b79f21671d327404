//! Merges the configuration into the parsed command line.
//!
//! A *setting* is the value of one of the [`KEYS`]. Its possible sources are, from lowest to
//! highest precedence:
//!
//! 1. The top level of the config file.
//! 2. The selected profile in that file.
//! 3. An environment variable.
//! 4. A command-line option.
//!
//! [`configure`] writes the effective settings into [`Cli`], so subcommands don't need to know
//! where a value came from.
//!
//! Settings are read once, before any fork. The watchdog inherits them, and only opens stores after
//! a crash.

use std::collections::BTreeMap;
use std::env::{self, VarError};
use std::ffi::OsStr;
use std::time::Duration;

use clap::ArgMatches;
use clap::parser::ValueSource;

use crate::args::store_options::StoreOption;
use crate::args::{self, BusyArgs, Cli, Command, GlobalArgs, OnLost, StopArgs};
use crate::config::keys::{KEYS, Origin, STORE, STORE_OPTIONS, Setting};
use crate::output::exit::{self, CliError};

mod file;
pub(crate) mod keys;
pub(crate) mod log;
pub(crate) mod open;
pub(crate) mod stores;

/// The effective settings, after applying precedence.
#[derive(Debug, Default)]
pub(crate) struct Settings {
    /// Keyed by [`Setting::name`]. Each store option has its own name, so a later source overrides
    /// individual options rather than the whole set.
    by_name: BTreeMap<String, Setting>,
}

/// Reads all sources, and fills in whatever the command line didn't set.
///
/// # Errors
/// Fails if any source has an invalid value, even one that a later source overrides, or if
/// [`stores::resolve`] refuses a store.
pub(crate) fn configure(cli: &mut Cli, matches: &ArgMatches) -> Result<Settings, CliError> {
    let mut settings = Settings::default();
    // Unreachable in practice: clap rejects a command line without a subcommand.
    let Some((_, given)) = matches.subcommand() else { return Ok(settings) };
    // A bad configuration must not break commands that don't need one, such as `man`.
    if !cli.command.is_configured() {
        return Ok(settings);
    }

    // A later setting replaces an earlier one with the same name, so this order defines the
    // precedence.
    let sources = [file::settings(&cli.global)?, from_variables()?, from_options(given)?];
    for setting in sources.into_iter().flatten() {
        settings.by_name.insert(setting.name(), setting);
    }
    settings.apply(cli);
    // `config` opens no store, and must be able to show one that we'd refuse.
    if !matches!(cli.command, Command::Config) {
        stores::resolve(&mut cli.global)?;
    }
    Ok(settings)
}

/// Reads the settings from `LEASELOCK_*` variables. An empty variable counts as unset, because
/// scripts and CI systems often pass variables through without a value.
fn from_variables() -> Result<Vec<Setting>, CliError> {
    let mut settings = Vec::new();
    for key in &KEYS {
        let name = key.variable();
        let fault = |fault: &str| {
            CliError::new(exit::CONFIGURATION, format!("{name}: {fault}"))
                .hint("fix or unset this environment variable")
        };

        // Don't ignore an unreadable value, or we might lock in the wrong store.
        let text = match env::var(&name) {
            Err(VarError::NotUnicode(_)) => return Err(fault("it is not UTF-8")),
            text => text.unwrap_or_default(),
        };

        // The store options variable has one option per line, and each is a separate setting.
        let texts = if key.name == STORE_OPTIONS { lines(&text).collect() } else { vec![&*text] };
        for text in texts.into_iter().filter(|text| !text.trim().is_empty()) {
            let setting = key.setting(text, Origin::Variable(name.clone()));
            settings.push(setting.map_err(|expected| fault(&expected))?);
        }
    }
    Ok(settings)
}

/// Reads the settings that were given on the command line.
fn from_options(given: &ArgMatches) -> Result<Vec<Setting>, CliError> {
    let mut settings = Vec::new();
    for key in &KEYS {
        let option = key.option();
        let id = option.replace('-', "_");
        // Not every subcommand has every option.
        let Ok(Some(texts)) = given.try_get_raw(&id) else { continue };
        // clap also reports its own defaults, which must not override the file or a variable.
        if given.value_source(&id) != Some(ValueSource::CommandLine) {
            continue;
        }

        let mut texts: Vec<_> = texts.map(OsStr::to_string_lossy).collect();
        // Join the stores into one setting, so that a quorum never mixes sources. An empty
        // `--store` counts as unset, like an empty variable. Otherwise it would override the
        // configured store.
        if key.name == STORE {
            let urls = texts.join("\n");
            if urls.trim().is_empty() {
                continue;
            }
            texts = vec![urls.into()];
        }

        let usage = |expected| CliError::new(exit::USAGE, format!("--{option}: {expected}"));
        for text in texts {
            settings.push(key.setting(&text, Origin::Option(option)).map_err(usage)?);
        }
    }
    Ok(settings)
}

/// Splits a multi-line value into its store URLs or store options. Indentation and blank lines, as
/// in a YAML block, are dropped so that they don't become extra, invalid items.
fn lines(text: &str) -> impl Iterator<Item = &str> {
    text.lines().map(str::trim).filter(|line| !line.is_empty())
}

impl Settings {
    /// Returns all settings sorted by name, for `leaselock config`. Keys left at their default
    /// aren't included.
    pub(crate) fn iter(&self) -> impl Iterator<Item = &Setting> {
        self.by_name.values()
    }

    /// Overwrites the parsed arguments. Command-line options aren't lost, because they're settings
    /// too.
    fn apply(&self, cli: &mut Cli) {
        self.apply_to_global(&mut cli.global);
        self.apply_to_command(&mut cli.command);
    }

    /// Sets the options common to all commands: the stores, their options and the switches.
    fn apply_to_global(&self, global: &mut GlobalArgs) {
        global.store = lines(self.text(STORE).unwrap_or_default()).map(str::to_owned).collect();
        // Have errors say where the URL came from, unless the user just typed it. They may not
        // realise that a variable or file chose the store.
        if let Some(store) = self.by_name.get(STORE)
            && !store.origin.is_option()
        {
            global.store_settings.set_url_origin(store.origin.to_string());
        }
        for setting in self.by_name.values() {
            // Only store options have an `option`. Those from the command line apply to every
            // store. The rest aren't passed to other providers' stores.
            if let Some(name) = &setting.option {
                global.store_settings.add_option(StoreOption {
                    name: name.to_ascii_lowercase(),
                    written_name: name.clone(),
                    value: setting.text.clone(),
                    origin: setting.origin.absolute(),
                    is_from_command_line: setting.origin.is_option(),
                });
            }
        }

        global.no_check = self.is_on("no-check");
    }

    /// Gives each subcommand the settings that it has options for. If the TTL isn't set, it keeps
    /// clap's default.
    fn apply_to_command(&self, command: &mut Command) {
        let owner = self.text("owner").map(str::to_owned);
        match command {
            Command::Run(args) => {
                args.keep_stderr = self.is_on("keep-stderr");
                args.owner.owner = owner;
                args.ttl = self.duration("ttl").unwrap_or(args.ttl);
                self.apply_stop(&mut args.stop);
                self.apply_wait(&mut args.busy);
            }
            // A candidate waits until it becomes leader, so a configured `wait` doesn't apply.
            Command::Elect(args) => {
                args.owner.owner = owner;
                args.ttl = self.duration("ttl").unwrap_or(args.ttl);
                args.kill_grace = self.duration("kill-grace");
                args.on_lost = self.on_lost();
            }
            // `wait` doesn't apply here either, because a batch isn't done until other workers'
            // items are.
            Command::Each(args) => {
                args.keep_stderr = self.is_on("keep-stderr");
                args.owner.owner = owner;
                args.ttl = self.duration("ttl").unwrap_or(args.ttl);
                self.apply_stop(&mut args.stop);
            }
            Command::Hold(args) => {
                args.owner.owner = owner;
                args.ttl = self.duration("ttl").unwrap_or(args.ttl);
                self.apply_wait(&mut args.busy);
            }
            // Ignore the configured TTL: `acquire` requires one on the command line. The configured
            // value is meant for leases that are renewed continuously. This lease has no automatic
            // renewal, so it would expire in the middle of a step.
            Command::Acquire(args) => {
                args.owner.owner = owner;
                self.apply_wait(&mut args.busy);
            }
            Command::Renew(args) => args.owner = owner,
            // The other commands use none of these settings.
            _ => {}
        }
    }

    fn apply_stop(&self, stop: &mut StopArgs) {
        stop.kill_grace = self.duration("kill-grace");
        stop.on_lost = self.on_lost();
    }

    /// Sets how long to wait for a busy lock, which is forever if `wait` isn't set.
    ///
    /// `--no-wait` clears a configured wait. If both stayed set, a busy lock would be reported as a
    /// timeout.
    fn apply_wait(&self, busy: &mut BusyArgs) {
        let wait = self.text("wait").and_then(|text| args::time_limit(text).ok()).flatten();
        busy.wait = if busy.no_wait { None } else { wait };
    }

    /// Returns the value of `key`, if it's set. Values are validated when they're read, so the
    /// methods below can ignore parse errors.
    fn text(&self, key: &str) -> Option<&str> {
        Some(&self.by_name.get(key)?.text)
    }

    /// Whether the switch `key` is set to `true`, `yes`, `on` or `1`. An unset switch is off.
    fn is_on(&self, key: &str) -> bool {
        self.text(key).map(keys::parse_switch) == Some(Ok(true))
    }

    /// Returns `key` as a duration, or `None` if it's unset and its default applies.
    fn duration(&self, key: &str) -> Option<Duration> {
        args::duration(self.text(key)?).ok()
    }

    /// Returns what happens to the child when the lease is lost. Defaults to SIGTERM, then SIGKILL.
    fn on_lost(&self) -> OnLost {
        self.text("on-lost").and_then(|text| keys::parse_on_lost(text).ok()).unwrap_or_default()
    }
}
