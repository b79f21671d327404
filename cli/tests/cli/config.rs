//! Tests for configuration through options, environment variables, `leaselock.toml` and profiles.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};

use serde_json::Value;
use tempfile::TempDir;

use crate::support::{assert_code, finish, leaselock, report, stderr, stdout};

mod endpoint;
mod errors;
mod files;
mod nested;
mod secrets;
mod stores;

/// A temporary home directory that contains a project directory.
struct Home(TempDir);

impl Home {
    fn new() -> Self {
        let home = Self(TempDir::new().unwrap());
        fs::create_dir_all(home.project()).unwrap();
        for store in ["locks", "locks0", "locks1", "locks2"] {
            fs::create_dir(home.path().join(store)).unwrap();
        }
        home
    }

    fn path(&self) -> PathBuf {
        self.0.path().canonicalize().unwrap()
    }

    fn project(&self) -> PathBuf {
        self.path().join("project")
    }

    /// Writes the user's config file, and returns its path.
    fn write(&self, text: &str) -> PathBuf {
        write(&self.path().join(".config/leaselock/leaselock.toml"), text)
    }

    fn leaselock(&self, arguments: &[&str]) -> Command {
        let mut command = leaselock("", &self.project());
        command.env("HOME", self.path()).env("USER", "tester").env_remove("LEASELOCK_CONFIG");
        for variable in ["XDG_CONFIG_HOME", "XDG_STATE_HOME", "SUDO_UID", "AWS_SESSION_TOKEN"] {
            command.env_remove(variable);
        }
        command.args(arguments);
        command
    }

    fn output(&self, arguments: &[&str]) -> Output {
        finish(&mut self.leaselock(arguments))
    }

    fn has_no_locks(&self) -> bool {
        fs::read_dir(self.path().join("locks")).unwrap().next().is_none()
    }

    /// Returns the URL of a directory store inside this home.
    fn store(&self) -> String {
        format!("file://{}/locks", self.path().display())
    }
}

/// Writes a file that only its owner can read, so that secrets in it don't cause a warning.
fn write(path: &Path, text: &str) -> PathBuf {
    fs::create_dir_all(path.parent().unwrap()).unwrap();
    fs::write(path, text).unwrap();
    fs::set_permissions(path, fs::Permissions::from_mode(0o600)).unwrap();
    path.to_owned()
}

/// Returns the value and source of `key`, as printed by `leaselock config`.
#[track_caller]
fn setting(command: &mut Command, key: &str) -> [String; 2] {
    let output = finish(command.arg("config"));
    assert_code(&output, 0);
    // Rejoin long paths, which wrap onto a new line.
    let text = stdout(&output).replace("\n ", "  ");
    let row = text.lines().find_map(|line| line.strip_prefix(key)?.strip_prefix(' ')).unwrap();
    <[_; 2]>::from(row.rsplit_once("  ").unwrap()).map(|cell| cell.trim().to_owned())
}

/// A config key, with its matching option and environment variable.
struct Sample {
    key: &'static str,
    /// `None` if the `config` subcommand doesn't accept the option.
    option: Option<&'static str>,
    variable: &'static str,
    /// One value per source, from lowest to highest precedence.
    values: [&'static str; 4],
}

const SAMPLES: [Sample; 8] = [
    Sample {
        key: "store",
        option: Some("--store"),
        variable: "LEASELOCK_STORE",
        values: ["file:///3", "file:///4", "file:///5", "file:///6"],
    },
    Sample {
        key: "store-options.aws_region",
        option: Some("--store-option"),
        variable: "LEASELOCK_STORE_OPTIONS",
        values: ["r3", "r4", "r5", "r6"],
    },
    Sample {
        key: "no-check",
        option: Some("--no-check"),
        variable: "LEASELOCK_NO_CHECK",
        values: ["true", "false", "false", "true"],
    },
    Sample {
        key: "ttl",
        option: None,
        variable: "LEASELOCK_TTL",
        values: ["13s", "14s", "15s", "16s"],
    },
    Sample {
        key: "wait",
        option: None,
        variable: "LEASELOCK_WAIT",
        values: ["3m", "4m", "5m", "6m"],
    },
    Sample {
        key: "kill-grace",
        option: None,
        variable: "LEASELOCK_KILL_GRACE",
        values: ["3s", "4s", "5s", "6s"],
    },
    Sample {
        key: "owner",
        option: None,
        variable: "LEASELOCK_OWNER",
        values: ["c", "d", "e", "f"],
    },
    Sample {
        key: "on-lost",
        option: None,
        variable: "LEASELOCK_ON_LOST",
        values: ["warn", "kill", "warn", "kill"],
    },
];

impl Sample {
    fn is_switch(&self) -> bool {
        self.key == "no-check"
    }

    fn line(&self, layer: usize) -> String {
        match self.key {
            _ if self.is_switch() => format!("{} = {}\n", self.key, self.values[layer]),
            _ => format!("{} = {:?}\n", self.key, self.values[layer]),
        }
    }

    fn text(&self, layer: usize) -> String {
        match self.key {
            "store-options.aws_region" => format!("aws_region={}", self.values[layer]),
            _ => self.values[layer].to_owned(),
        }
    }
}

#[test]
fn sources_of_each_key_have_their_precedence() {
    for sample in &SAMPLES {
        let home = Home::new();
        let file = home.write(&format!("{}[profile.ci]\n{}", sample.line(0), sample.line(1)));
        let [top, profile] = [1, 3].map(|line| format!("{}:{line}", file.display()));
        let sources = [&top, &profile, sample.variable].into_iter().chain(sample.option);
        for (layer, source) in sources.enumerate() {
            let mut command = home.leaselock(&[]);
            if layer >= 1 {
                command.args(["--profile", "ci"]);
            }
            if layer >= 2 {
                command.env(sample.variable, sample.text(2));
            }
            if layer >= 3 {
                command.arg(source).args((!sample.is_switch()).then(|| sample.text(3)));
            }
            assert_eq!(setting(&mut command, sample.key), [sample.values[layer], source]);
        }
    }
}

#[test]
fn table_has_key_value_and_source() {
    let home = Home::new();
    let text = "\nstore = ['file:///a', 'file:///b', 'file:///c']\n[profile.ci]\nttl = '5s'";
    write(&home.project().join("shop.toml"), text);
    let mut command = home.leaselock(&["config", "--config", "shop.toml", "--profile", "ci"]);
    let output = finish(command.env("LEASELOCK_OWNER", "me\u{1b}[2J"));
    assert_code(&output, 0);
    let expected = "\
KEY            VALUE                           FROM
store          file:///a                       shop.toml:2
store          file:///b                       shop.toml:2
store          file:///c                       shop.toml:2
store-options  none                            default
no-check       false                           default
ttl            5s                              shop.toml:4
wait           forever                         default
kill-grace     a sixth of the TTL, at most 5s  default
owner          me\u{fffd}[2J                          LEASELOCK_OWNER
on-lost        term                            default
keep-stderr    false                           default
";
    assert_eq!(stdout(&output), expected);
}

#[test]
fn acquire_uses_owner_and_wait_but_needs_its_own_ttl() {
    let home = Home::new();
    home.write(&format!("store = {:?}\nttl = '45s'\nowner = 'crew'\nwait = '50ms'", home.store()));
    assert_code(&home.output(&["acquire", "etl"]), 64);
    assert_code(&home.output(&["acquire", "--ttl", "1h", "etl"]), 0);
    let output = home.output(&["acquire", "--ttl", "1h", "etl"]);
    assert_code(&output, 75);
    assert!(stderr(&output).contains("held by crew"), "{}", stderr(&output));
}

/// A CMD that prints the record while the lock is held.
const SHOW: &str = "\"$LEASELOCK\" show etl --json";

fn holder(home: &Home, arguments: &[&str]) -> Value {
    let mut command = home.leaselock(arguments);
    command.args(["etl", "--", "sh", "-c", SHOW]).env("LEASELOCK", env!("CARGO_BIN_EXE_leaselock"));
    let output = finish(&mut command);
    assert_code(&output, 0);
    let printed: Value = serde_json::from_str(&stdout(&output)).unwrap();
    printed["holders"][0].clone()
}

#[test]
fn run_and_elect_use_the_settings() {
    let home = Home::new();
    home.write(&format!("store = {:?}\nttl = '45s'\nowner = 'crew'", home.store()));
    for command in ["run", "elect"] {
        let found = holder(&home, &[command]);
        assert_eq!(found["ttl_ms"], 45_000, "{command}");
        assert_eq!(found["owner"]["label"], "crew", "{command}");
        let found = holder(&home, &[command, "--ttl", "50s", "--owner", "me"]);
        assert_eq!(found["owner"]["label"], "me", "{command}");
        assert_eq!(found["ttl_ms"], 50_000, "{command}");
    }
    assert!(home.path().join("locks/etl.lock#").exists());
    home.write(&format!("store = {:?}\nkill-grace = '11s'", home.store()));
    for command in ["run", "elect"] {
        let output = home.output(&[command, "etl", "--", "true"]);
        assert_code(&output, 64);
        assert!(stderr(&output).contains("leaselock config"), "{}", stderr(&output));
        assert_code(&home.output(&[command, "--kill-grace", "1s", "etl", "--", "true"]), 0);
    }
}

#[test]
fn conflicting_option_wins_over_a_configured_wait() {
    let home = Home::new();
    home.write(&format!("store = {:?}\nwait = '50ms'", home.store()));
    let again = |options: &str| {
        let script = format!("\"$LEASELOCK\" run {options} --json etl -- true");
        let mut command = home.leaselock(&["run", "etl", "--", "sh", "-c", &script]);
        finish(command.env("LEASELOCK", env!("CARGO_BIN_EXE_leaselock")))
    };
    for (options, code, outcome) in
        [("", 75, "timed_out"), ("-n", 75, "busy"), ("--skip-if-busy", 0, "skipped")]
    {
        let output = again(options);
        assert_code(&output, code);
        let text = stderr(&output);
        assert!(text.contains(&format!("\"outcome\":\"{outcome}\"")), "{options}: {text}");
    }
    // An option also overrides an environment variable.
    let mut command = home.leaselock(&["run", "-n", "--json", "etl", "--", "true"]);
    let output = finish(command.env("LEASELOCK_WAIT", "5m"));
    assert_eq!(report(&output)["outcome"], "completed");
}

#[test]
fn on_lost_can_be_configured() {
    let home = Home::new();
    let script =
        "trap ': >termed; exit' TERM; rm -r ../locks/etl.lock#; while :; do sleep 0.1; done";
    for (on_lost, is_asked) in [("kill", false), ("term", true)] {
        // The grace period must be long enough for a busy host to run the trap.
        let times = "ttl = '9s'\nkill-grace = '3s'";
        home.write(&format!("store = {:?}\n{times}\non-lost = {on_lost:?}", home.store()));
        assert_code(&home.output(&["run", "etl", "--", "sh", "-c", script]), 120);
        assert_eq!(home.project().join("termed").exists(), is_asked, "{on_lost}");
    }
}

#[test]
fn list_of_stores_works_only_for_run() {
    let home = Home::new();
    let stores: Vec<_> = (0..3).map(|number| format!("{}{number}", home.store())).collect();
    home.write(&format!("store = {stores:?}"));
    let output = home.output(&["run", "etl", "--", "sh", "-c", "echo \"$LEASELOCK_STORE\""]);
    assert_code(&output, 0);
    assert_eq!(stdout(&output), stores.join("\n") + "\n");
    assert!(home.path().join("locks2/etl.lock#").exists());
    let output = home.output(&["ls"]);
    assert_code(&output, 64);
    assert!(stderr(&output).contains("--store"), "{}", stderr(&output));
    assert_code(&home.output(&["ls", "--store", &stores[0]]), 0);
}

#[test]
fn options_of_another_provider_are_ignored_unless_given_as_an_option() {
    let home = Home::new();
    home.write("[store-options]\naws_region = 'r'\nazure_storage_account_name = 'a'");
    let store = home.store();
    assert_code(&home.output(&["ls", "--store", &store]), 0);
    let output = home.output(&["ls", "--store", &store, "--store-option", "aws_region=r"]);
    assert_code(&output, 64);
    // An option without a provider prefix isn't ignored.
    home.write("[store-options]\nregion = 'r'");
    assert_code(&home.output(&["ls", "--store", &store]), 64);
}

#[test]
fn store_option_is_not_trimmed() {
    let home = Home::new();
    // Whitespace matters in `--store-option google_service_account_key="$(cat key.json)"`.
    let text = stdout(&home.output(&["config", "--store-option", "aws_region= r"]));
    assert!(text.contains("aws_region   r "), "{text}");
    let text = stdout(&home.output(&["config", "--store-option", "aws_region=r\nx=s"]));
    assert!(text.contains("aws_region  (hidden)") && !text.contains("options.x"), "{text}");
    let twice = ["--store-option", "aws_region=r", "--store-option", "AWS_REGION=s"];
    let [region, _] = setting(&mut home.leaselock(&twice), "store-options.aws_region");
    assert_eq!(region, "s", "the last one wins");
}

#[test]
fn empty_variables_and_an_empty_store_count_as_unset() {
    let home = Home::new();
    home.write(&format!("store = {:?}\nttl = '45s'", home.store()));
    for (key, value) in [("store", home.store().as_str()), ("ttl", "45s")] {
        let mut command = home.leaselock(&["--store", ""]);
        command.envs(SAMPLES.map(|sample| (sample.variable, ""))).env("LEASELOCK_PROFILE", "");
        assert_eq!(setting(&mut command, key)[0], value);
    }
}

#[test]
fn help_has_the_variables() {
    let home = Home::new();
    for (command, keys) in [("run", &SAMPLES[..]), ("ls", &SAMPLES[..3]), ("ls", &SAMPLES[8..])] {
        let text = stdout(&home.output(&["--help"])) + &stdout(&home.output(&[command, "--help"]));
        let text = text.split_whitespace().collect::<Vec<_>>().join(" ");
        for sample in keys {
            assert!(text.contains(&format!("[env: {}]", sample.variable)), "{text}");
        }
        assert!(text.contains("[env: LEASELOCK_PROFILE]"), "{text}");
    }
}
