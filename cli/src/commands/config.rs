//! `leaselock config`: prints a table of all settings, with each one's value and source.
//!
//! This doesn't open the store, so it works even if the store's settings are wrong. Secrets are
//! redacted.

use leaselock::local_store;

use crate::args::GlobalArgs;
use crate::config::keys::KEYS;
use crate::config::{Settings, open};
use crate::output::exit::CliError;
use crate::output::{layout, stdout};

/// Prints the table. `settings` holds the merged settings from the command line, the environment
/// and the configuration files. Values go through `shown`, which redacts secrets.
pub(crate) fn show_config(global: &GlobalArgs, settings: &Settings) -> Result<u8, CliError> {
    let row = |cells: [&str; 3]| cells.map(str::to_owned);
    let mut rows = vec![row(["KEY", "VALUE", "FROM"])];
    for key in &KEYS {
        let mut found = settings.iter().filter(|setting| setting.key == key.name).peekable();
        // Include unset keys, so that the table shows everything that can be set.
        if found.peek().is_none() {
            rows.push(row([key.name, key.default, "default"]));
        }

        // Each store option, and each store in a quorum, gets its own row.
        for setting in found {
            let name = setting.shown_name();
            let origin = setting.origin.to_string();
            rows.extend(setting.shown().split('\n').map(|line| row([&name, line, &origin])));
        }
    }

    // The provider's variables or a profile may choose the server, which no row above would show.
    // A store that doesn't parse may be the rest of a password, whose start passes for an endpoint.
    let urls = global.store.iter().filter(|url| *url != local_store::NAME);
    match urls.map(|url| open::builder(global, url).endpoint()).collect::<Result<Vec<_>, _>>() {
        Ok(endpoints) => {
            let endpoints = endpoints.iter().flatten();
            rows.extend(endpoints.map(|it| row(["endpoint", &it.url, &it.origin])));
        }
        Err(error) => rows.push(row(["endpoint", "(unknown)", error.message()])),
    }

    stdout::print(&layout::table(&rows))?;
    Ok(0)
}
