//! `each`: workers share a list, and end when every item is done or has failed.

use std::fs::{self, File};
use std::os::unix::process::CommandExt;
use std::process::{Command, Output};

use leaselock_test_support::emulators::Backend;
use leaselock_test_support::timing::{BEYOND_STALL_ARG, SHORT_TTL_ARG};
use nix::sys::signal::{Signal, kill, killpg};
use nix::unistd::Pid;
use serde_json::{Value, json};

use crate::schema::Schema;
use crate::screen::Terminal;
use crate::support::{
    Running, Sandbox, assert_code, children_of, finish, leaselock, line_of, lives, pid_in, report,
    stderr, stdout, wait_until, watchdog_of,
};

/// Notes that the item is done.
const NOTE: &str = r#"echo "$1" >> done"#;
/// Notes its pid, and runs until the file `go` exists.
const WAIT: &str = r#"echo $$ > "pid.$1"; until [ -e go ]; do sleep 0.1; done; echo "$1" >> done"#;

/// Gives `command` these bytes on stdin.
fn feed(sandbox: &Sandbox, mut command: Command, input: impl AsRef<[u8]>) -> Command {
    let file = tempfile::NamedTempFile::new_in(sandbox.files()).unwrap();
    fs::write(&file, input).unwrap();
    command.stdin(File::open(&file).unwrap());
    command
}

/// Runs `script` with each item as `$1`, under the prefix `job`.
fn each(sandbox: &Sandbox, options: &[&str], items: &str, script: &str) -> Command {
    let mut command = sandbox.leaselock(&["each", "--json"]);
    command.args(options).args(["job", "--", "sh", "-c", script, "sh", "{}"]);
    feed(sandbox, command, items)
}

fn run_each(sandbox: &Sandbox, options: &[&str], items: &str, script: &str) -> Output {
    finish(&mut each(sandbox, options, items, script))
}

/// The lines of the file `done`, sorted.
fn done(sandbox: &Sandbox) -> Vec<String> {
    let text = fs::read_to_string(sandbox.file("done")).unwrap_or_default();
    let mut lines: Vec<_> = text.lines().map(str::to_owned).collect();
    lines.sort();
    lines
}

/// The child that runs [`WAIT`] for `item`.
fn child(sandbox: &Sandbox, item: &str) -> Pid {
    pid_in(&sandbox.file(&format!("pid.{item}")))
}

fn go(sandbox: &Sandbox) {
    fs::write(sandbox.file("go"), "").unwrap();
}

fn workers(parent: &Running) -> Vec<Pid> {
    children_of(parent.pid()).into_iter().map(|(pid, _)| pid).collect()
}

/// How each hold of an item's key has ended.
fn endings(sandbox: &Sandbox, item: &str) -> Vec<Value> {
    let shown = sandbox.show(&format!("job/{item}"));
    shown["history"].as_array().unwrap().iter().map(|past| past["ended"].clone()).collect()
}

fn hosts_share_the_items(backend: Backend) {
    let sandbox = Sandbox::new();
    let url = backend.fresh_url();
    let items: Vec<_> = (10..30).map(|number| number.to_string()).collect();

    // No item ends before each host has begun one, so the test fails if one waits for another's.
    let script = r#"touch "began.$HOST"
        until [ -e began.a ] && [ -e began.b ] && [ -e began.c ]; do sleep 0.1; done
        echo "$1" >> done"#;
    let start = |host| {
        let mut command = leaselock(url.as_str(), sandbox.files());
        command.args(["each", "--json", "job", "--", "sh", "-c", script, "sh"]).env("HOST", host);
        Running::start(&mut feed(&sandbox, command, items.join("\n")))
    };

    let mut runs = 0;
    for host in ["a", "b", "c"].map(start) {
        let output = host.output();
        assert_code(&output, 0);
        let report = report(&output);
        assert_eq!((&report["total"], &report["done"]), (&json!(20), &json!(20)));
        runs += report["ran_here"].as_u64().unwrap();
    }
    assert_eq!(runs, 20);
    assert_eq!(done(&sandbox), items);

    let late = start("late").output();
    assert_code(&late, 0);
    assert!(stderr(&late).contains("job: 20 of 20 items done, 0 of them here"), "{late:?}");
    assert_eq!(done(&sandbox), items);
}

on_every_store!(hosts_share_the_items);

#[test]
fn jobs_sets_how_many_items_run_at_a_time() {
    let sandbox = Sandbox::new();
    let parent = Running::start(&mut each(&sandbox, &["-j3"], "a\nb\nc\nd\ne\n", WAIT));
    let started = || {
        let has_started = |item: &&str| sandbox.file(&format!("pid.{item}")).exists();
        ["a", "b", "c", "d", "e"].into_iter().filter(has_started).count()
    };
    wait_until("three children", || started() >= 3);
    assert_eq!((workers(&parent).len(), started()), (3, 3));

    go(&sandbox);
    let output = parent.output();
    assert_code(&output, 0);
    assert_eq!(report(&output)["ran_here"], 5);
    assert_eq!(done(&sandbox), ["a", "b", "c", "d", "e"]);
}

#[test]
fn failures_are_named_and_the_next_call_tries_only_them() {
    let sandbox = Sandbox::new();
    let script = r#"echo "$1" >> done; [ "$1" = good ] || [ -e go ] || exit 7"#;
    let items = "bad one\ngood\n";

    let output = run_each(&sandbox, &["-q"], items, script);
    assert_code(&output, 123);
    let printed = stderr(&output);
    assert!(printed.contains(r#"job: gave up "bad one" after 1 attempt: exit 7"#), "{printed}");
    assert!(printed.contains("1 of 2 items done, 1 of them here, 1 failed"), "{printed}");
    let report = report(&output);
    Schema::read().check("batch", &report);
    assert_eq!((&report["done"], &report["exit_code"]), (&json!(1), &json!(123)));
    assert_eq!(report["failures"][0]["item"], "bad one");
    assert_eq!(report["failures"][0]["reason"], "exit 7");

    go(&sandbox);
    assert_code(&run_each(&sandbox, &[], items, script), 0);
    assert_eq!(done(&sandbox), ["bad one", "bad one", "good"]);
}

#[test]
fn max_attempts_holds_over_workers_and_calls() {
    let sandbox = Sandbox::new();
    let script = r#"echo "$1 $LEASELOCK_ATTEMPT $LEASELOCK_PREVIOUS" >> done
        [ "$1$LEASELOCK_ATTEMPT" = flaky2 ] || kill -9 $$"#;
    let call = |limit| run_each(&sandbox, &["-j2", "--max-attempts", limit], "bad\nflaky", script);

    for _ in 0..2 {
        let output = call("2");
        assert_code(&output, 123);
        let failures = &report(&output)["failures"];
        assert_eq!(failures.as_array().unwrap().len(), 1, "{failures}");
        assert_eq!((&failures[0]["item"], &failures[0]["attempts"]), (&json!("bad"), &json!(2)));
        assert_eq!(
            done(&sandbox),
            ["bad 1 none", "bad 2 failed", "flaky 1 none", "flaky 2 failed"]
        );
    }

    assert_code(&call("3"), 123);
    assert!(done(&sandbox).contains(&"bad 3 failed".to_owned()));
}

#[test]
fn item_of_a_dead_host_is_taken_over() {
    let sandbox = Sandbox::new();
    let crashing =
        ["run", "--once", "--ttl", SHORT_TTL_ARG, "job/a", "--", "sh", "-c", WAIT, "sh", "a"];
    let dead = Running::start(&mut sandbox.leaselock(&crashing));
    child(&sandbox, "a");
    dead.kill_with_watchdog();

    let script = r#"echo "$1 $LEASELOCK_PREVIOUS" >> done"#;
    assert_code(&run_each(&sandbox, &["--max-attempts", "9"], "a\nb\n", script), 0);
    assert_eq!(done(&sandbox), ["a expired", "b none"]);
}

#[test]
fn other_worker_finishes_what_a_killed_one_has_begun() {
    for kills_watchdog in [false, true] {
        let sandbox = Sandbox::new();
        // A lease of an hour shows that the item is freed, and does not have to expire.
        let options = ["-j2", "--ttl", "1h", "--max-attempts", "2"];
        let parent = Running::start(&mut each(&sandbox, &options, "a\nb\n", WAIT));
        let children = [child(&sandbox, "a"), child(&sandbox, "b")];

        let worker = workers(&parent)[0];
        kill(if kills_watchdog { watchdog_of(worker) } else { worker }, Signal::SIGKILL).unwrap();
        wait_until("the end of its child", || !children.into_iter().all(lives));

        go(&sandbox);
        assert_code(&parent.output(), 0);
        assert_eq!(done(&sandbox), ["a", "b"]);
        assert_eq!(endings(&sandbox, "a").len() + endings(&sandbox, "b").len(), 3);
    }
}

#[test]
fn death_of_the_only_worker_is_no_success_in_spite_of_its_done_file() {
    let sandbox = Sandbox::new();
    let script = format!(r#"touch "$LEASELOCK_DONE_FILE"; {WAIT}"#);
    let parent = Running::start(&mut each(&sandbox, &[], "a\n", &script));
    child(&sandbox, "a");
    kill(workers(&parent)[0], Signal::SIGKILL).unwrap();

    let output = parent.output();
    assert_code(&output, 120);
    assert!(stderr(&output).contains("every worker was killed"), "{output:?}");
    assert_code(&run_each(&sandbox, &[], "a\n", NOTE), 0);
    assert_eq!(done(&sandbox), ["a"]);
}

#[test]
fn killed_parent_leaves_no_process_and_no_lease() {
    let sandbox = Sandbox::new();
    let parent = Running::start(&mut each(&sandbox, &["-j2", "--ttl", "1h"], "a\nb\n", WAIT));
    let mut processes = vec![child(&sandbox, "a"), child(&sandbox, "b")];
    for worker in workers(&parent) {
        processes.extend([worker, watchdog_of(worker)]);
    }
    assert_eq!(processes.len(), 6);

    parent.signal(Signal::SIGKILL);
    wait_until("the end of all processes", || !processes.iter().copied().any(lives));
    assert_eq!(done(&sandbox), [""; 0]);

    assert_code(&run_each(&sandbox, &[], "a\nb\n", NOTE), 0);
    assert_eq!(done(&sandbox), ["a", "b"]);
}

#[test]
fn signal_stops_the_list_and_the_next_call_goes_on() {
    for (signal, is_for_group) in [(Signal::SIGTERM, false), (Signal::SIGUSR1, true)] {
        let sandbox = Sandbox::new();
        // The first item succeeds, and the next two answer the signal with 0.
        let script = r#"trap 'exit 0' TERM USR1
            if mkdir first 2> /dev/null; then echo "$1" >> done; exit; fi
            echo "$1" >> began; while :; do sleep 0.1; done"#;
        let items = "a\nb\nc\nd\ne\n";
        let parent = Running::start(each(&sandbox, &["-j2"], items, script).process_group(0));
        let began = || fs::read_to_string(sandbox.file("began")).unwrap_or_default();
        wait_until("two children", || began().lines().count() == 2);

        parent.listens();
        if is_for_group {
            killpg(parent.pid(), signal).unwrap();
        } else {
            parent.signal(signal);
        }
        let output = parent.output();
        assert_code(&output, 128 + signal as i32);
        assert!(stderr(&output).contains(&format!("job: stopped by {signal}")), "{output:?}");
        let report = report(&output);
        assert_eq!((&report["ran_here"], &report["done"]), (&json!(1), &Value::Null));
        assert_eq!(began().lines().count(), 2, "no further item has started");
        for item in began().lines() {
            assert_eq!(endings(&sandbox, item), ["interrupted"]);
        }

        assert_code(&run_each(&sandbox, &[], items, NOTE), 0);
        assert_eq!(done(&sandbox), ["a", "b", "c", "d", "e"]);
    }
}

#[test]
fn item_that_hangs_is_stopped_and_the_others_go_on() {
    let sandbox = Sandbox::new();
    let options = ["--max-hold", BEYOND_STALL_ARG, "--kill-grace", "0s"];
    let script = r#"[ "$1" = quick ] || sleep 1000"#;
    let output = run_each(&sandbox, &options, "hangs\nquick\n", script);
    assert_code(&output, 123);
    let report = report(&output);
    assert_eq!((&report["done"], &report["failures"][0]["item"]), (&json!(1), &json!("hangs")));
}

#[test]
fn item_that_leaves_processes_running_has_failed() {
    let sandbox = Sandbox::new();
    let output = run_each(&sandbox, &["--kill-grace", "0s"], "a\n", "sleep 1000 & exit 0");
    assert_code(&output, 123);
    assert_eq!(endings(&sandbox, "a"), ["failed"]);
}

#[test]
fn done_file_of_one_item_does_not_count_for_the_next() {
    let sandbox = Sandbox::new();
    let script = r#"echo "$LEASELOCK_DONE_FILE" >> done; touch "$LEASELOCK_DONE_FILE"; exit 1"#;
    assert_code(&run_each(&sandbox, &[], "a\nb\n", script), 0);
    let files = done(&sandbox);
    assert_ne!(files[0], files[1]);
}

#[test]
fn any_text_is_an_item() {
    let sandbox = Sandbox::new();
    let long = "x".repeat(5000);
    let mut items = vec![
        "-rf",
        "--",
        "..",
        ".",
        "/",
        "a/b",
        "a//b/",
        "None",
        "null",
        " ",
        "two\nlines",
        "{}",
        "é",
        "e\u{301}",
        "A",
        "a",
        "$(touch evil)",
        "'\"\\",
        "\x1b[2J",
        "a.lock",
        &long,
    ];
    let input = format!("{}\0\0a\0", items.join("\0"));
    let script = r#"[ "$1" = "$LEASELOCK_ITEM" ] && [ -z "$(cat)" ] && printf '%s\0' "$1""#;

    let output = run_each(&sandbox, &["-0"], &input, script);
    assert_code(&output, 0);
    assert_eq!(report(&output)["total"], items.len());
    let printed = stdout(&output);
    let mut printed: Vec<_> = printed.split_terminator('\0').collect();
    printed.sort_unstable();
    items.sort_unstable();
    assert_eq!(printed, items);
}

#[test]
fn empty_list_is_done_and_quiet_prints_nothing() {
    let sandbox = Sandbox::new();
    for (items, printed) in [("", ""), ("\n\n", ""), ("a\r\n", "<a> a\n")] {
        let command = sandbox.leaselock(&["-q", "each", "job", "--", "echo", "<{}>", "{}"]);
        let output = finish(&mut feed(&sandbox, command, items));
        assert_code(&output, 0);
        assert_eq!((stdout(&output).as_str(), stderr(&output).as_str()), (printed, ""));
    }
    assert_eq!(sandbox.state("job/a"), "done");
}

#[test]
fn bad_input_is_refused_before_any_work() {
    let long = vec![b'x'; 200_000];
    let cases: [(&[&str], &[u8], &str); 10] = [
        (&["job", "--", "true"], b"a\n\xff\n", "line 2 of stdin is not UTF-8"),
        (&["job", "--", "true"], b"a\0b\0", "add -0"),
        (&["job", "--", "true"], &long, "too many for an argument"),
        (&["job//x", "--", "true"], b"a", "empty part"),
        (&["job/", "--", "true"], b"a", "empty part"),
        (&["job/null", "--", "true"], b"a", "--trust-key"),
        (&["-j0", "job", "--", "true"], b"a", "--jobs"),
        (&["--max-attempts", "0", "job", "--", "true"], b"a", "--max-attempts"),
        (&["job", "true"], b"a", "put `--` before the command"),
        (&["--store=memory://", "--store=memory://", "job", "--", "true"], b"a", "several --store"),
    ];
    let sandbox = Sandbox::new();
    for (arguments, input, message) in cases {
        let command = sandbox.leaselock(&[&["each"], arguments].concat());
        let output = finish(&mut feed(&sandbox, command, input));
        assert_code(&output, 64);
        assert!(stderr(&output).contains(message), "{output:?}");
    }
    assert!(sandbox.stored().is_empty());
}

#[test]
fn missing_program_ends_the_call_unless_it_is_the_item() {
    let sandbox = Sandbox::new();
    fs::write(sandbox.file("text"), "").unwrap();
    let items = "a\nb\nc\nd\ne\n";
    for (program, code) in [("./missing", 127), ("./text", 126), ("echo {}", 127)] {
        let command = sandbox.leaselock(&["each", "-j2", "job", "--", program]);
        let output = finish(&mut feed(&sandbox, command, items));
        assert_code(&output, code);
        if program == "./missing" {
            assert_eq!(stderr(&output).matches("cannot start ./missing").count(), 1, "{output:?}");
        }
        assert!(sandbox.stored().iter().filter(|key| key.starts_with("job/")).count() <= 2);
    }
    // None of that has used up an attempt.
    assert_code(&run_each(&sandbox, &["--max-attempts", "1"], items, NOTE), 0);

    let command = sandbox.leaselock(&["each", "--json", "programs", "--", "{}"]);
    let output = finish(&mut feed(&sandbox, command, "./missing\ntrue\n"));
    assert_code(&output, 123);
    assert_eq!(report(&output)["done"], 1);
}

#[test]
fn list_within_one_of_its_own_items_is_refused() {
    // `sudo` removes the variable too.
    for wrapper in ["", "env -u LEASELOCK_HELD"] {
        let sandbox = Sandbox::new();
        let program = env!("CARGO_BIN_EXE_leaselock");
        let script = format!(
            r#"echo "$1" | {wrapper} {program} each other -- true || exit
            echo "$1" | {wrapper} {program} each job -- true"#
        );
        let output = run_each(&sandbox, &[], "a\n", &script);
        assert_code(&output, 123);
        assert!(stderr(&output).contains("would wait for itself"), "{output:?}");
        assert_eq!(report(&output)["failures"][0]["reason"], "exit 64");
        assert_eq!(sandbox.state("other/a"), "done");
    }
}

#[test]
fn reader_that_has_gone_stops_the_list() {
    let sandbox = Sandbox::new();
    let program = env!("CARGO_BIN_EXE_leaselock");
    // Each child prints until the reader has gone.
    let line = format!("seq 5 | {{ {program} each job -- yes; echo $? > code; }} | head -n 1");
    assert_code(&sandbox.output(&["run", "pipeline", "--", "sh", "-c", &line]), 0);

    assert_eq!(line_of(&sandbox.file("code")), "141");
    assert_eq!(endings(&sandbox, "1"), ["failed"]);
    assert_eq!(sandbox.state("job/2"), "absent");
}

#[test]
#[ignore = "needs tmux"]
fn terminal_shows_a_bar_that_leaves_the_output_alone() {
    let sandbox = Sandbox::new();
    let terminal = Terminal::open(&sandbox);
    let script = r#"if mkdir first 2> /dev/null; then echo out; exit; fi
        until [ -e go ]; do sleep 0.1; done; printf half >&2
        until [ -e end ]; do sleep 0.1; done; echo ' whole'"#;
    fs::write(sandbox.file("cmd"), script).unwrap();
    terminal.run("seq 2 | leaselock each job -- sh cmd");

    terminal.wait_to_see("[############------------] 1 of 2 done");
    go(&sandbox);
    terminal.wait_to_see("\nhalf\n");
    fs::write(sandbox.file("end"), "").unwrap();

    let screen = terminal.assert_as_before(0);
    let lines = "\nout\nhalf whole\nleaselock: job: 2 of 2 items done, 2 of them here\ncode 0\n";
    assert!(screen.contains(lines), "{screen}");
}

#[test]
#[ignore = "needs tmux"]
fn control_c_stops_all_workers_and_the_loop_of_the_shell() {
    // In the second case, one child has taken the terminal, as for a password.
    for question in ["", "if mkdir asks; then read answer < /dev/tty; fi; "] {
        let sandbox = Sandbox::new();
        let terminal = Terminal::open(&sandbox);
        let script = format!(r#"{question}echo $$ > "pid.$1"; exec sleep 1000"#);
        fs::write(sandbox.file("cmd"), script).unwrap();
        fs::write(sandbox.file("items"), "a\nb\n").unwrap();
        let each = format!("{} each -j2 job -- sh cmd < items", env!("CARGO_BIN_EXE_leaselock"));
        terminal.type_in(&format!("for i in 1 2; do echo $i >> rounds; {each}; done"));
        terminal.press("Enter");
        if !question.is_empty() {
            wait_until("the question", || sandbox.file("asks").exists());
            terminal.press("Enter");
        }
        let children = [child(&sandbox, "a"), child(&sandbox, "b")];

        terminal.press("C-c");
        terminal.wait_to_see("job: stopped by SIGINT");
        terminal.type_in("echo $? > code");
        terminal.press("Enter");
        assert_eq!(line_of(&sandbox.file("code")), "130");
        assert_eq!(line_of(&sandbox.file("rounds")), "1");
        assert!(!children.into_iter().any(lives));
        for item in ["a", "b"] {
            assert_eq!(endings(&sandbox, item), ["interrupted"]);
        }
    }
}
