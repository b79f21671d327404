//! Builds a crate's import graph from its sources, for the tests that check its layering.
//!
//! This is a purely textual scan. It follows paths that start with `crate::`, `super::`, `self::`
//! or the name of a child module, which covers how all files in this repository import.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::Path;

/// Maps each module of a crate to the other modules that it imports.
///
/// Modules are named by paths such as `config/keys`. The crate root is the empty path.
#[derive(Debug)]
pub struct Imports(BTreeMap<String, BTreeSet<String>>);

impl Imports {
    /// Scans the crate whose sources are in the directory `src`.
    ///
    /// # Panics
    /// Panics if a file can't be read, or if no imports are found at all.
    pub fn read(src: &Path) -> Self {
        let sources = sources(src);
        let mut imports = BTreeMap::new();
        for (module, code) in &sources {
            let paths = paths_named_in(module, code);
            let imported = paths.iter().map(|path| defining_module(&sources, path));
            let others: BTreeSet<_> = imported.filter(|other| other != module).collect();
            imports.insert(module.clone(), others);
        }
        assert!(imports.values().flatten().count() > 10, "no imports were found in {src:?}");
        Self(imports)
    }

    /// Returns the imports that violate the order of `layers`.
    ///
    /// `layers` lists the directories and files in the crate root, top layer first. Each layer may
    /// import only from itself and the layers after it. A path such as `locks/state` makes a nested
    /// directory a layer of its own.
    ///
    /// # Panics
    /// Panics if a directory or file is missing from `layers`.
    pub fn upward(&self, layers: &[&str]) -> Vec<String> {
        let depth = |module: &str| {
            let mut folder = module;
            loop {
                if let Some(depth) = [""].iter().chain(layers).position(|layer| *layer == folder) {
                    return depth;
                }
                let Some((parent, _)) = folder.rsplit_once('/') else {
                    panic!("{folder} is missing from the layers");
                };
                folder = parent;
            }
        };

        let mut upward = Vec::new();
        for (module, imports) in &self.0 {
            let higher = imports.iter().filter(|import| depth(import) < depth(module));
            upward.extend(higher.map(|import| format!("{module} imports {import:?}")));
        }
        upward
    }

    /// Returns the modules that are part of an import cycle.
    pub fn in_circles(&self) -> Vec<&str> {
        let modules = self.0.keys().map(String::as_str);
        modules.filter(|module| self.reachable_from(module).contains(module)).collect()
    }

    fn reachable_from(&self, module: &str) -> BTreeSet<&str> {
        let mut reached = BTreeSet::new();
        let mut unvisited: Vec<_> = self.0[module].iter().collect();
        while let Some(next) = unvisited.pop() {
            if reached.insert(next.as_str()) {
                unvisited.extend(&self.0[next]);
            }
        }
        reached
    }
}

/// Each module's code, with comments and unit tests removed.
type Sources = BTreeMap<String, String>;

fn sources(src: &Path) -> Sources {
    let mut sources = Sources::new();
    let mut folders = vec![src.to_owned()];
    while let Some(folder) = folders.pop() {
        for entry in fs::read_dir(folder).expect("is a folder") {
            let path = entry.expect("is readable").path();
            if path.is_dir() {
                folders.push(path);
                continue;
            }

            let file = path.strip_prefix(src).expect("is below it").to_string_lossy();
            let file = file.replace('\\', "/");
            let module = match file.strip_suffix(".rs") {
                Some("lib" | "main") => "",
                Some(module) if !module.ends_with("tests") => module.trim_end_matches("/mod"),
                _ => continue,
            };
            let text = fs::read_to_string(&path).expect("is text");
            sources.insert(module.to_owned(), code_only(&text));
        }
    }
    sources
}

fn code_only(text: &str) -> String {
    let before_tests = text.split("\n#[cfg(test)]\nmod tests {").next().unwrap_or_default();
    let lines = before_tests.lines().filter(|line| !line.trim_start().starts_with("//"));
    // A visibility such as `pub(in crate::machine)` names a module, but does not import it.
    lines.collect::<Vec<_>>().join("\n").replace("pub(in crate::", "pub(in ")
}

fn is_path_character(character: char) -> bool {
    character.is_alphanumeric() || "_:".contains(character)
}

/// Parses the paths at the start of `text`: `a::b` gives `a/b`, and `a::{b, c}` gives `a/b` and
/// `a/c`.
fn leading_paths(text: &str) -> Vec<String> {
    let end = text.find(|character| !is_path_character(character)).unwrap_or(text.len());
    let (path, rest) = text.split_at(end);
    let path = path.replace("::", "/");
    let Some(group) = rest.strip_prefix('{') else { return vec![path] };

    let members = group.split('}').next().unwrap_or_default().split(',').map(str::trim);
    let members = members.filter(|member| !member.is_empty()).flat_map(leading_paths);
    members.map(|member| format!("{path}{member}")).collect()
}

/// Returns the paths that `module`'s code refers to. Declaring `mod child;` doesn't count, but
/// using `child::Item` does.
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
            paths.push(format!("{module}/{child}"));
        }
    }
    // Children of the crate root have an empty prefix, so strip their leading slash.
    paths.iter().map(|path| path.trim_start_matches('/').to_owned()).collect()
}

/// Returns the module that contains `item`. For example, `config/keys/Key` is in `config/keys`.
fn defining_module(sources: &Sources, item: &str) -> String {
    let mut path = item;
    while !sources.contains_key(path) {
        path = path.rsplit_once('/').map_or("", |(parent, _)| parent);
    }
    path.to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn circle_and_upward_import_are_found() {
        let imports = [("a", "b"), ("b", "c"), ("c", "b")];
        let imports = Imports(imports.map(|(from, to)| (from.into(), [to.into()].into())).into());

        assert_eq!(imports.in_circles(), ["b", "c"]);
        assert_eq!(imports.upward(&["a", "b", "c"]), ["c imports \"b\""]);
    }

    #[test]
    fn folder_inside_a_layer_can_be_a_layer_of_its_own() {
        let imports = [("a", "a/b/c"), ("a/b/c", "a/d")];
        let imports = Imports(imports.map(|(from, to)| (from.into(), [to.into()].into())).into());

        assert_eq!(imports.upward(&["a"]), [""; 0]);
        assert_eq!(imports.upward(&["a", "a/b"]), ["a/b/c imports \"a/d\""]);
    }

    #[test]
    fn declaring_a_child_does_not_import_it() {
        let code = "mod unused;\nmod child;\nuse crate::x::{y, z};\nchild::run();";

        assert_eq!(paths_named_in("top", code), ["x/y", "x/z", "top/child"]);
    }
}
