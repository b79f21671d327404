//! Tests that a command which we print does what it says when it's pasted into a shell.

use std::fs::{self, File, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::process::{Command, Output};

use crate::support::{Running, Sandbox, assert_code, finish, line_of, stderr, stdout};

/// Names that a shell would split, execute, or take for an option.
const NAMES: [&str; 4] = ["gpu 0", "a $(touch ran);x", "it's ##[x]", "-n"];

/// Returns the words that `sh` makes of `command`, without running its program.
fn words_of(sandbox: &Sandbox, command: &str) -> Vec<String> {
    let script = format!(r"printf '%s\0' {command}");
    let output = finish(Command::new("sh").args(["-c", &script]).current_dir(sandbox.files()));
    assert_code(&output, 0);
    assert!(!sandbox.file("ran").exists(), "{command}");
    stdout(&output).split_terminator('\0').map(str::to_owned).collect()
}

/// Runs the command that `output` suggests in backticks.
#[track_caller]
fn paste(sandbox: &Sandbox, output: &Output) -> Output {
    finish(sandbox.leaselock(&[]).args(suggested(sandbox, output)))
}

/// Returns the arguments of the command that `output` suggests in backticks.
#[track_caller]
fn suggested(sandbox: &Sandbox, output: &Output) -> Vec<String> {
    let text = stderr(output);
    let command = text.split('`').find_map(|it| it.strip_prefix("leaselock ")).expect(&text);
    words_of(sandbox, command)
}

fn list(sandbox: &Sandbox, items: &str) -> File {
    fs::write(sandbox.file("list"), items).unwrap();
    File::open(sandbox.file("list")).unwrap()
}

#[test]
fn hint_resizes_the_semaphore() {
    let sandbox = Sandbox::new();
    for name in NAMES.into_iter().filter(|name| !name.starts_with('-')) {
        assert_code(&sandbox.output(&["run", "--limit", "2", name, "--", "true"]), 0);
        let refusal = sandbox.output(&["run", "--limit", "3", name, "--", "true"]);

        assert_code(&paste(&sandbox, &refusal), 0);
        assert_eq!(sandbox.show(name)["limit"], 3);
    }
}

#[test]
fn hint_releases_the_handle() {
    let sandbox = Sandbox::new();
    for name in NAMES {
        let handle = format!("--handle={name}");
        assert_code(&sandbox.output(&["acquire", "--ttl", "1h", &handle, "a"]), 0);
        let refusal = sandbox.output(&["acquire", "--ttl", "1h", &handle, "b"]);

        assert_code(&paste(&sandbox, &refusal), 0);
        assert_eq!(sandbox.state("a"), "free");
    }
}

#[test]
fn hint_shows_the_batch() {
    let sandbox = Sandbox::new();
    let mut each = sandbox.leaselock(&["each", "--trust-key", NAMES[1], "--", "true"]);
    assert_code(&finish(each.stdin(list(&sandbox, "x\n"))), 0);

    let shown = paste(&sandbox, &sandbox.output(&["status", NAMES[1]]));
    assert_code(&shown, 0);
    assert!(stdout(&shown).contains(NAMES[1]), "{shown:?}");
}

#[test]
fn hint_lists_the_failed_items() {
    let sandbox = Sandbox::new();
    let mut each = sandbox.leaselock(&["each", "--trust-key", NAMES[1], "--", "false"]);
    let failed = finish(each.stdin(list(&sandbox, "w\nx\ny\nz\nlast\n")));

    let listed = paste(&sandbox, &failed);
    assert_code(&listed, 0);
    assert!(stdout(&listed).contains("/last"), "{listed:?}");
}

#[test]
fn hints_for_a_repair_name_the_key() {
    let (sandbox, name) = (Sandbox::new(), NAMES[1]);
    let once = |script| {
        let options = ["--once", "--trust-key", "--max-attempts=1", "--kill-grace=10ms"];
        sandbox.leaselock(&[&["run"][..], &options, &[name, "--", "sh", "-c", script]].concat())
    };
    let hint_of = |arguments: &[&str]| suggested(&sandbox, &sandbox.output(arguments));

    let left_work = finish(&mut once("tail -f /dev/null >/dev/null 2>&1 &"));
    assert_eq!(suggested(&sandbox, &left_work), ["forget", name]);
    assert_eq!(suggested(&sandbox, &finish(&mut once("true"))), ["forget", name]);
    assert_eq!(hint_of(&["forget", "--expect-token=7", name]), ["show", name]);
    assert_eq!(hint_of(&["break", "--force", name]), ["show", name]);
    assert_eq!(hint_of(&["forget", "--force", name, "typo"]), ["forget", name]);
    assert_code(&sandbox.output(&["forget", "--force", name]), 0);

    let running = Running::start(&mut once("echo > ready; until [ -e go ]; do sleep 0.1; done"));
    line_of(&sandbox.file("ready"));
    assert_eq!(hint_of(&["forget", "--force", name]), ["break", name]);
    assert_eq!(hint_of(&["forget", "--max-keys=1", name]), ["break", name]);
    fs::write(sandbox.file("go"), "").unwrap();
    assert_code(&running.output(), 0);
    assert_eq!(hint_of(&["break", "--force", name]), ["forget", name]);
}

#[test]
fn hint_protects_the_config_file() {
    let sandbox = Sandbox::new();
    for name in NAMES {
        let file = sandbox.file(name);
        fs::write(&file, "[store-options]\naws_secret_access_key = 'secret'").unwrap();
        fs::set_permissions(&file, Permissions::from_mode(0o644)).unwrap();
        let warning = stderr(&sandbox.output(&[&format!("--config={name}"), "config"]));

        let command = warning.lines().find_map(|it| it.split_once("hint: ")).expect(&warning).1;
        let words = words_of(&sandbox, command);
        let mut chmod = Command::new(&words[0]);
        assert_code(&finish(chmod.args(&words[1..]).current_dir(sandbox.files())), 0);
        assert_eq!(file.metadata().unwrap().permissions().mode() & 0o777, 0o600);
    }
}

#[test]
fn hint_for_missing_dashes_keeps_the_words() {
    let sandbox = Sandbox::new();
    let refusal = stderr(&sandbox.output(&["run", NAMES[0], "echo", NAMES[1]]));
    let command = refusal.lines().next().and_then(|it| it.rsplit_once(": ")).expect(&refusal).1;
    assert_eq!(words_of(&sandbox, command), ["leaselock", "run", NAMES[0], "--", "echo", NAMES[1]]);
}

#[test]
fn dry_run_prints_exact_commands_without_control_characters() {
    let sandbox = Sandbox::new();
    let items = ["a\u{1b}]0;title\u{7}", "b\rc\td", "e\u{202e}f", "g ##[error]h", "::error::i"];
    let mut dry_run = sandbox.leaselock(&["each", "-0", "--dry-run", "job", "--", "echo"]);
    let printed = stdout(&finish(dry_run.stdin(list(&sandbox, &items.join("\0")))));

    assert!(printed.chars().all(|it| it.is_ascii_graphic() || " \n".contains(it)), "{printed:?}");
    assert!(!printed.contains("##[") && !printed.contains("::error"), "{printed}");
    let commands: Vec<_> = printed.lines().map(|line| words_of(&sandbox, line)).collect();
    assert_eq!(commands, items.map(|item| ["echo", item]));
}
