//! `leaselock config`: prints a table of all settings, with each one's value and source.
//!
//! This doesn't open the store, so it works even if the store's settings are wrong. Secrets are
//! redacted.

use crate::args::GlobalArgs;
use crate::config::Settings;
use crate::config::keys::{KEYS, Key, STORE};
use crate::config::open;
use crate::output::exit::CliError;
use crate::output::format;
use crate::output::stdout;

/// Prints the table. `settings` holds the merged settings from the command line, the environment
/// and the configuration files. Values go through `shown`, which redacts secrets.
pub(crate) fn show_config(global: &GlobalArgs, settings: &Settings) -> Result<u8, CliError> {
    let row = |cells: [&str; 3]| cells.map(str::to_owned);
    let mut rows = vec![row(["KEY", "VALUE", "FROM"])];
    for key in &KEYS {
        let mut found = settings.iter().filter(|setting| setting.key == key.name).peekable();
        // Include unset keys, so that the table shows everything that can be set.
        if found.peek().is_none() {
            let (value, origin) = describe_default(global, key);
            rows.push(row([key.name, &value, origin]));
        }

        // Each store option, and each store in a quorum, gets its own row.
        for setting in found {
            let name = setting.shown_name();
            let origin = setting.origin.to_string();
            rows.extend(setting.shown().split('\n').map(|line| row([&name, line, &origin])));
        }
    }

    stdout::print(&format::table(&rows))?;
    Ok(0)
}

/// Returns the value and source to show for an unset key.
///
/// The default store is a directory under the user's home, which may be disallowed or impossible to
/// locate. That error goes in the table instead of failing the command, because the user still
/// needs the other rows.
fn describe_default(global: &GlobalArgs, key: &Key) -> (String, &'static str) {
    match key.name {
        // Don't show the default directory: other subcommands would fail rather than use it.
        STORE if global.require_store => ("none, but require-store needs one".into(), "default"),
        STORE => match open::default_store() {
            Ok((url, _)) => (url, "default: local to this user on this machine"),
            Err(failure) => (failure.message, "default"),
        },
        _ => (key.default.to_owned(), "default"),
    }
}
