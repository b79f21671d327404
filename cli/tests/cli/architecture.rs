//! The layers of the command, checked by reading the imports in its sources.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::Path;

/// The folders of `src/`, from the top. Each imports only itself and folders further down.
const LAYERS: &[&str] = &[
    "main",
    "commands",
    "supervisor",
    "watchdog",
    "acquire",
    "config",
    "metrics",
    "args",
    "sys",
    "output",
    "clock",
];

/// The code of each module, without comments and unit tests, by a path such as `config/keys`.
type Sources = BTreeMap<String, String>;

fn sources() -> Sources {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("src");
    let mut sources = Sources::new();
    let mut folders = vec![root.clone()];
    while let Some(folder) = folders.pop() {
        for entry in fs::read_dir(folder).unwrap() {
            let path = entry.unwrap().path();
            if path.is_dir() {
                folders.push(path);
                continue;
            }
            let file = path.strip_prefix(&root).unwrap().to_str().unwrap();
            let Some(module) = file.strip_suffix(".rs") else { continue };
            if !module.ends_with("tests") {
                let text = fs::read_to_string(&path).unwrap();
                sources.insert(module.trim_end_matches("/mod").to_owned(), code_only(&text));
            }
        }
    }
    sources
}

fn code_only(text: &str) -> String {
    let before_tests = text.split("\n#[cfg(test)]").next().unwrap();
    let lines = before_tests.lines().filter(|line| !line.trim_start().starts_with("//"));
    lines.collect::<Vec<_>>().join("\n")
}

fn is_path_character(character: char) -> bool {
    character.is_alphanumeric() || "_:".contains(character)
}

/// The paths that `text` begins with: `a::b` gives `a/b`, and `a::{b, c}` gives `a/b` and `a/c`.
fn leading_paths(text: &str) -> Vec<String> {
    let end = text.find(|character| !is_path_character(character)).unwrap_or(text.len());
    let (path, rest) = text.split_at(end);
    let path = path.replace("::", "/");
    let Some(group) = rest.strip_prefix('{') else { return vec![path] };

    let members = group.split('}').next().unwrap().split(',').map(str::trim);
    let members = members.filter(|member| !member.is_empty()).flat_map(leading_paths);
    members.map(|member| format!("{path}{member}")).collect()
}

/// The paths that the code of `module` names. A declaration `mod child;` names none, but a use of
/// `child::Item` does.
fn paths_named_in(module: &str, code: &str) -> Vec<String> {
    let parent = module.rsplit_once('/').map_or("", |(parent, _)| parent);
    let mut paths: Vec<_> = code.split("crate::").skip(1).flat_map(leading_paths).collect();
    for (keyword, base) in [("super::", parent), ("self::", module)] {
        let relative = code.split(keyword).skip(1).flat_map(leading_paths);
        paths.extend(relative.map(|path| format!("{base}/{path}")));
    }

    let children = code.lines().filter_map(|line| line.split_once("mod ")?.1.strip_suffix(';'));
    for child in children {
        let prefix = format!("{child}::");
        let mut words = code.split(|character| !is_path_character(character));
        if words.any(|word| word.starts_with(&prefix)) {
            paths.push(format!("{module}/{child}").trim_start_matches("main/").to_owned());
        }
    }
    paths
}

/// The module that defines an item: `config/keys/Key` is in `config/keys`.
fn defining_module(sources: &Sources, item: &str) -> String {
    let mut path = item;
    while !sources.contains_key(path) {
        (path, _) = path.rsplit_once('/').unwrap_or_else(|| panic!("{item} has no file"));
    }
    path.to_owned()
}

/// The other modules that each module imports.
fn imports() -> BTreeMap<String, BTreeSet<String>> {
    let sources = sources();
    let mut imports = BTreeMap::new();
    for (module, code) in &sources {
        let paths = paths_named_in(module, code);
        let imported = paths.iter().map(|path| defining_module(&sources, path));
        imports.insert(module.clone(), imported.filter(|other| other != module).collect());
    }
    imports
}

#[test]
fn each_folder_imports_only_lower_folders() {
    let depth = |module: &str| {
        let folder = module.split('/').next().unwrap();
        let depth = LAYERS.iter().position(|layer| *layer == folder);
        depth.unwrap_or_else(|| panic!("{folder} is missing from LAYERS"))
    };

    let mut upward = Vec::new();
    for (module, imports) in &imports() {
        let higher = imports.iter().filter(|import| depth(import) < depth(module));
        upward.extend(higher.map(|import| format!("{module} imports {import}")));
    }

    assert_eq!(upward, [""; 0]);
}

/// Removes modules that import none of the remaining ones. Whatever is left in the end is part of
/// a circle, or imports one.
#[test]
fn files_import_each_other_without_a_circle() {
    let mut left = imports();
    let is_leaf = |left: &BTreeMap<String, BTreeSet<String>>, module: &String| {
        left[module].iter().all(|import| !left.contains_key(import))
    };

    while let Some(module) = left.keys().find(|module| is_leaf(&left, module)).cloned() {
        left.remove(&module);
    }

    assert_eq!(left, BTreeMap::new());
}
