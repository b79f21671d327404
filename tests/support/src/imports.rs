//! Reads from a crate's sources which of its files import which, for the tests of its layers.
//!
//! This only looks at text. It follows paths that begin with `crate::`, `super::`, `self::` or the
//! name of a child module, which is how all files of this repository import.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::Path;

/// For each module of a crate, the other modules that it imports. A module is named by a path such
/// as `config/keys`, and the crate's root by the empty path.
#[derive(Debug)]
pub struct Imports(BTreeMap<String, BTreeSet<String>>);

impl Imports {
    /// Reads the crate whose sources are in the folder `src`.
    ///
    /// # Panics
    /// When a file cannot be read, or no imports are found at all.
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

    /// The imports that go against the order of `layers`, which names the folders and files of the
    /// crate's root from the top. Each may import only itself and those after it. A path such as
    /// `locks/state` makes a layer of a folder further down.
    ///
    /// # Panics
    /// When a folder or file is missing from `layers`.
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

    /// The modules that import themselves, by way of others.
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

/// The code of each module, without comments and unit tests.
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

/// The paths that `text` begins with: `a::b` gives `a/b`, and `a::{b, c}` gives `a/b` and `a/c`.
fn leading_paths(text: &str) -> Vec<String> {
    let end = text.find(|character| !is_path_character(character)).unwrap_or(text.len());
    let (path, rest) = text.split_at(end);
    let path = path.replace("::", "/");
    let Some(group) = rest.strip_prefix('{') else { return vec![path] };

    let members = group.split('}').next().unwrap_or_default().split(',').map(str::trim);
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
            paths.push(format!("{module}/{child}"));
        }
    }
    // The children of the crate's root have no prefix.
    paths.iter().map(|path| path.trim_start_matches('/').to_owned()).collect()
}

/// The module in which an item is found: `config/keys/Key` is in `config/keys`.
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
