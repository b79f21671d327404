//! Options, variables, `leaselock.toml` and profiles.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};

use serde_json::{Value, json};
use tempfile::TempDir;

use crate::support::{assert_code, finish, leaselock, report, stderr, stdout};

mod errors;
mod no_store;
mod project;
mod search;
mod secrets;

/// A home directory with a project.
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

    /// Writes the project's file.
    fn write(&self, text: &str) -> PathBuf {
        write(&self.project().join("leaselock.toml"), text)
    }

    fn write_for_user(&self, text: &str) -> PathBuf {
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

    /// The URL of a directory for locks.
    fn store(&self) -> String {
        format!("file://{}/locks", self.path().display())
    }
}

/// Only the owner can read the file. Otherwise secrets in it would cause a warning.
fn write(path: &Path, text: &str) -> PathBuf {
    fs::create_dir_all(path.parent().unwrap()).unwrap();
    fs::write(path, text).unwrap();
    fs::set_permissions(path, fs::Permissions::from_mode(0o600)).unwrap();
    path.to_owned()
}

#[track_caller]
fn settings(command: &mut Command) -> Value {
    let output = finish(command.args(["config", "--json"]));
    assert_code(&output, 0);
    serde_json::from_str(&stdout(&output)).unwrap()
}

/// A key in each of its forms.
struct Sample {
    key: &'static str,
    option: &'static str,
    variable: &'static str,
    /// From the lowest source to the highest.
    values: [&'static str; 6],
}

const SAMPLES: [Sample; 9] = [
    Sample {
        key: "store",
        option: "--store",
        variable: "LEASELOCK_STORE",
        values: ["file:///1", "file:///2", "file:///3", "file:///4", "file:///5", "file:///6"],
    },
    Sample {
        key: "store-options.aws_region",
        option: "--store-option",
        variable: "LEASELOCK_STORE_OPTIONS",
        values: ["r1", "r2", "r3", "r4", "r5", "r6"],
    },
    Sample {
        key: "no-check",
        option: "--no-check",
        variable: "LEASELOCK_NO_CHECK",
        values: ["true", "false", "true", "false", "false", "true"],
    },
    Sample {
        key: "ttl",
        option: "--ttl",
        variable: "LEASELOCK_TTL",
        values: ["11s", "12s", "13s", "14s", "15s", "16s"],
    },
    Sample {
        key: "wait",
        option: "--wait",
        variable: "LEASELOCK_WAIT",
        values: ["1m", "2m", "3m", "4m", "5m", "6m"],
    },
    Sample {
        key: "kill-grace",
        option: "--kill-grace",
        variable: "LEASELOCK_KILL_GRACE",
        values: ["1s", "2s", "3s", "4s", "5s", "6s"],
    },
    Sample {
        key: "owner",
        option: "--owner",
        variable: "LEASELOCK_OWNER",
        values: ["a", "b", "c", "d", "e", "f"],
    },
    Sample {
        key: "on-lost",
        option: "--on-lost",
        variable: "LEASELOCK_ON_LOST",
        values: ["term", "kill", "warn", "kill", "warn", "kill"],
    },
    Sample {
        key: "require-store",
        option: "--require-store",
        variable: "LEASELOCK_REQUIRE_STORE",
        values: ["false", "true", "false", "true", "false", "true"],
    },
];

impl Sample {
    fn is_switch(&self) -> bool {
        ["no-check", "require-store"].contains(&self.key)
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

    fn json(&self, layer: usize) -> Value {
        match self.key {
            "store" => json!([self.values[layer]]),
            _ if self.is_switch() => json!(self.values[layer] == "true"),
            _ => json!(self.values[layer]),
        }
    }
}

#[test]
fn sources_of_each_key_have_their_precedence() {
    for sample in &SAMPLES {
        let home = Home::new();
        let (user, project) =
            (home.path().join(".config/leaselock/leaselock.toml"), home.project());
        let project = project.join("leaselock.toml");
        for layers in 1..=6 {
            // Sources: the user's file, the project's, the user's profile, the project's, variable, option.
            let file = |top: usize, profile: usize| {
                let mut text = String::new();
                if layers > top {
                    text += &sample.line(top);
                }
                if layers > profile {
                    text += &format!("[profile.ci]\n{}", sample.line(profile));
                }
                text
            };
            home.write_for_user(&file(0, 2));
            home.write(&file(1, 3));
            let mut command = home.leaselock(&[]);
            if layers > 2 {
                command.args(["--profile", "ci"]);
            }
            if layers > 4 {
                command.env(sample.variable, sample.text(4));
            }
            command.args(["config", "--json"]);
            if layers > 5 {
                command.arg(sample.option);
                if !sample.is_switch() {
                    command.arg(sample.text(5));
                }
            }
            let output = finish(&mut command);
            assert_code(&output, 0);
            let printed: Value = serde_json::from_str(&stdout(&output)).unwrap();
            let expected = match layers {
                1 => json!({ "from": "file", "path": user, "line": 1, "profile": null }),
                2 => json!({ "from": "file", "path": project, "line": 1, "profile": null }),
                3 => json!({ "from": "file", "path": user, "line": 3, "profile": "ci" }),
                4 => json!({ "from": "file", "path": project, "line": 3, "profile": "ci" }),
                5 => json!({ "from": "variable", "name": sample.variable }),
                _ => json!({ "from": "option", "name": sample.option }),
            };
            let setting = &printed["settings"][sample.key];
            assert_eq!(setting["value"], sample.json(layers - 1), "{} {layers}", sample.key);
            assert_eq!(setting["origin"], expected, "{} {layers}", sample.key);
        }
    }
}

#[test]
fn json_has_each_key_with_its_default() {
    let home = Home::new();
    let printed = settings(&mut home.leaselock(&[]));
    // HOME is another directory here, and does not count.
    let user = nix::unistd::User::from_uid(nix::unistd::geteuid()).unwrap().unwrap();
    let store = url::Url::from_file_path(user.dir.join(".local/state/leaselock/locks"))
        .unwrap()
        .to_string();
    let default =
        |value: Value| json!({ "value": value, "hidden": false, "origin": { "from": "default" } });
    let expected = json!({
        "settings": {
            "store": default(json!([store])),
            "store-options": default(Value::Null),
            "no-check": default(json!(false)),
            "ttl": default(json!("30s")),
            "wait": default(Value::Null),
            "kill-grace": default(Value::Null),
            "owner": default(json!("tester")),
            "on-lost": default(json!("term")),
            "require-store": default(json!(false)),
        },
        "profile": null,
        "files": [],
        "refused": [],
    });
    assert_eq!(printed, expected);
    // The list above is complete.
    let keys = printed["settings"].as_object().unwrap().keys();
    assert!(keys.eq(keys_of_samples().iter()), "{printed}");
    let text = "[profile.ci]\nttl = '5s'\nstore-options = { aws_secret_access_key = 's' }";
    let user = home.write_for_user(text);
    let printed = settings(home.leaselock(&[]).env("LEASELOCK_PROFILE", "ci"));
    let origin = json!({ "from": "variable", "name": "LEASELOCK_PROFILE" });
    assert_eq!(printed["profile"], json!({ "name": "ci", "origin": origin }));
    assert_eq!(printed["files"], json!([{ "path": user, "place": "user" }]));
    let secret = &printed["settings"]["store-options.aws_secret_access_key"];
    assert_eq!((&secret["value"], &secret["hidden"]), (&Value::Null, &json!(true)));
    assert!(!home.path().join(".local").exists(), "no store was opened");
}

fn keys_of_samples() -> Vec<String> {
    let whole = |key: &str| key.split('.').next().unwrap().to_owned();
    let mut keys: Vec<_> = SAMPLES.iter().map(|sample| whole(sample.key)).collect();
    keys.sort();
    keys
}

#[test]
fn table_has_key_value_and_source() {
    let home = Home::new();
    home.write("\nstore = ['file:///a', 'file:///b', 'file:///c']\n[profile.ci]\nttl = '5s'");
    let mut command = home.leaselock(&["config", "--profile", "ci", "--wait", "1m"]);
    let output = finish(command.env("LEASELOCK_OWNER", "me\u{1b}[2J"));
    assert_code(&output, 0);
    let text = stdout(&output);
    let expected = "\
KEY            VALUE                           FROM
store          file:///a
               file:///b
               file:///c                       leaselock.toml:2
store-options  none                            default
no-check       false                           default
ttl            5s                              leaselock.toml:4 (profile ci)
wait           1m                              --wait
kill-grace     a sixth of the TTL, at most 5s  default
owner          me\u{fffd}[2J                          LEASELOCK_OWNER
on-lost        term                            default
require-store  false                           default

profile: ci (--profile)
files read: leaselock.toml
";
    assert_eq!(text, expected);
}

/// Prints the record while CMD runs.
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
        let found = holder(&home, &[command, "--ttl", "50s"]);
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
    // An option also wins over a variable.
    let mut command = home.leaselock(&["run", "-n", "--json", "etl", "--", "true"]);
    let output = finish(command.env("LEASELOCK_WAIT", "5m"));
    assert_eq!(report(&output)["outcome"], "completed");
}

#[test]
fn on_lost_can_be_configured() {
    let home = Home::new();
    let script =
        "trap 'touch termed; exit' TERM; rm -r ../locks/etl.lock#; while :; do sleep 0.02; done";
    for (on_lost, is_asked) in [("kill", false), ("term", true)] {
        home.write(&format!("store = {:?}\nttl = '1s'\non-lost = {on_lost:?}", home.store()));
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
    // An option without a provider's prefix is not ignored.
    home.write("[store-options]\nregion = 'r'");
    assert_code(&home.output(&["ls", "--store", &store]), 64);
}

#[test]
fn store_option_is_not_trimmed() {
    let home = Home::new();
    // As in --store-option google_service_account_key="$(cat key.json)".
    let printed = settings(&mut home.leaselock(&["--store-option", "aws_region= r\n= s ="]));
    assert_eq!(printed["settings"]["store-options.aws_region"]["value"], " r\n= s =");
    let twice = ["--store-option", "aws_region=r", "--store-option", "AWS_REGION=s"];
    let printed = settings(&mut home.leaselock(&twice));
    assert_eq!(printed["settings"]["store-options.aws_region"]["value"], "s", "the last one wins");
}

#[test]
fn empty_variables_and_an_empty_store_count_as_unset() {
    let home = Home::new();
    home.write(&format!("store = {:?}\nttl = '45s'", home.store()));
    let mut command = home.leaselock(&["--store", ""]);
    for sample in &SAMPLES {
        command.env(sample.variable, "");
    }
    let printed = settings(command.env("LEASELOCK_PROFILE", ""));
    assert_eq!(printed["settings"]["store"]["value"], json!([home.store()]));
    assert_eq!(printed["settings"]["ttl"]["value"], "45s");
    assert_eq!(printed["profile"], Value::Null);
}

#[test]
fn help_has_the_variables() {
    let home = Home::new();
    for (command, keys) in [("run", &SAMPLES[..]), ("ls", &SAMPLES[..3]), ("ls", &SAMPLES[8..])] {
        let text = stdout(&home.output(&[command, "--help"]));
        let text = text.split_whitespace().collect::<Vec<_>>().join(" ");
        for sample in keys {
            assert!(text.contains(&format!("[env: {}]", sample.variable)), "{text}");
        }
        assert!(text.contains("[env: LEASELOCK_PROFILE]"), "{text}");
    }
}
