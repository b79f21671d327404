//! `leaselock config`: each setting and its source.

use serde_json::{Map, Value as Json, json};

use crate::args::ConfigArgs;
use crate::config::keys::{KEYS, Key, Kind, Origin, Setting, Value};
use crate::config::search::{self, Scope};
use crate::config::{self, Settings};
use crate::display;
use crate::exit::Failure;
use crate::output;
use crate::secrets;
use crate::stores;

/// Opens no store. It also shows settings that other commands refuse.
pub(crate) fn show_config(args: &ConfigArgs, settings: &Settings) -> Result<u8, Failure> {
    let rows = rows(settings);
    let text = match args.json {
        true => format!("{:#}", as_json(settings, &rows)),
        false => as_table(settings, &rows),
    };
    output::print(&text)?;
    settings.check().map(|()| 0)
}

/// A line of the table, for a key or a store option.
struct Row<'a> {
    name: String,
    value: Shown,
    /// `None` for the default.
    origin: Option<&'a Origin>,
}

/// A value without its secrets.
struct Shown {
    /// For people.
    text: String,
    json: Json,
    is_hidden: bool,
}

fn rows(settings: &Settings) -> Vec<Row<'_>> {
    let mut rows = Vec::new();
    for key in &KEYS {
        let mut found: Vec<_> =
            settings.effective.iter().filter(|setting| setting.key.name == key.name).collect();
        if found.is_empty() {
            let value = match key.kind {
                Kind::Stores => default_store(settings),
                _ => default(key),
            };
            rows.push(Row { name: key.name.to_owned(), value, origin: None });
        }
        found.sort_by(|one, other| one.option.cmp(&other.option));
        rows.extend(found.into_iter().map(|setting| Row {
            name: display::printable(&setting.name()),
            value: shown(setting),
            origin: Some(&setting.origin),
        }));
    }
    rows
}

fn shown(setting: &Setting) -> Shown {
    let plain = |text: String| Shown { json: json!(text), text, is_hidden: false };
    match (&setting.value, &setting.option) {
        (Value::Text(text), Some(option)) => match secrets::shown_option(option, text) {
            (text, true) => Shown { text, json: Json::Null, is_hidden: true },
            (text, false) => plain(text),
        },
        (Value::Text(text), None) => plain(text.clone()),
        (Value::Switch(truth), _) => Shown { json: json!(truth), ..plain(truth.to_string()) },
        (Value::List(urls), _) => {
            let urls = urls.iter().map(|url| secrets::shown_url(url));
            let (urls, hidden): (Vec<_>, Vec<_>) = urls.unzip();
            let is_hidden = hidden.contains(&true);
            Shown { text: urls.join("\n"), json: json!(urls), is_hidden }
        }
    }
}

fn default_store(settings: &Settings) -> Shown {
    let is_required = |setting: &Setting| {
        setting.key.name == "require-store" && setting.value == Value::Switch(true)
    };
    if settings.effective.iter().any(is_required) {
        let text = "none, but require-store demands one".to_owned();
        return Shown { text, json: Json::Null, is_hidden: false };
    }
    match stores::default_store() {
        Ok((url, _)) => Shown { json: json!([url]), text: url, is_hidden: false },
        Err(failure) => Shown { json: Json::Null, text: failure.message, is_hidden: false },
    }
}

fn default(key: &Key) -> Shown {
    let command = config::command();
    let default = key.argument(&command).and_then(|arg| arg.get_default_values().first()?.to_str());
    let (text, json) = match (default.map(str::to_owned), key.kind) {
        (Some(text), _) => (text.clone(), json!(text)),
        (None, Kind::Text) => (display::user(), json!(display::user())),
        (None, Kind::Switch) => (key.unset.to_owned(), json!(false)),
        (None, _) => (key.unset.to_owned(), Json::Null),
    };
    Shown { text, json, is_hidden: false }
}

fn as_table(settings: &Settings, rows: &[Row<'_>]) -> String {
    let width = |text: &str| text.lines().map(|line| line.chars().count()).max().unwrap_or(0);
    let names = rows.iter().map(|row| width(&row.name)).max().unwrap_or(0);
    let values = rows.iter().map(|row| width(&row.value.text)).max().unwrap_or(0);
    // A long URL must not push the sources out of sight.
    let values = values.min(60);
    let mut text = format!("{:names$}  {:values$}  FROM", "KEY", "VALUE");
    for row in rows {
        let origin = match row.origin {
            Some(origin) => origin.to_string(),
            None if row.name == "store" && !row.value.json.is_null() => {
                "default: local to this user on this machine".to_owned()
            }
            None => "default".to_owned(),
        };
        let mut name = row.name.as_str();
        let mut lines = row.value.text.lines().map(display::printable).peekable();
        // The value may be empty, as of `owner`.
        let mut line = lines.next().unwrap_or_default();
        loop {
            let is_last = lines.peek().is_none();
            let origin = if is_last { origin.as_str() } else { "" };
            text.push('\n');
            text.push_str(format!("{name:names$}  {line:values$}  {origin}").trim_end());
            match lines.next() {
                Some(next) => (name, line) = ("", next),
                None => break,
            }
        }
    }
    let profile = match &settings.profile {
        Some((name, origin)) => format!("{} ({origin})", display::printable(name)),
        None => "none".to_owned(),
    };
    let files: Vec<_> = settings.files.iter().map(|(_, path)| search::shown(path)).collect();
    let files = if files.is_empty() { "none".to_owned() } else { files.join(", ") };
    text.push_str(&format!("\n\nprofile: {profile}\nfiles read: {files}"));
    for (setting, reason) in &settings.refused {
        text.push_str(&format!("\nrefused: {}: {reason}", setting.origin));
    }
    text
}

fn as_json(settings: &Settings, rows: &[Row<'_>]) -> Json {
    let settings_by_name: Map<_, _> = rows
        .iter()
        .map(|row| {
            let Shown { json, is_hidden, .. } = &row.value;
            let origin = origin_as_json(row.origin);
            (row.name.clone(), json!({ "value": json, "hidden": is_hidden, "origin": origin }))
        })
        .collect();
    let place = |scope: &Scope| match scope {
        Scope::Named => "named",
        Scope::Project => "project",
        Scope::User => "user",
    };
    let files: Vec<_> = settings
        .files
        .iter()
        .map(|(scope, path)| json!({ "path": path.to_string_lossy(), "place": place(scope) }))
        .collect();
    let profile = settings
        .profile
        .as_ref()
        .map(|(name, origin)| json!({ "name": name, "origin": origin_as_json(Some(origin)) }));
    let refused = settings.refused.iter().map(|(setting, reason)| {
        json!({ "name": setting.name(), "origin": origin_as_json(Some(&setting.origin)), "reason": reason })
    });
    let refused: Vec<_> = refused.collect();
    json!({ "settings": settings_by_name, "profile": profile, "files": files, "refused": refused })
}

fn origin_as_json(origin: Option<&Origin>) -> Json {
    match origin {
        None => json!({ "from": "default" }),
        Some(Origin::Flag(name)) => json!({ "from": "option", "name": name }),
        Some(Origin::Variable(name)) => json!({ "from": "variable", "name": name }),
        Some(Origin::File { path, line, profile, .. }) => json!({
            "from": "file", "path": path.to_string_lossy(), "line": line, "profile": profile,
        }),
    }
}
