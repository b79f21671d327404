//! The order of the command's modules, read from its sources.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::Path;

/// The modules of `src/`, from the top. Each imports only modules further down.
const FLOORS: &[&str] = &[
    "main",
    // commands
    "run",
    "hold",
    "handle",
    "latch",
    "break_lock",
    "forget",
    "escape",
    "history",
    "show",
    "ls",
    "doctor",
    "init",
    "show_config",
    "manual",
    // settings and log
    "log",
    "config",
    // CMD under a lock, from its start to its report
    "job",
    "report",
    "supervise",
    "watchdog",
    "enforce",
    "unstoppable",
    "tree",
    "child",
    "terminal",
    // the wait for a lock
    "waiting",
    "metrics",
    "signals",
    "identity",
    "outer",
    // processes, and when they are stopped
    "watchdog_message",
    "process",
    "status_file",
    "stop_times",
    // locks and their stores
    "request",
    "dead_if",
    "held",
    "success",
    "shards",
    "stores",
    // the command line
    "args",
    "store_settings",
    // basics
    "runtime",
    "spinner",
    "question",
    "output",
    "exit",
    "display",
    "stderr",
    "owned_file",
    "secrets",
    "clock",
    "test_clock",
];

/// Each file by its module path, such as `config/keys`, without comments and unit tests.
fn sources() -> BTreeMap<String, String> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("src");
    let (mut found, mut folders) = (BTreeMap::new(), vec![root.clone()]);
    while let Some(folder) = folders.pop() {
        for entry in fs::read_dir(folder).unwrap() {
            let path = entry.unwrap().path();
            let name = path.strip_prefix(&root).unwrap().to_str().unwrap();
            if path.is_dir() {
                folders.push(path);
            } else if let Some(name) = name.strip_suffix(".rs").filter(|it| !it.ends_with("tests"))
            {
                let text = fs::read_to_string(&path).unwrap();
                let code = text.split("\n#[cfg(test)]").next().unwrap().lines();
                let code = code.filter(|line| !line.trim_start().starts_with("//"));
                found.insert(name.to_owned(), code.collect::<Vec<_>>().join("\n"));
            }
        }
    }
    found
}

/// The files that each file imports. A file also imports its child modules.
fn imports() -> BTreeMap<String, BTreeSet<String>> {
    let sources = sources();
    let path = |text: &str| {
        let end = text.find(|c: char| !c.is_alphanumeric() && !"_:".contains(c));
        text[..end.unwrap_or(text.len())].replace("::", "/")
    };
    // `config/keys/Key` is in the file `config/keys`.
    let file = |path: String| {
        let mut ends = path.match_indices('/').map(|(at, _)| at).chain([path.len()]).rev();
        let found = ends.find(|end| sources.contains_key(&path[..*end]));
        path[..found.unwrap_or_else(|| panic!("{path} has no file"))].to_owned()
    };
    let of = |(name, code): (&String, &String)| {
        let folder = name.rsplit_once('/').map_or("", |(folder, _)| folder);
        let absolute = code.split("crate::").skip(1).map(path);
        let siblings = code.split("super::").skip(1).map(|it| format!("{folder}/{}", path(it)));
        let lines = code.lines().map(|line| line.trim_start_matches("pub(crate) "));
        let modules = lines.filter_map(|line| line.strip_prefix("mod ")?.strip_suffix(';'));
        let children = modules.map(|child| match name.as_str() {
            "main" => child.to_owned(),
            name => format!("{name}/{child}"),
        });
        (name.clone(), absolute.chain(siblings).chain(children).map(file).collect())
    };
    sources.iter().map(of).collect()
}

#[test]
fn each_floor_imports_only_lower_floors() {
    let floor = |file: &str| {
        let module = file.split('/').next().unwrap();
        let floor = FLOORS.iter().position(|floor| *floor == module);
        floor.unwrap_or_else(|| panic!("{module} has no place in FLOORS"))
    };
    let mut upward = Vec::new();
    for (file, imports) in &imports() {
        let upper = imports.iter().filter(|import| floor(import) < floor(file));
        upward.extend(upper.map(|import| format!("{file} imports {import}")));
    }
    assert_eq!(upward, [""; 0]);
}

#[test]
fn files_import_each_other_without_a_circle() {
    let mut left = imports();
    let is_free = |left: &BTreeMap<String, BTreeSet<String>>, file: &String| {
        left[file].iter().all(|import| !left.contains_key(import))
    };
    while let Some(file) = left.keys().find(|file| is_free(&left, file)).cloned() {
        left.remove(&file);
    }
    assert_eq!(left, BTreeMap::new());
}
