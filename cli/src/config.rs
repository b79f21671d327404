//! Settings from options, variables, `leaselock.toml` and profiles.
//!
//! clap parses the command line twice. The first pass finds the files. Their settings and those of variables then
//! become the defaults of the second pass, so only clap knows how to parse an option.

use std::convert::identity;
use std::path::PathBuf;

use clap::parser::ValueSource;
use clap::{ArgMatches, Args, CommandFactory, FromArgMatches};

use crate::args::{Cli, Command, GlobalArgs, RunArgs};
use crate::config::file::Content;
use crate::config::keys::{KEYS, Kind, Origin, Setting, Value};
pub(crate) use crate::config::project::fault_of_store;
use crate::config::search::{ConfigFile, Scope};
use crate::display;
use crate::exit::{self, Failure};
use crate::secrets;
use crate::store_settings::StoreOption;

mod file;
pub(crate) mod keys;
mod layers;
mod project;
pub(crate) mod search;

#[derive(Debug)]
pub(crate) enum ConfigureError {
    /// From clap. A request for help counts as one.
    CommandLine(clap::Error),
    Settings(Failure),
}

/// All settings with their sources.
#[derive(Debug, Default)]
pub(crate) struct Settings {
    pub(crate) profile: Option<(String, Origin)>,
    pub(crate) files: Vec<(Scope, PathBuf)>,
    /// The effective value of each key and of each store option.
    pub(crate) effective: Vec<Setting>,
    /// Settings that a project's file may not have, and why.
    pub(crate) refused: Vec<(Setting, String)>,
}

pub(crate) fn configure() -> Result<(Cli, Settings), ConfigureError> {
    let (mut command, matches) = parse(identity)?;
    let mut cli = Cli::from_arg_matches(&matches).map_err(|error| error.format(&mut command))?;
    let Some((name, given)) = matches.subcommand().filter(|_| cli.command.is_configured()) else {
        return Ok((cli, Settings::default()));
    };
    let settings = Settings::find(&cli.global, name, given)?;
    if !matches!(cli.command, Command::Config(_)) {
        settings.check()?;
    }
    let defaults = settings.defaults(name, given, &command);
    if !defaults.is_empty() {
        let (mut command, matches) = parse(|command| with_defaults(command, name, &defaults))?;
        cli = Cli::from_arg_matches(&matches).map_err(|error| error.format(&mut command))?;
    }
    settings.apply(&mut cli.global);
    Ok((cli, settings))
}

/// Tries `run` alone first: building all commands takes a tenth of the processor time of a short run.
fn parse(
    adapt: impl Fn(clap::Command) -> clap::Command,
) -> Result<(clap::Command, ArgMatches), clap::Error> {
    let parse = |command| {
        let mut command = adapt(command);
        command.try_get_matches_from_mut(std::env::args_os()).map(|matches| (command, matches))
    };
    let run = RunArgs::augment_args(clap::Command::new("run"));
    let only_run = clap::Command::new("leaselock").subcommand(run).subcommand_required(true);
    parse(GlobalArgs::augment_args(only_run)).or_else(|_| parse(command()))
}

/// The command line for help and manuals: each option with its variable.
pub(crate) fn command() -> clap::Command {
    let mut command = Cli::command();
    for key in &KEYS {
        let documented = |arg: clap::Arg| {
            let help = arg.get_help().map(ToString::to_string).unwrap_or_default();
            arg.help(format!("{help} [env: {}]", key.variable()))
        };
        if key.commands.is_empty() {
            command = command.mut_arg(key.id(), documented);
        }
        for name in key.commands {
            command = command.mut_subcommand(name, |it| it.mut_arg(key.id(), documented));
        }
        if let Some(arg) = key.argument(&command).cloned() {
            command = command.mut_subcommand("config", |it| it.arg(arg));
        }
    }
    command
}

fn with_defaults(
    command: clap::Command,
    name: &str,
    defaults: &[(String, String)],
) -> clap::Command {
    command.mut_subcommands(|mut subcommand| {
        let is_meant = subcommand.get_name() == name;
        for (id, text) in defaults.iter().filter(|_| is_meant) {
            subcommand = subcommand.mut_arg(id, |arg| arg.default_value(text));
        }
        subcommand
    })
}

impl Settings {
    fn find(global: &GlobalArgs, name: &str, given: &ArgMatches) -> Result<Self, Failure> {
        let profile = global.profile.clone().filter(|profile| !profile.is_empty());
        let profile = profile.map(|profile| (profile, layers::origin_of_profile(given)));
        let found = search::files(global.config.as_deref())?;
        let mut contents = Vec::new();
        let mut refused = Vec::new();
        for file in &found {
            let content = file::parse(file)?;
            if file.scope == Scope::Project {
                let refusal =
                    |setting: &Setting| Some((setting.clone(), project::refusal(setting)?));
                refused.extend(content.settings().filter_map(refusal));
            }
            if !global.quiet {
                warn_of_secrets(file, &content);
            }
            contents.push(content);
        }
        let files: Vec<_> = found.iter().map(|it| (it.scope, it.path.clone())).collect();
        if global.verbose > 0 {
            for (_, path) in &files {
                display::say(&format!("configured by {}", search::shown(path)));
            }
        }
        let mut all = layers::from_command_line(name, given)?;
        all.extend(layers::from_variables(|variable| std::env::var_os(variable))?);
        if let Some((profile, origin)) = &profile {
            all.extend(layers::from_profile(profile, origin, &contents, global)?);
        }
        all.extend(contents.into_iter().flat_map(|content| content.top));
        project::keep_stores_in_place(&mut all);
        Ok(Self { profile, files, effective: layers::first_of_each(all), refused })
    }

    /// # Errors
    /// The project's file has a setting that it may not have.
    pub(crate) fn check(&self) -> Result<(), Failure> {
        let Some((setting, reason)) = self.refused.first() else { return Ok(()) };
        let file = self.files.iter().find(|(scope, _)| *scope == Scope::Project);
        let file = file.map_or(search::NAME.to_owned(), |(_, path)| search::shown(path));
        let own = search::user_path().map(|path| format!("{}, ", search::shown(&path)));
        let hint = format!(
            "set it in {}{} or --{}, or pass --config {file} if you trust this file",
            own.unwrap_or_default(),
            setting.key.variable(),
            setting.key.option(),
        );
        let message = format!("{}: {reason}", setting.origin);
        Err(Failure::new(exit::CONFIGURATION, message).hint(hint))
    }

    /// Ids and values of options that the command line leaves open.
    fn defaults(
        &self,
        name: &str,
        given: &ArgMatches,
        command: &clap::Command,
    ) -> Vec<(String, String)> {
        let Some(subcommand) = command.find_subcommand(name) else { return Vec::new() };
        let is_open = |setting: &&Setting| {
            setting.key.commands.contains(&name)
                && !matches!(setting.origin, Origin::Flag(_))
                && !has_conflict(subcommand, given, &setting.key.id())
        };
        let text = |setting: &Setting| match &setting.value {
            Value::Text(text) => Some((setting.key.id(), text.clone())),
            Value::Switch(_) | Value::List(_) => None,
        };
        self.effective.iter().filter(is_open).filter_map(text).collect()
    }

    fn apply(&self, global: &mut GlobalArgs) {
        global.store.clear();
        for setting in &self.effective {
            let is_from_command_line = matches!(setting.origin, Origin::Flag(_));
            match (&setting.value, setting.key.kind) {
                (Value::List(urls), Kind::Stores) => {
                    global.store.clone_from(urls);
                    global.store_settings.url_origin =
                        (!is_from_command_line).then(|| setting.origin.to_string());
                }
                (Value::Text(value), Kind::Options) => {
                    let name = setting.option.clone().unwrap_or_default();
                    let value = value.clone();
                    let option = StoreOption { name, value, is_from_command_line };
                    global.store_settings.options.push(option);
                }
                (Value::Switch(on), Kind::Switch) => match setting.key.name {
                    "no-check" => global.no_check = *on,
                    _ => global.require_store = *on,
                },
                _ => {}
            }
        }
    }
}

/// Whether the command line has an option that conflicts with this one, like `-n` with `--wait`.
fn has_conflict(subcommand: &clap::Command, given: &ArgMatches, id: &str) -> bool {
    let is_given = |arg: &&clap::Arg| {
        given.value_source(arg.get_id().as_str()) == Some(ValueSource::CommandLine)
    };
    let conflicts = |arg| subcommand.get_arg_conflicts_with(arg);
    subcommand.get_arguments().filter(is_given).flat_map(conflicts).any(|arg| arg.get_id() == id)
}

fn warn_of_secrets(file: &ConfigFile, content: &Content) {
    let is_secret = |setting: &Setting| match (&setting.value, &setting.option) {
        (Value::Text(text), Some(option)) => secrets::shown_option(option, text).1,
        (Value::List(urls), None) => urls.iter().any(|url| secrets::shown_url(url).1),
        _ => false,
    };
    if file.is_readable_by_others && content.settings().any(is_secret) {
        let path = search::shown(&file.path);
        display::say(&format!("warning: other users can read the secrets in {path}"));
        display::say(&format!("hint: chmod 600 {path}"));
    }
}

impl From<clap::Error> for ConfigureError {
    fn from(error: clap::Error) -> Self {
        Self::CommandLine(error)
    }
}

impl From<Failure> for ConfigureError {
    fn from(failure: Failure) -> Self {
        Self::Settings(failure)
    }
}
