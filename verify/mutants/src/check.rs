//! Runs the simulation or a test, and parses the verdict from its output.

use std::fs::{self, File};
use std::ops::Range;
use std::process::{Command, Stdio};

use crate::Result;
use crate::build::Build;
use crate::edit::VARIABLE;

/// A check that runs for this long counts as hung. The simulation gets one extra second per five
/// seeds.
const TIME_LIMIT_SECONDS: u64 = 300;

/// The exit code of the `timeout` command when the time limit is reached.
const TIMED_OUT: i32 = 124;

/// The check that must catch a mutant. No emulators are running, so a test can't rely on one.
#[derive(Clone, Copy)]
pub(crate) enum Check {
    /// The simulation. If it needs more than a few hundred seeds to catch the mutant, prefer a
    /// test.
    Simulation,
    /// The simulation with `--only-each`. Without that option, its first seeds run no batches.
    SimulationOfEach,
    /// The simulation, with this value for its `--mutant` option. Such a mutant has no edits.
    FaultyStore(&'static str),
    /// An integration test program, and the full name of a test in it.
    Rust(&'static str, &'static str),
    /// A crate's root file, and the full name of a unit test in that crate.
    Unit(&'static str, &'static str),
    /// A file in `python/tests`, and the name of a test in it.
    Python(&'static str, &'static str),
    /// A file in `node/test`, and the name of a test in it.
    Node(&'static str, &'static str),
}

#[derive(Debug, PartialEq)]
pub(crate) enum Verdict {
    Passed,
    TestFailed(&'static str),
    SeedFailed(u64),
}

impl Check {
    /// Returns the Rust test program that this check needs, if any.
    pub(crate) fn test_program(self) -> Option<String> {
        match self {
            Self::Rust(program, _) => Some(program.to_owned()),
            Self::Unit(root, _) => Some(unit_test_program(root)),
            _ => None,
        }
    }

    /// Runs the check with `mutant` enabled, or with no mutant if it's `None`. Only the simulation
    /// uses `seeds`.
    ///
    /// # Errors
    /// Fails if the check gives no verdict, for example because it hangs or the test doesn't exist.
    pub(crate) fn run(
        self,
        build: &Build,
        mutant: Option<&str>,
        seeds: Range<u64>,
        log_name: &str,
    ) -> Result<Verdict> {
        let mut command = self.command(build, seeds)?;
        command.env(VARIABLE, mutant.unwrap_or_default());
        if let Self::FaultyStore(fault) = self
            && mutant.is_some()
        {
            command.args(["--mutant", fault]);
        }

        // Log to a file. With a pipe, we'd also wait for any process that a failed test left
        // running.
        let logs = build.path("target/logs");
        fs::create_dir_all(&logs)?;
        let path = logs.join(log_name);
        let log = File::create(&path)?;
        let status = command.stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log).status()?;

        if status.code() == Some(TIMED_OUT) {
            return Err(format!("the check hangs: see {}", path.display()).into());
        }
        self.verdict(&String::from_utf8_lossy(&fs::read(&path)?), status.success())
            .ok_or_else(|| format!("the check could not run: see {}", path.display()).into())
    }

    fn command(self, build: &Build, seeds: Range<u64>) -> Result<Command> {
        let command = match self {
            Self::Simulation | Self::SimulationOfEach | Self::FaultyStore(_) => {
                let count = seeds.end - seeds.start;
                let mut command = timeout(TIME_LIMIT_SECONDS + count / 5);
                command.arg(build.path("target/verify/leaselock-sim")).arg("--until-violation");
                command.args([format!("--from={}", seeds.start), format!("--seeds={count}")]);
                if let Self::SimulationOfEach = self {
                    command.arg("--only-each");
                }
                command
            }
            Self::Rust(program, test) => rust_test(build, program, test)?,
            Self::Unit(root, test) => rust_test(build, &unit_test_program(root), test)?,
            Self::Python(file, test) => {
                let mut command = timeout(TIME_LIMIT_SECONDS);
                command.current_dir(build.path("python")).env("PYTHONPATH", build.path("python"));
                command.args(["python3", "-m", "pytest", "--exitfirst", "--color=no", "-rfp"]);
                command.arg(format!("tests/{file}::{test}"));
                command
            }
            Self::Node(file, test) => {
                // The pattern is a regular expression, so replace punctuation with the `.`
                // wildcard.
                let pattern = test.replace(|sign: char| sign.is_ascii_punctuation(), ".");
                let mut command = timeout(TIME_LIMIT_SECONDS);
                command.current_dir(build.path("node"));
                command.args(["node", "--test", "--test-reporter=tap", "--test-force-exit"]);
                command.args([format!("--test-name-pattern=^{pattern}$"), format!("test/{file}")]);
                command
            }
        };
        Ok(command)
    }

    /// Parses the verdict from the check's output. The exit code isn't enough: a runner may succeed
    /// because it skipped the test or didn't find it, and may fail before it reaches the test.
    fn verdict(self, output: &str, has_succeeded: bool) -> Option<Verdict> {
        let (test, passed, failed) = match self {
            Self::Simulation | Self::SimulationOfEach | Self::FaultyStore(_) if has_succeeded => {
                return Some(Verdict::Passed);
            }
            Self::Simulation | Self::SimulationOfEach | Self::FaultyStore(_) => {
                let seed = output.lines().find_map(|line| line.strip_prefix("caught at seed "))?;
                return seed.parse().ok().map(Verdict::SeedFailed);
            }
            Self::Rust(_, test) | Self::Unit(_, test) => {
                (test, "test result: ok. 1 passed", "test result: FAILED. 0 passed; 1 failed")
            }
            Self::Python(_, test) => (test, "PASSED ", "FAILED "),
            Self::Node(_, test) => (test, "ok ", "not ok "),
        };

        // Node.js also reports the file itself as a test, and reports a skipped test as "ok" with a
        // trailing remark.
        let is_about_test = |line: &str| !matches!(self, Self::Node(..)) || line.ends_with(test);
        let says =
            |start| output.lines().any(|line| line.starts_with(start) && is_about_test(line));
        if has_succeeded {
            says(passed).then_some(Verdict::Passed)
        } else {
            says(failed).then_some(Verdict::TestFailed(test))
        }
    }
}

/// Returns the name that the copy gives to the unit test program of the crate at `root`.
pub(crate) fn unit_test_program(root: &str) -> String {
    root.replace(['/', '.'], "_")
}

fn rust_test(build: &Build, program: &str, test: &str) -> Result<Command> {
    let program = build.test_program(program)?;
    let mut command = timeout(TIME_LIMIT_SECONDS);
    command.current_dir(&program.package).arg(&program.executable);
    command.args(["--include-ignored", "--exact", test]);
    Ok(command)
}

/// Returns a `timeout` command, to which the caller appends a program. After `seconds`, the program
/// and its process group are terminated.
fn timeout(seconds: u64) -> Command {
    let mut command = Command::new("timeout");
    command.arg("--kill-after=10").arg(seconds.to_string());
    command
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn check_that_has_not_run_gives_no_verdict() {
        for (check, output, has_succeeded) in [
            (Check::Simulation, "error: unexpected argument", false),
            (Check::Rust("it", "x"), "test result: ok. 0 passed; 0 failed; 0 ignored", true),
            (Check::Python("a.py", "x"), "ERROR: not found: tests/a.py::x", false),
            (Check::Python("a.py", "x"), "=== 1 skipped in 0.01s ===", true),
            (Check::Node("a.mjs", "x"), "ok 1 - x # SKIP", true),
            (Check::Node("a.mjs", "x"), "ok 1 - test/a.mjs", true),
            (Check::Node("a.mjs", "x"), "not ok 1 - test/a.mjs", false),
        ] {
            assert_eq!(check.verdict(output, has_succeeded), None, "{output}");
        }
    }
}
