//! Creates the copy of the repository that contains all mutants.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsString;
use std::fs;
use std::path::{Path, PathBuf};

use crate::check::{Check, unit_test_program};
use crate::{Result, catalogue, edit};

/// Directories that tools leave in the source tree. We neither copy them nor remove them from the
/// copy.
const IGNORED: &[&str] =
    &[".git", ".local", ".venv", "__pycache__", "dist", "node_modules", "target"];

/// The edited contents of each file, keyed by the original's path.
type EditedFiles = BTreeMap<PathBuf, String>;

/// Creates the copy, or brings it up to date.
pub(crate) fn copy_with_mutants(repository: &Path, copy: &Path) -> Result<()> {
    let mut edited = apply_catalogue(repository)?;
    add_unit_test_programs(repository, &mut edited)?;
    mirror(repository, copy, &edited)
}

fn apply_catalogue(repository: &Path) -> Result<EditedFiles> {
    let mut edits_by_file = BTreeMap::<_, Vec<_>>::new();
    for mutant in catalogue::all() {
        for edit in mutant.edits {
            edits_by_file.entry(edit.file).or_default().push((mutant.name, edit));
        }
    }

    let mut edited = EditedFiles::new();
    for (file, edits) in edits_by_file {
        let path = repository.join(file);
        let source = fs::read_to_string(&path).map_err(|error| format!("{file}: {error}"))?;
        edited.insert(path, edit::apply(&source, &edits)?);
    }
    Ok(edited)
}

/// Declares the unit tests that mutants name as `[[test]]` targets, so that `--test` can select
/// them. `--lib` would build the unit tests of all packages, and `--package` would change the
/// dependencies' features.
fn add_unit_test_programs(repository: &Path, edited: &mut EditedFiles) -> Result<()> {
    for mutant in catalogue::all() {
        let Check::Unit(root, _) = mutant.caught_by else { continue };
        let (package, file) = root.split_once("src/").ok_or("a crate's root must be in src/")?;
        let path = repository.join(package).join("Cargo.toml");
        let manifest = fs::read_to_string(&path)?;
        let name = unit_test_program(root);
        let program = format!("\n[[test]]\nname = '{name}'\npath = 'src/{file}'\n");
        edited.insert(path, manifest + &program);
    }
    Ok(())
}

fn mirror(from: &Path, to: &Path, edited: &EditedFiles) -> Result<()> {
    if from.is_file() {
        let content = match edited.get(from) {
            Some(text) => text.clone().into_bytes(),
            None => fs::read(from)?,
        };
        // Don't rewrite an unchanged file. Cargo compares modification times, and would recompile
        // it.
        if !fs::read(to).is_ok_and(|old| old == content) {
            fs::write(to, content)?;
            fs::set_permissions(to, from.metadata()?.permissions())?;
        }
    } else if from.is_dir() {
        fs::create_dir_all(to)?;
        for name in names_in(from)?.union(&names_in(to)?) {
            mirror(&from.join(name), &to.join(name), edited)?;
        }
    } else if to.is_dir() {
        fs::remove_dir_all(to)?;
    } else if to.exists() {
        fs::remove_file(to)?;
    }
    Ok(())
}

fn names_in(folder: &Path) -> Result<BTreeSet<OsString>> {
    let mut names = BTreeSet::new();
    for entry in fs::read_dir(folder)? {
        let name = entry?.file_name();
        if !IGNORED.iter().any(|ignored| name == *ignored) {
            names.insert(name);
        }
    }
    Ok(names)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_quote_occurs_once_and_overlaps_no_other() {
        apply_catalogue(&crate::repository().unwrap()).unwrap();
    }
}
