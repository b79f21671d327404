//! Builds the mutated copy of the repository: once for the simulation, and once for all tests.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use crate::Result;

/// A copy of the repository, and the programs built in it.
///
/// The copy has its own target directory. Cargo identifies a package by its path within the
/// workspace, so in a shared directory it would mistake the mutated library for the real one.
pub(crate) struct Build {
    repository: PathBuf,
    copy: PathBuf,
    test_programs: BTreeMap<String, TestProgram>,
}

pub(crate) struct TestProgram {
    pub(crate) executable: PathBuf,
    /// The working directory in which Cargo would run the program.
    pub(crate) package: PathBuf,
}

impl Build {
    pub(crate) fn new(repository: PathBuf, copy: PathBuf) -> Self {
        Self { repository, copy, test_programs: BTreeMap::new() }
    }

    pub(crate) fn path(&self, relative: &str) -> PathBuf {
        self.copy.join(relative)
    }

    pub(crate) fn test_program(&self, name: &str) -> Result<&TestProgram> {
        self.test_programs.get(name).ok_or_else(|| format!("{name} has not been built").into())
    }

    pub(crate) fn compile_simulation(&self) -> Result<()> {
        self.reuse_dependencies("target/verify")?;
        // Use the `sim` alias, which has the flags that the reused dependencies were built with.
        output_of(self.cargo().args(["sim", "--help"]))?;
        Ok(())
    }

    /// Compiles the given test programs. With `with_bindings`, also compiles the native parts of
    /// the Python and Node.js packages.
    pub(crate) fn compile_tests(
        &mut self,
        programs: &BTreeSet<String>,
        with_bindings: bool,
    ) -> Result<()> {
        self.reuse_dependencies("target/debug")?;

        // The dependencies must get the same features as in `./test`. That only happens if the
        // targets include a test, so we always build a small one.
        let mut cargo = self.cargo();
        cargo.args(["build", "--workspace", "--features=leaselock-cli/test-clock"]);
        cargo.args(["--test=allocation", "--message-format=json-render-diagnostics"]);
        for program in programs {
            cargo.args(["--test", program]);
        }
        if with_bindings {
            cargo.arg("--lib");
        }

        for message in output_of(&mut cargo)?.lines() {
            if let Some(name) = json_string(message, "name")
                && let Some(executable) = json_string(message, "executable")
                && let Some(manifest) = json_string(message, "manifest_path")
                && let Some(package) = Path::new(manifest).parent()
            {
                let program =
                    TestProgram { executable: executable.into(), package: package.into() };
                self.test_programs.insert(name.to_owned(), program);
            }
        }
        Ok(())
    }

    pub(crate) fn assemble_python_package(&self) -> Result<()> {
        let extension = self.path("target/debug/lib_leaselock.so");
        fs::copy(extension, self.path("python/leaselock/_leaselock.abi3.so"))?;
        Ok(())
    }

    pub(crate) fn assemble_node_package(&self) -> Result<()> {
        let addon = self.path("target/debug/libleaselock_node.so");
        fs::copy(addon, self.path("node/leaselock.node"))?;

        let tools = self.repository.join("node/node_modules");
        if !tools.is_dir() {
            return Err("node/node_modules is missing: run node/check.sh --javascript".into());
        }
        output_of(Command::new("ln").arg("-sf").arg(tools).arg(self.path("node")))?;
        output_of(Command::new("node").arg("build.mjs").current_dir(self.path("node")))?;
        Ok(())
    }

    fn cargo(&self) -> Command {
        let mut cargo = Command::new(std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into()));
        cargo.current_dir(&self.copy).env("CARGO_TARGET_DIR", self.path("target"));
        // The mutated code wouldn't pass clippy.
        cargo.env_remove("RUSTC_WORKSPACE_WRAPPER");
        // `cargo run` set these variables for this program. ring's build script watches them, so
        // passing them on would recompile ring and everything that depends on it.
        for (name, _) in std::env::vars() {
            if name.starts_with("CARGO_PKG_") || name.starts_with("CARGO_MANIFEST_") {
                cargo.env_remove(name);
            }
        }
        cargo
    }

    /// Copies the dependencies that are already built in the repository. Timestamps are preserved
    /// so that Cargo doesn't rebuild them.
    fn reuse_dependencies(&self, profile: &str) -> Result<()> {
        let from = self.repository.join(profile).join("build");
        let to = self.copy.join(profile).join("build");
        if !from.is_dir() {
            return Ok(());
        }

        // Cargo keeps each package's builds in a folder with the package's name.
        let mut dependencies = Vec::new();
        for entry in fs::read_dir(&from)? {
            let name = entry?.file_name().to_string_lossy().into_owned();
            if !name.contains("leaselock") {
                dependencies.push(name);
            }
        }
        if !dependencies.is_empty() {
            fs::create_dir_all(&to)?;
            output_of(Command::new("cp").current_dir(from).arg("-au").args(dependencies).arg(to))?;
        }
        Ok(())
    }
}

fn output_of(command: &mut Command) -> Result<String> {
    let output = command.output().map_err(|error| format!("{command:?}: {error}"))?;
    if !output.status.success() {
        let errors = String::from_utf8_lossy(&output.stderr);
        return Err(format!("{errors}\n{command:?} has failed").into());
    }
    Ok(String::from_utf8(output.stdout)?)
}

/// Returns the first string value for `key` in a JSON message from Cargo. The value must not
/// contain escape sequences.
fn json_string<'a>(message: &'a str, key: &str) -> Option<&'a str> {
    let (_, rest) = message.split_once(&format!("\"{key}\":\""))?;
    rest.split('"').next()
}
