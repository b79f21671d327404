//! `leaselock config`: prints a table of all settings, with their values and their sources.
//!
//! It opens no store, so it also helps when the store's settings are wrong. Secrets are hidden.

use crate::args::GlobalArgs;
use crate::config::Settings;
use crate::config::keys::{KEYS, Key, STORE};
use crate::config::open;
use crate::output::exit::CliError;
use crate::output::format;
use crate::output::stdout;

/// Prints the table. `settings` has what the command line, the environment and the configuration
/// files have set, already merged. `shown` gives a value without its secrets.
pub(crate) fn show_config(global: &GlobalArgs, settings: &Settings) -> Result<u8, CliError> {
    let row = |cells: [&str; 3]| cells.map(str::to_owned);
    let mut rows = vec![row(["KEY", "VALUE", "FROM"])];
    for key in &KEYS {
        let mut found = settings.iter().filter(|setting| setting.key == key.name).peekable();
        // An unset key gets a row too, so that the table shows everything that can be set.
        if found.peek().is_none() {
            let (value, origin) = describe_default(global, key);
            rows.push(row([key.name, &value, origin]));
        }

        // There is a row for each store option, and for each store of a quorum.
        for setting in found {
            let name = setting.shown_name();
            let origin = setting.origin.to_string();
            rows.extend(setting.shown().split('\n').map(|line| row([&name, line, &origin])));
        }
    }

    stdout::print(&format::table(&rows))?;
    Ok(0)
}

/// The value of an unset key, and its source. The store's default is no fixed text: it is a
/// directory below the user's home, unless that is forbidden or cannot be found. We show such a
/// failure in the table, because the user needs the other rows all the same.
fn describe_default(global: &GlobalArgs, key: &Key) -> (String, &'static str) {
    match key.name {
        // Other commands would fail and not use the default directory, so we must not show it.
        STORE if global.require_store => ("none, but require-store needs one".into(), "default"),
        STORE => match open::default_store() {
            Ok((url, _)) => (url, "default: local to this user on this machine"),
            Err(failure) => (failure.message, "default"),
        },
        _ => (key.default.to_owned(), "default"),
    }
}
