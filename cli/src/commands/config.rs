//! `leaselock config`: each setting and its source.

use crate::args::GlobalArgs;
use crate::config::Settings;
use crate::config::keys::{KEYS, Key, STORE};
use crate::config::open;
use crate::output::exit::CliError;
use crate::output::format;
use crate::output::stdout;

/// Opens no store.
pub(crate) fn show_config(global: &GlobalArgs, settings: &Settings) -> Result<u8, CliError> {
    let row = |cells: [&str; 3]| cells.map(format::printable);
    let mut rows = vec![row(["KEY", "VALUE", "FROM"])];
    for key in &KEYS {
        let mut found = settings.0.iter().filter(|(_, setting)| setting.key == key.name).peekable();
        if found.peek().is_none() {
            let (value, origin) = default(global, key);
            rows.push(row([key.name, &value, origin]));
        }
        for (name, setting) in found {
            let origin = setting.origin.to_string();
            rows.extend(setting.shown().split('\n').map(|line| row([name, line, &origin])));
        }
    }
    let width = |column: usize| rows.iter().map(|row| row[column].chars().count()).max();
    // A long URL must not push the sources out of sight.
    let (names, values) = (width(0).unwrap_or(0), width(1).unwrap_or(0).min(60));
    for [name, value, origin] in &rows {
        stdout::print(&format!("{name:names$}  {value:values$}  {origin}"))?;
    }
    Ok(0)
}

/// The value of an unset key, and its source.
fn default(global: &GlobalArgs, key: &Key) -> (String, &'static str) {
    match key.name {
        STORE if global.require_store => ("none, but require-store demands one".into(), "default"),
        STORE => match open::default_store() {
            Ok((url, _)) => (url, "default: local to this user on this machine"),
            Err(failure) => (failure.message, "default"),
        },
        _ => (key.default.to_owned(), "default"),
    }
}
