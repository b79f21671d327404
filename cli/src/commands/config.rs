//! `leaselock config`: prints a table of all settings, with each one's value and source.
//!
//! This doesn't open the store, so it works even if the store's settings are wrong. Secrets are
//! redacted.

use url::Url;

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
    // A line that is no URL may be the rest of a password, whose start would pass for an endpoint.
    if global.store.iter().all(|url| Url::parse(url).is_ok()) {
        for url in &global.store {
            match open::builder(global, url).endpoint() {
                Ok(Some(endpoint)) => rows.push(row(["endpoint", &endpoint.url, &endpoint.origin])),
                Ok(None) => {}
                Err(error) => rows.push(row(["endpoint", "(unknown)", error.message()])),
            }
        }
    }

    stdout::print(&layout::table(&rows))?;
    Ok(0)
}
