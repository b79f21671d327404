//! Settings from the configuration file, its profile, variables and options. Each of these wins over the ones
//! before it.
//!
//! The settings are read before any fork. The watchdog opens stores only after a crash.

use std::collections::BTreeMap;
use std::env::{self, VarError};
use std::ffi::OsStr;
use std::time::Duration;

use clap::ArgMatches;
use clap::parser::ValueSource;

use crate::args::store::StoreOption;
use crate::args::{self, Cli, Command, OnLost};
use crate::config::keys::{KEYS, Origin, STORE, STORE_OPTIONS, Setting};
use crate::output::exit::{self, CliError};

mod file;
pub(crate) mod keys;
pub(crate) mod log;
pub(crate) mod open;

/// The settings that apply, by their names.
#[derive(Debug, Default)]
pub(crate) struct Settings(pub(crate) BTreeMap<String, Setting>);

/// Fills in what the command line leaves open.
pub(crate) fn configure(cli: &mut Cli, matches: &ArgMatches) -> Result<Settings, CliError> {
    let Some((_, given)) = matches.subcommand().filter(|_| cli.command.is_configured()) else {
        return Ok(Settings::default());
    };
    let sources = [file::settings(&cli.global)?, from_variables()?, from_options(given)?];
    let settings = Settings(sources.into_iter().flatten().map(|it| (it.name(), it)).collect());
    settings.apply(cli);
    Ok(settings)
}

/// An empty variable counts as unset.
fn from_variables() -> Result<Vec<Setting>, CliError> {
    let mut settings = Vec::new();
    for key in &KEYS {
        let name = key.variable();
        let fault = |fault: &str| {
            CliError::new(exit::CONFIGURATION, format!("{name}: {fault}"))
                .hint("correct or unset this variable")
        };
        let text = match env::var(&name) {
            Err(VarError::NotUnicode(_)) => return Err(fault("it is not UTF-8")),
            text => text.unwrap_or_default(),
        };
        let texts = if key.name == STORE_OPTIONS { lines(&text).collect() } else { vec![&*text] };
        for text in texts.into_iter().filter(|text| !text.trim().is_empty()) {
            let setting = key.setting(text, Origin::Variable(name.clone()));
            settings.push(setting.map_err(|expected| fault(&expected))?);
        }
    }
    Ok(settings)
}

fn from_options(given: &ArgMatches) -> Result<Vec<Setting>, CliError> {
    let mut settings = Vec::new();
    for key in &KEYS {
        let (option, id) = (key.option(), key.option().replace('-', "_"));
        let Ok(Some(texts)) = given.try_get_raw(&id) else { continue };
        if given.value_source(&id) != Some(ValueSource::CommandLine) {
            continue;
        }
        let mut texts: Vec<_> = texts.map(OsStr::to_string_lossy).collect();
        if key.name == STORE {
            texts = vec![texts.join("\n").into()];
            texts.retain(|urls| !urls.trim().is_empty());
        }
        let usage = |expected| CliError::new(exit::USAGE, format!("--{option}: {expected}"));
        for text in texts {
            settings.push(key.setting(&text, Origin::Option(option)).map_err(usage)?);
        }
    }
    Ok(settings)
}

fn lines(text: &str) -> impl Iterator<Item = &str> {
    text.lines().map(str::trim).filter(|line| !line.is_empty())
}

impl Settings {
    fn apply(&self, Cli { global, command }: &mut Cli) {
        global.store = lines(self.text(STORE).unwrap_or_default()).map(str::to_owned).collect();
        let origin = self.0.get(STORE).map(|store| &store.origin).filter(|it| !it.is_option());
        global.store_settings.url_origin = origin.map(Origin::to_string);
        for setting in self.0.values() {
            global.store_settings.options.extend(setting.option.clone().map(|name| StoreOption {
                name,
                value: setting.text.clone(),
                is_from_command_line: setting.origin.is_option(),
            }));
        }
        global.no_check = self.is_on("no-check");
        global.require_store = self.is_on("require-store");
        global.metrics = self.text("metrics").filter(|path| !path.is_empty()).map(str::to_owned);

        let owner = self.text("owner").map(str::to_owned);
        match command {
            Command::Run(args) => {
                args.owner.owner = owner;
                args.ttl = self.duration("ttl").unwrap_or(args.ttl);
                args.kill_grace = self.duration("kill-grace");
                args.on_lost = self.on_lost();
                args.busy.wait = self.duration("wait").filter(|_| !args.busy.no_wait);
            }
            Command::Elect(args) => {
                args.owner.owner = owner;
                args.ttl = self.duration("ttl").unwrap_or(args.ttl);
                args.kill_grace = self.duration("kill-grace");
                args.on_lost = self.on_lost();
            }
            Command::Hold(args) => {
                args.owner.owner = owner;
                args.ttl = self.duration("ttl").unwrap_or(args.ttl);
                args.busy.wait = self.duration("wait").filter(|_| !args.busy.no_wait);
            }
            // Nothing renews this lease, so each call needs its own TTL.
            Command::Acquire(args) => {
                args.owner.owner = owner;
                args.busy.wait = self.duration("wait").filter(|_| !args.busy.no_wait);
            }
            Command::Renew(args) => args.owner = owner,
            // `latch` and `barrier` wait for work, not for a lock.
            _ => {}
        }
    }

    /// The key has checked it.
    fn text(&self, key: &str) -> Option<&str> {
        Some(&self.0.get(key)?.text)
    }

    fn is_on(&self, key: &str) -> bool {
        self.text(key).map(keys::switch) == Some(Ok(true))
    }

    fn duration(&self, key: &str) -> Option<Duration> {
        args::duration(self.text(key)?).ok()
    }

    fn on_lost(&self) -> OnLost {
        self.text("on-lost").and_then(|text| keys::on_lost(text).ok()).unwrap_or_default()
    }
}
