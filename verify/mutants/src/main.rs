//! Checks that the simulation, or a test, detects mistakes. It makes one mistake at a time in a copy of the
//! library.
//!
//! ```text
//! cargo run -p leaselock-mutants                        all mutants
//! cargo run -p leaselock-mutants -- NAME…               those whose names contain one of the words
//! cargo run -p leaselock-mutants -- --part 7/3          every third one, starting with the second (7 mod 3 = 1)
//! cargo run -p leaselock-mutants -- --seeds 50000       up to 50,000 seeds for each instead of 20,000
//! ```
//!
//! The copy is in `target/mutant-sources`.

mod catalogue;

use std::error::Error;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode, Output};

use catalogue::{ALL, Edit, How, Mutant};

type Result<T> = std::result::Result<T, Box<dyn Error>>;

/// The files and folders to copy.
const COPIED: &[&str] = &[
    "Cargo.toml",
    "Cargo.lock",
    "clippy.toml",
    "rust-toolchain.toml",
    "src",
    "tests",
    "examples",
    "verify/fuzz/src",
];
/// The members of the workspace to copy. The copied manifest has no others.
const MEMBERS: &[&str] = &[
    "crates/check",
    "crates/directory",
    "crates/proto",
    "tests/support",
    "verify/history",
    "verify/sim",
];
/// The packages that each mutant builds again. They are built with few optimisations, because most
/// mutants are detected soon.
const REBUILT: &[&str] = &["leaselock", "leaselock-proto", "leaselock-sim"];

fn main() -> ExitCode {
    match run() {
        Ok(0) => ExitCode::SUCCESS,
        Ok(missed) => {
            eprintln!("{missed} mutants were not detected");
            ExitCode::FAILURE
        }
        Err(error) => {
            eprintln!("{error}");
            ExitCode::FAILURE
        }
    }
}

fn run() -> Result<usize> {
    let mut seeds = "20000".to_owned();
    let (mut part, mut parts) = (0, 1);
    let mut words = Vec::new();
    let mut arguments = std::env::args().skip(1);
    while let Some(argument) = arguments.next() {
        match argument.as_str() {
            "--seeds" => seeds = arguments.next().ok_or("--seeds needs a number")?,
            "--part" => {
                let value = arguments.next().unwrap_or_default();
                let (number, of) = value.split_once('/').ok_or("--part needs a number/number")?;
                (part, parts) = (number.parse::<usize>()?, of.parse::<usize>()?.max(1));
            }
            _ => words.push(argument),
        }
    }
    let wanted: Vec<_> = ALL
        .iter()
        .enumerate()
        .filter(|(place, _)| place % parts == part % parts)
        .map(|(_, mutant)| mutant)
        .filter(|mutant| {
            words.is_empty() || words.iter().any(|word| mutant.name.contains(word.as_str()))
        })
        .collect();
    if wanted.is_empty() {
        return Err("no mutant has such a name".into());
    }
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..").canonicalize()?;
    let copy = LibraryCopy::new(&root)?;
    let mut missed = 0;
    println!("{:<36} detected by the simulation, or by a test", "mutant");
    for mutant in wanted {
        let verdict = copy.detect(mutant, &seeds)?;
        missed += usize::from(verdict.is_none());
        let verdict = verdict.unwrap_or_else(|| "NOT DETECTED".to_owned());
        println!("{:<36} {verdict}   ({})", mutant.name, mutant.what);
    }
    Ok(missed)
}

/// A copy of the sources, and its target folder.
struct LibraryCopy {
    root: PathBuf,
    sources: PathBuf,
    target: PathBuf,
}

impl LibraryCopy {
    fn new(root: &Path) -> Result<Self> {
        // Cargo identifies a package by its path in the workspace. In a common target folder, it would link
        // the mutated library into the model and the simulation.
        let (sources, target) =
            (root.join("target/mutant-sources"), root.join("target/mutant-build"));
        if sources.exists() {
            fs::remove_dir_all(&sources)?;
        }
        for name in COPIED.iter().chain(MEMBERS) {
            copy_all(&root.join(name), &sources.join(name))?;
        }
        let manifest = sources.join("Cargo.toml");
        let text = fs::read_to_string(&manifest)?;
        fs::write(&manifest, library_only(&text)?)?;
        if !target.exists() {
            for profile in ["verify", "debug"] {
                copy_dependencies(&root.join("target").join(profile), &target.join(profile))?;
            }
        }
        Ok(Self { root: root.to_owned(), sources, target })
    }

    /// Runs the mutated library. Returns `None` if nothing detects the mistake.
    fn detect(&self, mutant: &Mutant, seeds: &str) -> Result<Option<String>> {
        let edits = mutant.how.edits();
        for edit in edits {
            self.apply(edit)?;
        }
        let verdict = match mutant.how {
            How::Library(_) => self.simulate(seeds, &[]),
            How::Store(name) => self.simulate(seeds, &["--mutant", name]),
            How::Tested(_, test) => self.test(test),
        };
        for edit in edits {
            fs::copy(self.root.join(edit.file), self.sources.join(edit.file))?;
        }
        verdict.map_err(|error| format!("{}: {error}", mutant.name).into())
    }

    /// Unlike `cargo sim`, this does not seed tokio, because no run here has to be repeated.
    fn simulate(&self, seeds: &str, options: &[&str]) -> Result<Option<String>> {
        let output = self
            .cargo("run")
            .args(["--quiet", "--profile", "verify", "-p", "leaselock-sim"])
            .args(["--", "--seeds", seeds, "--until-violation"])
            .args(options)
            .output()?;
        let text = String::from_utf8_lossy(&output.stdout);
        let caught = text.lines().find_map(|line| line.trim().strip_prefix("caught at seed "));
        match caught {
            Some(seed) => Ok(Some(format!("at seed {seed}"))),
            None if output.status.success() => Ok(None),
            None => Err(failure("the simulation could not run", &output)),
        }
    }

    fn test(&self, name: &str) -> Result<Option<String>> {
        let output = self
            .cargo("test")
            .args(["-p", "leaselock", "--test", "it", "--", "--include-ignored", name])
            .output()?;
        let text = String::from_utf8_lossy(&output.stdout);
        let ended = |how: &str| text.contains(&format!("{name} ... {how}"));
        match () {
            () if ended("FAILED") => Ok(Some(format!("by {name}"))),
            () if ended("ok") => Ok(None),
            () => Err(failure("the test could not run", &output)),
        }
    }

    fn cargo(&self, command: &str) -> Command {
        let mut cargo = Command::new(std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into()));
        // Each mutant changes only a few functions.
        cargo.current_dir(&self.sources).env("CARGO_INCREMENTAL", "1");
        cargo.args([command, "--target-dir"]).arg(&self.target);
        cargo
    }

    fn apply(&self, edit: &Edit) -> Result<()> {
        let path = self.sources.join(edit.file);
        let text = fs::read_to_string(&path)?;
        if text.matches(edit.from).count() != 1 {
            let fault = "the file does not contain this text exactly once";
            return Err(format!("{}: {fault}:\n{}", edit.file, edit.from).into());
        }
        Ok(fs::write(&path, text.replace(edit.from, edit.to))?)
    }
}

fn failure(what: &str, output: &Output) -> Box<dyn Error> {
    let [text, errors] = [&output.stdout, &output.stderr].map(|text| String::from_utf8_lossy(text));
    format!("{what}\n{text}{errors}").into()
}

/// Copies the built dependencies with their timestamps, so that Cargo does not build them again.
fn copy_dependencies(from: &Path, to: &Path) -> Result<()> {
    for folder in [".fingerprint", "build", "deps"] {
        let (from, to) = (from.join(folder), to.join(folder));
        if !from.is_dir() {
            continue;
        }
        fs::create_dir_all(&to)?;
        for entry in fs::read_dir(from)? {
            let entry = entry?;
            if !entry.file_name().to_string_lossy().contains("leaselock") {
                Command::new("cp").arg("-a").arg(entry.path()).arg(&to).status()?;
            }
        }
    }
    Ok(())
}

/// The manifest without the other members, for quick builds.
fn library_only(manifest: &str) -> Result<String> {
    let mut kept = Vec::new();
    for line in manifest.lines() {
        if line.starts_with("members = ") {
            kept.push(format!("members = {MEMBERS:?}"));
        } else if !line.starts_with("default-members = ") {
            kept.push(line.to_owned());
        }
    }
    if !kept.iter().any(|line| line.starts_with("members = ")) {
        return Err("Cargo.toml has no line with members".into());
    }
    for package in REBUILT {
        kept.push(format!("[profile.verify.package.{package}]\nopt-level = 1\ncodegen-units = 64"));
    }
    Ok(kept.join("\n") + "\n")
}

fn copy_all(from: &Path, to: &Path) -> Result<()> {
    if from.is_dir() {
        fs::create_dir_all(to)?;
        for entry in fs::read_dir(from)? {
            let entry = entry?;
            copy_all(&entry.path(), &to.join(entry.file_name()))?;
        }
    } else {
        fs::create_dir_all(to.parent().ok_or("the file has no folder")?)?;
        fs::copy(from, to)?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_edit_replaces_a_text_that_occurs_once() {
        let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
        let mut lost = Vec::new();
        for mutant in ALL {
            for edit in mutant.how.edits() {
                let text = fs::read_to_string(root.join(edit.file)).unwrap();
                let found = text.matches(edit.from).count();
                if found != 1 {
                    let (name, file, from) = (mutant.name, edit.file, edit.from);
                    lost.push(format!("{name} in {file}, {found} times:\n{from}"));
                }
                assert_ne!(edit.from, edit.to);
            }
        }
        assert!(lost.is_empty(), "{}", lost.join("\n"));
    }
}
