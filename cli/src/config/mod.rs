//! Merges the configuration into the parsed command line.
//!
//! A *setting* is the value of one of the [`KEYS`]. It can come from the top level of the
//! configuration file, from the chosen profile in that file, from a variable, or from an option,
//! and each of these wins over those before it. [`configure`] writes the winners into [`Cli`], so
//! the subcommands need not know where a value came from.
//!
//! The settings are read once, before any fork. The watchdog inherits them, and opens stores only
//! after a crash.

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

/// The settings that have won.
#[derive(Debug, Default)]
pub(crate) struct Settings {
    /// By [`Setting::name`]. Each store option has a name of its own, so a later source replaces
    /// single options and not all of them.
    by_name: BTreeMap<String, Setting>,
}

/// Reads all sources, and fills in what the command line leaves open.
///
/// # Errors
/// Any source has an invalid value, even one that a later source replaces.
pub(crate) fn configure(cli: &mut Cli, matches: &ArgMatches) -> Result<Settings, CliError> {
    let mut settings = Settings::default();
    // This is only defensive: clap refuses a command line without a subcommand.
    let Some((_, given)) = matches.subcommand() else { return Ok(settings) };
    // A faulty configuration must not break `man` and other commands that need none.
    if !cli.command.is_configured() {
        return Ok(settings);
    }

    // A later setting replaces an earlier one of the same name, so this order is the precedence.
    let sources = [file::settings(&cli.global)?, from_variables()?, from_options(given)?];
    for setting in sources.into_iter().flatten() {
        settings.by_name.insert(setting.name(), setting);
    }
    settings.apply(cli);
    Ok(settings)
}

/// The settings in `LEASELOCK_*` variables. An empty variable counts as unset, because scripts and
/// CI systems often pass on a variable that has no value.
fn from_variables() -> Result<Vec<Setting>, CliError> {
    let mut settings = Vec::new();
    for key in &KEYS {
        let name = key.variable();
        let fault = |fault: &str| {
            CliError::new(exit::CONFIGURATION, format!("{name}: {fault}"))
                .hint("fix or unset this environment variable")
        };

        // Ignoring a value that we cannot read could mean locking in another store.
        let text = match env::var(&name) {
            Err(VarError::NotUnicode(_)) => return Err(fault("it is not UTF-8")),
            text => text.unwrap_or_default(),
        };

        // The variable has one store option a line, and each is a setting of its own.
        let texts = if key.name == STORE_OPTIONS { lines(&text).collect() } else { vec![&*text] };
        for text in texts.into_iter().filter(|text| !text.trim().is_empty()) {
            let setting = key.setting(text, Origin::Variable(name.clone()));
            settings.push(setting.map_err(|expected| fault(&expected))?);
        }
    }
    Ok(settings)
}

/// The settings that the user has typed on the command line.
fn from_options(given: &ArgMatches) -> Result<Vec<Setting>, CliError> {
    let mut settings = Vec::new();
    for key in &KEYS {
        let option = key.option();
        let id = option.replace('-', "_");
        // Not every subcommand has every option.
        let Ok(Some(texts)) = given.try_get_raw(&id) else { continue };
        // clap also reports its own defaults, which must not win over the file or a variable.
        if given.value_source(&id) != Some(ValueSource::CommandLine) {
            continue;
        }

        let mut texts: Vec<_> = texts.map(OsStr::to_string_lossy).collect();
        // Several stores are one setting, so that a quorum is never a mix of sources. An empty
        // `--store` counts as unset, like an empty variable. It would otherwise replace the
        // configured store, and we would lock in the local default one.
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

/// The items of a value that has one a line: the URLs of stores, or store options. Indentation and
/// blank lines, as in a block of YAML, are dropped, or they would count as further, invalid items.
fn lines(text: &str) -> impl Iterator<Item = &str> {
    text.lines().map(str::trim).filter(|line| !line.is_empty())
}

impl Settings {
    /// All settings, sorted by name. `leaselock config` lists them. Keys that are
    /// left at their default are missing.
    pub(crate) fn iter(&self) -> impl Iterator<Item = &Setting> {
        self.by_name.values()
    }

    /// Overwrites the parsed arguments. No option is lost, because options are settings too.
    fn apply(&self, cli: &mut Cli) {
        self.apply_to_global(&mut cli.global);
        self.apply_to_command(&mut cli.command);
    }

    /// Sets the options that all commands have: the stores and their options, and the switches.
    /// Without a setting, the list of stores is empty, which means the default store.
    fn apply_to_global(&self, global: &mut GlobalArgs) {
        global.store = lines(self.text(STORE).unwrap_or_default()).map(str::to_owned).collect();
        // Errors name the source of the URL, unless the user has just typed it. They may not know
        // that a variable or a file has chosen the store.
        if let Some(store) = self.by_name.get(STORE)
            && !store.origin.is_option()
        {
            global.store_settings.set_url_origin(store.origin.to_string());
        }
        for setting in self.by_name.values() {
            // Only store options have an `option`. One from the command line goes to every store,
            // and any other is kept from the stores of other providers.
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
        global.require_store = self.is_on("require-store");
    }

    /// Gives each subcommand the settings that it has options for. Without a setting, the TTL keeps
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
            // A candidate waits until it leads, so a configured wait does not apply.
            Command::Elect(args) => {
                args.owner.owner = owner;
                args.ttl = self.duration("ttl").unwrap_or(args.ttl);
                args.kill_grace = self.duration("kill-grace");
                args.on_lost = self.on_lost();
            }
            // Nor does it to a list, which is only done when the items of others are.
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
            // We leave the TTL alone, which `acquire` demands on its command line. The configured
            // one is meant for leases that are renewed all the time. Nothing renews this one, so it
            // would expire in the middle of a step.
            Command::Acquire(args) => {
                args.owner.owner = owner;
                self.apply_wait(&mut args.busy);
            }
            Command::Renew(args) => args.owner = owner,
            // The other commands have none of these settings.
            _ => {}
        }
    }

    fn apply_stop(&self, stop: &mut StopArgs) {
        stop.kill_grace = self.duration("kill-grace");
        stop.on_lost = self.on_lost();
    }

    /// Sets how long to wait for a busy lock, which is forever if no source has set `wait`.
    /// `--no-wait` wins over a configured wait. With both set, a busy lock would be reported as a
    /// wait that has timed out.
    fn apply_wait(&self, busy: &mut BusyArgs) {
        busy.wait = if busy.no_wait { None } else { self.duration("wait") };
    }

    /// The value of `key`, if it is set. It was validated when it was read, which is why the
    /// methods below can ignore errors of parsing.
    fn text(&self, key: &str) -> Option<&str> {
        Some(&self.by_name.get(key)?.text)
    }

    /// Whether the switch `key` is set to `true`, `yes`, `on` or `1`. One that no source sets is
    /// off.
    fn is_on(&self, key: &str) -> bool {
        self.text(key).map(keys::parse_switch) == Some(Ok(true))
    }

    /// `None` if no source sets `key`, in which case its default applies.
    fn duration(&self, key: &str) -> Option<Duration> {
        args::duration(self.text(key)?).ok()
    }

    /// What happens to the child after a loss of the lease. If no source says, it gets TERM, then
    /// KILL.
    fn on_lost(&self) -> OnLost {
        self.text("on-lost").and_then(|text| keys::parse_on_lost(text).ok()).unwrap_or_default()
    }
}
