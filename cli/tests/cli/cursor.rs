//! Tests `LEASELOCK_CURSOR_FILE`. The library's tests cover which cursor a run receives.

use std::fs;
use std::io::{BufRead, BufReader, Write};
use std::process::{Command, Output, Stdio};

use leaselock_test_support::emulators::Backend;
use leaselock_test_support::proxy::Fault;
use serde_json::{Value, json};

use crate::schema::Schema;
use crate::support::{
    Running, Sandbox, assert_code, finish, leaselock, line_of, report, stderr, stdout, wait_for,
    wait_until,
};

/// So long that no period ends during a test.
const DECADE: &str = "3650d";

/// Returns a call of the job `name`. In `script`, `$C` is the cursor file, and `$0` is leaselock.
fn call(sandbox: &Sandbox, schedule: &str, name: &str, script: &str) -> Command {
    let script = format!("C=$LEASELOCK_CURSOR_FILE; {script}");
    let mut command = sandbox.leaselock(&["run", "--json", "--once-per", schedule]);
    command.args(["--timezone", "UTC", name, "--", "sh", "-c", &script]);
    command.arg(env!("CARGO_BIN_EXE_leaselock"));
    command
}

/// Runs `script` in the next period of the job `a` that has no success.
fn run(sandbox: &Sandbox, script: &str) -> Output {
    wait_for("a period without a success", || {
        let output = finish(&mut call(sandbox, "1s", "a", &format!("touch ran; {script}")));
        fs::remove_file(sandbox.file("ran")).ok().map(|()| output)
    })
}

/// Returns the cursor that the next period receives, without changing it.
fn next_cursor(sandbox: &Sandbox) -> String {
    stdout(&run(sandbox, "cat $C; exit 1"))
}

fn sandbox_at_100() -> Sandbox {
    let sandbox = Sandbox::new();
    assert_code(&run(&sandbox, "echo 100 > $C"), 0);
    sandbox
}

on_every_store!(cursor_reaches_the_next_period_and_forget_undoes_it);

fn cursor_reaches_the_next_period_and_forget_undoes_it(backend: Backend) {
    let url = backend.fresh_url();
    let mut sandbox = Sandbox::new();
    sandbox.url = url.as_str().to_owned();
    assert_code(&run(&sandbox, "test -f $C && test ! -s $C && echo 100 > $C"), 0);
    assert_code(&run(&sandbox, "echo 150 > $C; exit 3"), 3);
    assert_eq!(stdout(&run(&sandbox, "cat $C; echo 200 > $C")), "100\n");

    let info = sandbox.show("a");
    Schema::read().check("lock", &info);
    assert_eq!([&info["cursor"], &info["done"]["cursor"]], ["100\n", "200\n"]);

    assert_code(&sandbox.output(&["forget", "--force", "a"]), 0);
    assert_eq!(stdout(&run(&sandbox, "cat $C; echo 210 > $C")), "100\n");
    assert_eq!(next_cursor(&sandbox), "210\n");
}

mod outage {
    use super::success_that_is_recorded_after_an_outage_stores_its_cursor;

    on_every_emulator!(
        #[ignore = "needs an emulator"]
        success_that_is_recorded_after_an_outage_stores_its_cursor
    );
}

fn success_that_is_recorded_after_an_outage_stores_its_cursor(backend: Backend) {
    let url = backend.fresh_url();
    let (proxy, proxied) = url.proxied();
    let mut sandbox = Sandbox::new();
    sandbox.url = proxied;
    let script = "echo 100 > $C; echo > began; until [ -e go ]; do sleep 0.1; done";
    let log = sandbox.file("log");
    let running = Running::logging_to(&mut call(&sandbox, DECADE, "a", script), &log);
    line_of(&sandbox.file("began"));

    proxy.plan(|_| Fault::Status(503));
    fs::write(sandbox.file("go"), "").unwrap();
    wait_until("a retry", || fs::read_to_string(&log).unwrap().contains("not recorded yet"));
    let mut operator = leaselock(url.as_str(), sandbox.files());
    assert_code(&finish(operator.args(["break", "--force", "--now", "a"])), 0);
    proxy.pass();

    assert_code(&running.output(), 121);
    assert_eq!(next_cursor(&sandbox), "100\n");
}

#[test]
fn missing_value_or_deleted_file_keeps_the_cursor_without_a_warning() {
    let sandbox = sandbox_at_100();
    let words = ["echo null > $C", "echo NaT > $C"];
    for script in [": > $C", r"printf ' \r\n\n' > $C", "rm $C", "true"].iter().chain(&words) {
        let output = run(&sandbox, &format!("test $(cat $C) = 100 && {script}"));
        assert_code(&output, 0);
        assert!(!stderr(&output).contains("missing value"), "{output:?}");
    }
    assert_eq!(next_cursor(&sandbox), "100\n");
}

#[test]
fn word_for_a_missing_value_warns_even_with_quiet_while_the_job_has_no_cursor() {
    for (text, warns) in [("null", true), ("", false)] {
        let sandbox = Sandbox::new();
        let script = format!("echo {text} > $LEASELOCK_CURSOR_FILE");
        let call = ["-q", "run", "--once-per", DECADE, "--timezone", "UTC", "a", "--", "sh", "-c"];

        let output = sandbox.output(&[&call[..], &[&script]].concat());

        assert_code(&output, 0);
        assert_eq!(stderr(&output).contains("missing value"), warns, "{output:?}");
        assert_eq!(sandbox.show("a")["done"]["cursor"], Value::Null);
    }
}

#[test]
fn file_comes_back_as_written_so_a_script_can_append_to_it_and_read_it() {
    let sandbox = sandbox_at_100();

    assert_code(&run(&sandbox, "read last < $C && echo $((last + 100)) >> $C"), 0);

    assert_eq!(next_cursor(&sandbox), "100\n200\n");
}

#[test]
fn file_is_decoded_and_keeps_its_line_endings() {
    for (bytes, expected) in [
        (&b"\xef\xbb\xbf100\r\n"[..], "100\r\n"),
        (b"\xff\xfe1\x00\xe9\x00\r\x00\n\x00", "1é\r\n"),
        (b" a\nb \n\n", " a\nb \n\n"),
        (&[b'x'; 16 * 1024], &"x".repeat(16 * 1024)),
    ] {
        let sandbox = Sandbox::new();
        fs::write(sandbox.file("new"), bytes).unwrap();

        assert_code(&run(&sandbox, "mv new $C"), 0);

        assert_eq!(sandbox.show("a")["done"]["cursor"], expected);
    }
}

#[test]
fn untouched_file_keeps_a_cursor_that_decoding_would_change() {
    let sandbox = sandbox_at_100();
    let record = sandbox.record("a");
    let mut stored: Value = serde_json::from_str(&record.text()).unwrap();
    stored["done"]["cursor"] = json!("\u{feff}1\u{0}\n");
    record.write(stored.to_string());

    assert_code(&run(&sandbox, "true"), 0);

    assert_eq!(next_cursor(&sandbox), "\u{feff}1\u{0}\n");
}

#[test]
fn invalid_cursor_is_a_failure_and_exits_with_122() {
    let sandbox = sandbox_at_100();
    for script in [
        r"printf 'K\366ln' > $C",
        "head -c 16385 /dev/zero | tr '\\0' x > $C",
        "truncate -s 1G $C",
        "rm $C; mkfifo $C",
        "rm $C; mkdir -p $C/inner",
        "ln -sf missing $C",
    ] {
        let output = run(&sandbox, &format!("echo ${{C%/*}}; {script}"));

        assert_code(&output, 122);
        assert!(stderr(&output).contains("LEASELOCK_CURSOR_FILE"), "{}", stderr(&output));
        assert_eq!(report(&output)["outcome"], "unfinished");
        assert_eq!(sandbox.state("a"), "failed");
        assert!(!fs::exists(stdout(&output).trim()).unwrap(), "{script}");
    }
    assert_code(&run(&sandbox, r"printf '\366' > $C; exit 3"), 3);
    assert_eq!(next_cursor(&sandbox), "100\n");
}

#[test]
fn done_file_records_the_success_with_the_new_cursor_only_if_that_is_valid() {
    for (cursor, code, expected) in [("200", 3, "200"), (r"\366", 122, "100\n")] {
        let sandbox = sandbox_at_100();

        let script = format!("printf '{cursor}' > $C; touch $LEASELOCK_DONE_FILE; exit 3");
        assert_code(&run(&sandbox, &script), code);

        assert_eq!(sandbox.state("a"), "done");
        assert_eq!(next_cursor(&sandbox), expected);
    }
}

#[test]
fn nested_lock_keeps_the_file_and_other_nested_work_does_not() {
    let sandbox = Sandbox::new();
    let script = r#"set -e; say='echo ${LEASELOCK_CURSOR_FILE-unset}'
        $0 run --once b -- sh -c "$say"
        echo item | $0 each c -- sh -c "$say"
        $0 run --once-per 3650d --timezone UTC d -- sh -c 'echo inner > $LEASELOCK_CURSOR_FILE'
        test ! -s $C
        $0 run e -- sh -c 'echo outer > $LEASELOCK_CURSOR_FILE'"#;

    let output = finish(&mut call(&sandbox, DECADE, "a", script));

    assert_code(&output, 0);
    assert_eq!(stdout(&output), "unset\nunset\n");
    let cursor_of = |name| sandbox.show(name)["done"]["cursor"].clone();
    assert_eq!([cursor_of("a"), cursor_of("d")], ["outer\n", "inner\n"]);
}

#[test]
fn hold_passes_the_cursor_on() {
    let sandbox = sandbox_at_100();
    assert_eq!(next_cursor(&sandbox), "100\n");
    let mut hold = sandbox.leaselock(&["hold", "--once-per", "1s", "--timezone", "UTC", "a"]);
    let mut hold = hold.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
    let mut events = BufReader::new(hold.stdout.take().unwrap()).lines();
    assert!(events.next().unwrap().unwrap().contains(r#""held""#));

    hold.stdin.as_ref().unwrap().write_all(b"finish null\n").unwrap();

    assert!(events.any(|event| event.unwrap().contains(r#""finished""#)));
    assert!(hold.wait().unwrap().success());
    assert_eq!(next_cursor(&sandbox), "100\n");
}
