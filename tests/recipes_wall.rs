//! Enforces the wall between the recipes and the core: a recipe may use only what the CLI and the
//! language packages can use.
//!
//! This test binary compiles the recipes a second time, outside the library, so the compiler
//! rejects any use of a private item. The compiler would still accept the `proto` crate, its
//! `#[doc(hidden)]` items and the `internals` module, so a test searches the source text for those.

use std::fs;
use std::path::{Path, PathBuf};

#[allow(dead_code, unreachable_pub, unused_imports, reason = "only the library exports them")]
#[path = "../src/recipes/mod.rs"]
mod recipes;

/// Allowed calls to public methods that share a name with a hidden method. A text search can't see
/// the receiver's type, so check the type yourself before adding a call here.
const NAMESAKES: [&str; 8] = [
    "guard.check()",      // `LockGuard::check`
    "batch.next()",       // `Batch::next`
    "following().next()", // `Iterator::next`
    "into_iter().next()", // `Iterator::next`
    "pieces.next()",      // `Iterator::next`
    "rest.next()",        // `Iterator::next`
    "now.plus(",          // `BootTime::plus`
    "now().plus(",        // `BootTime::plus`
];

/// Items that `proto` hides from users, but provides for the CLI, the packages and the recipes.
const SHARED: [&str; 7] = [
    "bounds",
    "counts_for",
    "history_since",
    "is_success_of",
    "problem_hint",
    "require_result",
    "without_hint",
];

/// Ways to bypass the wall. For example, `cfg(test)` differs between the library and this binary.
const DETOURS: [&str; 5] = ["internals", "proto::", "proto as ", "not(test)", "cfg!(test)"];

/// Returns the path and code of each Rust file under `folder`, with comment lines removed.
fn sources(folder: &str) -> Vec<(PathBuf, String)> {
    let mut found = Vec::new();
    let mut folders = vec![Path::new(env!("CARGO_MANIFEST_DIR")).join(folder)];
    while let Some(folder) = folders.pop() {
        for entry in fs::read_dir(folder).expect("is a folder") {
            let path = entry.expect("is readable").path();
            if path.is_dir() {
                folders.push(path);
            } else if path.extension().is_some_and(|extension| extension == "rs") {
                let text = fs::read_to_string(&path).expect("is text");
                let code: Vec<_> = text.lines().filter(|it| !it.trim().starts_with("//")).collect();
                found.push((path, code.join("\n")));
            }
        }
    }
    assert!(!found.is_empty(), "{folder} has files");
    found
}

fn is_in_word(letter: char) -> bool {
    letter.is_alphanumeric() || letter == '_'
}

fn words(text: &str) -> impl Iterator<Item = &str> {
    text.split(|letter| !is_in_word(letter)).filter(|word| !word.is_empty())
}

/// Returns the ways that other code would refer to each `#[doc(hidden)]` item in `code`. A member
/// of a type gives `Type::name`, plus `.name` if it's a method or field. Any other item gives just
/// its name.
fn hidden_spellings(code: &str) -> Vec<String> {
    let keywords = ["pub", "const", "async", "fn", "mod", "struct", "enum", "trait", "type"];
    let mut spellings = Vec::new();
    let mut owner = "";
    let mut is_hidden = false;

    for line in code.lines() {
        let item = line.trim_start();
        if item.starts_with("#[") {
            is_hidden |= item == "#[doc(hidden)]";
            continue;
        }
        let name = words(item).find(|word| !keywords.contains(word)).unwrap_or_default();
        let is_member = item.len() < line.len();
        if !is_member && line.ends_with('{') {
            owner = words(line).last().unwrap_or_default();
        }

        if is_hidden && is_member {
            spellings.push(format!("{owner}::{name}"));
            if !item.contains("fn ")
                || words(item).any(|word| word == "self")
                || item.ends_with('(')
            {
                spellings.push(format!(".{name}"));
            }
        } else if is_hidden {
            spellings.push(name.to_owned());
        }
        is_hidden = false;
    }
    spellings
}

/// Whether `code` contains `spelling`, other than as the start of a longer word.
fn mentions(code: &str, spelling: &str) -> bool {
    code.split(spelling).skip(1).any(|rest| !rest.starts_with(is_in_word))
}

#[test]
fn recipes_use_nothing_that_is_internal() {
    let proto = sources("crates/proto/src");
    let mut hidden: Vec<_> = proto.iter().flat_map(|(_, code)| hidden_spellings(code)).collect();
    hidden.retain(|spelling| !words(spelling).any(|word| SHARED.contains(&word)));
    for known in ["FencingToken::ZERO", "LockInfo::absent", ".read_at", ".with_detail"] {
        assert!(hidden.iter().any(|it| it == known), "{known} is not among {hidden:?}");
    }

    let mut offences = Vec::new();
    for (path, mut code) in sources("src/recipes") {
        for namesake in NAMESAKES {
            code = code.replace(namesake, " ");
        }
        for spelling in hidden.iter().filter(|spelling| mentions(&code, spelling)) {
            offences.push(format!("{} uses the hidden {spelling}", path.display()));
        }
        for detour in DETOURS.iter().filter(|detour| code.contains(*detour)) {
            offences.push(format!("{} has {detour}", path.display()));
        }
    }
    assert_eq!(offences, [""; 0]);
}
