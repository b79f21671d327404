//! Tests what `each` does when it can't write, and that nothing lands inside an item's line.

use std::io::{self, BufRead, BufReader};

use nix::sys::stat::Mode;
use nix::unistd::mkfifo;

use super::*;

/// A script that prints until that fails, and then succeeds all the same.
const IGNORES_ERRORS: &str =
    r#"trap '' PIPE; while echo "$1"; do sleep 0.1; done 2> /dev/null; echo "$1" >> done"#;

fn full_disk() -> File {
    File::options().write(true).open("/dev/full").unwrap()
}

/// Returns the items that the summary names for lost output, after checking them against `--json`.
fn lost_output(output: &Output) -> Vec<String> {
    let report = report(output);
    Schema::read().check("batch", &report);
    let mut items: Vec<String> = serde_json::from_value(report["lost_output"].clone()).unwrap();
    assert!(items.iter().all(|it| stderr(output).contains(&format!("  {it:?}\n"))), "{output:?}");
    if let Some(first) = items.first() {
        assert!(stderr(output).contains(&format!("`leaselock forget job/{first}`")), "{output:?}");
    }
    items.sort();
    items
}

#[test]
#[cfg(target_os = "linux")]
fn full_stdout_starts_no_more_items_and_names_those_that_are_done() {
    for options in [&["-j2", "-q"][..], &["--tag"], &["-j2", "--keep-stderr"]] {
        let sandbox = Sandbox::new();
        let mut command = each(&sandbox, options, "a\nb\nc\nd\n", IGNORES_ERRORS);
        let output = command.stdout(full_disk()).output().unwrap();

        assert_code(&output, 74);
        assert_eq!(lost_output(&output), done(&sandbox));
        assert!((1..=2).contains(&done(&sandbox).len()), "{output:?}");
        let batch = sandbox.show("job");
        assert_eq!((&batch["running"], &batch["failures"]), (&json!([]), &json!([])));
    }
}

#[test]
#[cfg(target_os = "linux")]
fn full_stdout_is_noticed_although_no_item_ends_its_line() {
    let sandbox = Sandbox::new();
    let items: String = (0..500).map(|item| format!("{item}\n")).collect();
    let mut command = each(&sandbox, &["-j2"], &items, r#"printf "$1" && echo "$1" >> done"#);
    let output = command.stdout(full_disk()).output().unwrap();
    assert_code(&output, 74);
    assert_eq!(lost_output(&output), done(&sandbox));
    assert!((1..500).contains(&done(&sandbox).len()), "{output:?}");
}

#[test]
fn output_without_line_endings_is_forwarded_unchanged() {
    let output = run_each(&Sandbox::new(), &["-j2"], "a\nb\nc\n", r#"printf '%s\0' "$1""#);
    assert_code(&output, 0);
    let mut names: Vec<_> = output.stdout.split_inclusive(|byte| *byte == 0).collect();
    names.sort();
    assert_eq!(names, [b"a\0", b"b\0", b"c\0"]);
}

#[test]
fn limit_on_file_size_is_a_failed_write() {
    let sandbox = Sandbox::new();
    let starter = ["sh", "-c", r#"ulimit -f 64 && exec "$@" > out"#, "sh"];
    let arguments = ["each", "-j2", "job", "--", "sh", "-c", "seq 100000"];
    let command = crate::support::under(&sandbox, &starter, &arguments);
    assert_code(&finish(&mut feed(&sandbox, command, "a\nb\n")), 74);
}

#[test]
fn closed_pipe_names_no_item_whose_output_was_written() {
    let sandbox = Sandbox::new();
    let (reader, writer) = io::pipe().unwrap();
    let script = format!(r#"if [ "$1" = a ]; then echo a; else {IGNORES_ERRORS}; fi"#);
    // The row of `a` shows that its end has been handled.
    let head = std::thread::spawn(|| {
        BufReader::new(reader).lines().any(|line| line.unwrap().ends_with("succeeded\tjob"))
    });
    let mut command = each(&sandbox, &["--joblog", "-"], "a\nb\nc\n", &script);
    let output = command.stdout(writer).output().unwrap();
    drop(command);

    assert!(head.join().unwrap());
    assert_code(&output, 141);
    assert_eq!(lost_output(&output), ["b"]);
}

#[test]
#[cfg(target_os = "linux")]
fn failed_stdout_also_ends_the_wait_for_another_call() {
    let sandbox = Sandbox::new();
    let _other = Running::start(&mut each(&sandbox, &[], "slow\n", WAIT));
    child(&sandbox, "slow");
    let mut command = each(&sandbox, &["-j2"], "slow\na\n", IGNORES_ERRORS);
    assert_code(&command.stdout(full_disk()).output().unwrap(), 74);
}

#[test]
#[cfg(target_os = "linux")]
fn failed_stderr_stops_nothing() {
    let (_, closed) = io::pipe().unwrap();
    for stderr in [full_disk().into(), std::process::Stdio::from(closed)] {
        let sandbox = Sandbox::new();
        let mut command = each(&sandbox, &["-j2"], "a\nb\nc\nd\n", "seq 50000 >&2 && echo out");
        let output = command.stderr(stderr).output().unwrap();
        assert_code(&output, 0);
        assert_eq!(stdout(&output), "out\n".repeat(4));
    }
}

#[test]
fn failed_joblog_is_reported_at_once_and_the_batch_goes_on() {
    for (last, code) in [("good", 74), ("bad", 123)] {
        let sandbox = Sandbox::new();
        mkfifo(&sandbox.file("rows"), Mode::S_IRWXU).unwrap();
        // The last item waits for the message.
        let script = format!(
            r#"[ "$1" = a ] || until grep -q 'job log' log; do sleep 0.1; done; {WAIT}; [ "$1" != bad ]"#
        );
        let mut command = each(&sandbox, &["-q", "--joblog=rows"], &format!("a\n{last}"), &script);
        let call = Running::logging_to(&mut command, &sandbox.file("log"));
        BufReader::new(File::open(sandbox.file("rows")).unwrap()).lines().next().unwrap().unwrap();

        go(&sandbox);
        assert_code(&call.output(), code);
        assert_eq!(done(&sandbox), ["a", last]);
    }
}

#[test]
fn rows_on_stdout_land_inside_no_line() {
    let items: String = (0..24).map(|item| format!("{item}\n")).collect();
    // Each item leaves a line for the next one to finish.
    let script = "seq 100001 105000; printf ' '";
    for jobs in ["-j1", "-j4"] {
        let output = run_each(&Sandbox::new(), &[jobs, "--joblog", "-"], &items, script);
        assert_code(&output, 0);

        let text = stdout(&output);
        let (rows, lines): (Vec<_>, Vec<_>) =
            text.lines().skip(1).partition(|it| it.contains('\t'));
        let logged = rows.iter().map(|row| row.split('\t').next().unwrap().parse::<u8>().unwrap());
        assert_eq!((rows.len(), logged.max()), (24, Some(23)));
        assert_eq!(lines.iter().filter(|line| line.trim().len() == 6).count(), 24 * 5000);
    }
}

#[test]
fn unfinished_line_of_a_killed_job_is_joined_to_no_other() {
    let sandbox = Sandbox::new();
    let script = format!(r#"printf "$LEASELOCK_ATTEMPT"; {WAIT}"#);
    let options = ["-j2", "--tag", "--max-attempts=3"];
    let call = Running::start(&mut each(&sandbox, &options, "a\nb\n", &script));
    let killed = child(&sandbox, "a");
    kill(watchdog_above(&call, killed), Signal::SIGKILL).unwrap();
    wait_until("the end of its child", || !lives(killed));
    go(&sandbox);

    let output = call.output();
    let text = stdout(&output);
    let mut lines: Vec<_> = text.lines().collect();
    lines.sort_unstable();
    assert_eq!(lines, ["a\t1", "a\t2", "b\t1"]);
    assert!(stderr(&output).contains("a\tleaselock: job/a: the watchdog is dead"), "{output:?}");
}

#[test]
#[ignore = "needs tmux"]
fn messages_have_their_own_lines_beside_tags_and_the_bar() {
    let sandbox = Sandbox::new();
    let terminal = Terminal::open(&sandbox);
    fs::write(sandbox.file("cmd"), format!("{WAIT}; echo why >&2; tail -f /dev/null &")).unwrap();
    terminal.run("echo x | leaselock each --tag --kill-grace 0s job -- sh cmd");
    terminal.wait_to_see("0 of 1 done");
    go(&sandbox);

    let screen = terminal.assert_as_before(123);
    let lines: Vec<_> =
        screen.lines().map(|it| it.split_whitespace().collect::<Vec<_>>()).collect();
    let position = |start: &[&str]| lines.iter().position(|line| line.starts_with(start));
    let order = [
        position(&["x", "why"]),
        position(&["x", "leaselock:", "job/x:", "not", "a", "success,"]),
        position(&["leaselock:", "job/x:", "attempt", "1"]),
    ];
    assert!(order[0].is_some() && order.is_sorted(), "{screen}");
}

#[test]
fn halted_batch_says_if_a_rerun_would_skip_its_failures() {
    for (limit, needs_more) in [("--max-attempts=1", true), ("--max-attempts=2", false)] {
        let output = run_each(&Sandbox::new(), &["--max-failures=1", limit], "a\nb\n", "exit 1");
        assert_code(&output, 123);
        assert_eq!(stderr(&output).contains("--max-attempts 2"), needs_more, "{output:?}");
    }
}
