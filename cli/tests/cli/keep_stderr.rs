//! Tests for `--keep-stderr`, which lets any host see why a job failed, with almost no effect on
//! the job.

use std::fs::{self, File};
use std::io::{self, PipeReader};
use std::process::Output;

use leaselock_test_support::timing::{BEYOND_STALL_ARG, SHORT_TTL_ARG};
use nix::sys::signal::Signal;
use serde_json::{Value, json};

use crate::schema::Schema;
use crate::support::{
    KINDS, Running, Sandbox, assert_code, finish, line_of, pid_in, stderr, stdout, under,
    wait_until,
};
use crate::terminal::at_terminal;
use crate::unread_log::RENEWED;

fn arguments<'a>(options: &[&'a str], script: &'a str) -> Vec<&'a str> {
    [&["-q", "run", "--keep-stderr"], options, &["a", "--", "sh", "-c", script]].concat()
}

fn run(sandbox: &Sandbox, options: &[&str], script: &str) -> Output {
    sandbox.output(&arguments(options, script))
}

/// Starts a run with a shell `redirection`, such as `>/dev/null`.
///
/// Its stdin is the write end of a pipe, so `2>&0` sends stderr there. The read end is returned,
/// and is otherwise unread.
fn start(
    sandbox: &Sandbox,
    redirection: &str,
    options: &[&str],
    script: &str,
) -> (Running, PipeReader) {
    let (reader, writer) = io::pipe().unwrap();
    let starter = format!("exec \"$@\" {redirection}");
    let mut command = under(sandbox, &["sh", "-c", &starter, "sh"], &arguments(options, script));
    (Running::start(command.stdin(writer)), reader)
}

fn kept(sandbox: &Sandbox, name: &str) -> Option<String> {
    sandbox.show(name)["output"].as_str().map(str::to_owned)
}

fn has_output_record(sandbox: &Sandbox) -> bool {
    sandbox.stored().iter().any(|key| key.contains("=output"))
}

#[test]
fn show_prints_the_output_of_the_last_failure_of_each_kind_of_lock() {
    for kind in KINDS {
        let sandbox = Sandbox::new();
        let output = run(&sandbox, kind, "echo 'disk full' >&2; echo 'giving up' >&2; exit 3");
        assert_code(&output, 3);
        assert_eq!((&*stdout(&output), &*stderr(&output)), ("", "disk full\ngiving up\n"));

        let shown = stdout(&sandbox.output(&["show", "a"]));
        assert!(shown.contains("\nlast failure  2"), "{shown}");
        assert!(shown.ends_with(": exit 3\n  | disk full\n  | giving up\n"), "{shown}");
        Schema::read().check("lock", &sandbox.show("a"));
        assert_eq!(kept(&sandbox, "b").is_some(), kind == ["b"]);
    }
}

#[test]
fn each_store_of_a_quorum_has_the_output() {
    let members = [Sandbox::new(), Sandbox::new(), Sandbox::new()];
    let options: Vec<_> = members.iter().flat_map(|member| ["--store", &member.url]).collect();
    assert_code(&run(&members[0], &options, "echo why >&2; exit 3"), 3);
    // The slowest store may not have been part of the quorum.
    let knowing = members.iter().filter(|member| kept(member, "a").as_deref() == Some("why"));
    assert!(knowing.count() >= 2);
}

#[test]
fn output_is_shown_only_beside_its_own_failure() {
    let sandbox = Sandbox::new();
    assert_code(&run(&sandbox, &[], "echo first >&2; exit 1"), 1);
    assert_code(&run(&sandbox, &[], "echo fine >&2"), 0);
    assert_eq!(kept(&sandbox, "a").unwrap(), "first");

    assert_code(&sandbox.output(&["run", "a", "--", "sh", "-c", "echo second >&2; exit 1"]), 1);
    assert_eq!(kept(&sandbox, "a"), None);
}

#[test]
fn success_does_not_touch_the_record_of_the_output() {
    let sandbox = Sandbox::new();
    assert_code(&run(&sandbox, &[], "echo fine >&2"), 0);
    assert!(!has_output_record(&sandbox));

    // Any request for this record would now lead to a warning.
    sandbox.record("a/=output").write("damaged");
    let warns = |script| stderr(&run(&sandbox, &[], script)).contains("=output");
    assert!(!warns("echo fine >&2"));
    assert!(warns("echo bad >&2; exit 1"));
}

#[test]
fn variable_turns_it_on_and_lists_leave_the_record_out() {
    let sandbox = Sandbox::new();
    let mut command = sandbox.leaselock(&["run", "a", "--", "sh", "-c", "echo why >&2; exit 1"]);
    assert_code(&finish(command.env("LEASELOCK_KEEP_STDERR", "true")), 1);
    assert!(has_output_record(&sandbox));

    for list in [&["ls", "--all"][..], &["ls", "--names"], &["history", "--since", "1h"]] {
        let listed = stdout(&sandbox.output(&[list, &["--json"]].concat()));
        assert!(listed.contains("\"a\"") && !listed.contains("=output"), "{listed}");
    }
}

#[test]
fn binary_streams_pass_unchanged() {
    let sandbox = Sandbox::new();
    let bytes: Vec<u8> = (0..=255).cycle().take(3 << 20).collect();
    fs::write(sandbox.file("bytes"), &bytes).unwrap();
    let output = run(&sandbox, &[], "cat bytes; head -c 100000 bytes >&2; exit 1");
    assert!(output.stdout == bytes && output.stderr == bytes[..100_000]);
    let text = kept(&sandbox, "a").unwrap();
    assert!((4000..=4096).contains(&text.len()), "{}", text.len());
}

#[test]
#[ignore = "slow"]
fn gigabytes_delay_no_renewal_and_fill_no_memory() {
    let sandbox = Sandbox::new();
    let script = format!(
        "dd if=/dev/zero bs=1M count=2048 status=none >&2 & {RENEWED}; wait
        echo 'the end' >&2; echo > ready; exec sleep 600"
    );
    let (run, _) = start(&sandbox, "2>/dev/null", &["--ttl", SHORT_TTL_ARG], &script);
    line_of(&sandbox.file("ready"));
    let status = fs::read_to_string(format!("/proc/{}/status", run.pid())).unwrap();
    let peak = status.lines().find_map(|line| line.strip_prefix("VmHWM:")).unwrap();
    assert!(peak.trim_end_matches("kB").trim().parse::<u64>().unwrap() < 200_000, "{peak}");

    run.signal(Signal::SIGTERM);
    assert_code(&run.output(), 143);
    assert!(kept(&sandbox, "a").unwrap().ends_with("the end"));
}

#[test]
fn stalled_reader_delays_no_renewal_and_no_stop() {
    let sandbox = Sandbox::new();
    let script = format!("yes >&2 & {RENEWED}; echo > ready; wait");
    let (run, _reader) = start(&sandbox, "2>&0", &["--ttl", SHORT_TTL_ARG], &script);
    line_of(&sandbox.file("ready"));
    run.signal(Signal::SIGTERM);
    let output = run.output();
    assert_code(&output, 143);
    assert_eq!(sandbox.state("a"), "free");
    assert!(kept(&sandbox, "a").is_some());
}

#[test]
fn stalled_reader_delays_no_release_and_later_gets_everything() {
    let sandbox = Sandbox::new();
    // This overflows the pipe to the reader, but fits in that pipe and the capture pipe together.
    let script = "head -c 100000 /dev/zero >&2; echo why >&2; exit 3";
    let (run, mut reader) = start(&sandbox, "2>&0", &[], script);
    wait_until("the output", || kept(&sandbox, "a").is_some_and(|text| text.ends_with("why")));
    assert_eq!(sandbox.state("a"), "free");

    assert_eq!(io::copy(&mut reader, &mut io::sink()).unwrap(), 100_004);
    assert_code(&run.output(), 3);
}

#[test]
fn process_that_keeps_the_pipe_open_delays_nothing() {
    let sandbox = Sandbox::new();
    let script = "echo $$ > pid; until [ -e go ]; do sleep 0.1; done; echo why >&2; exit 3";
    let run = Running::start(&mut sandbox.leaselock(&arguments(&[], script)));
    // Hold the pipe open from the test itself, because the watchdog would terminate a descendant.
    let pipe = format!("/proc/{}/fd/2", pid_in(&sandbox.file("pid")));
    let _writer = File::options().write(true).open(pipe).unwrap();
    fs::write(sandbox.file("go"), "").unwrap();
    assert_code(&run.output(), 3);
    assert_eq!(kept(&sandbox, "a").unwrap(), "why");
}

#[test]
fn closed_reader_ends_the_child_with_sigpipe() {
    let sandbox = Sandbox::new();
    let (run, reader) = start(&sandbox, "2>&0", &[], "exec yes >&2");
    drop(reader);
    assert_code(&run.output(), 141);
}

#[test]
fn job_writes_its_stdout_itself_and_so_fails_on_a_full_disk() {
    for redirection in [">/dev/full", ">/dev/full 2>&1"] {
        let sandbox = Sandbox::new();
        let (run, _) = start(&sandbox, redirection, &["--once"], "LC_ALL=C seq 3");
        assert_code(&run.output(), 1);
        assert_eq!(sandbox.state("a"), "failed");
        assert!(kept(&sandbox, "a").unwrap().contains("No space left"));
    }
}

#[test]
fn full_log_does_not_fail_the_job() {
    let sandbox = Sandbox::new();
    let (run, _) = start(&sandbox, "2>/dev/full", &[], "seq 100000 >&2");
    assert_code(&run.output(), 0);
}

#[test]
fn later_stdout_does_not_push_the_error_out() {
    let sandbox = Sandbox::new();
    let (run, _) = start(&sandbox, ">log 2>&1", &[], "echo why >&2; seq 10000; exit 1");
    assert_code(&run.output(), 1);
    assert_eq!(kept(&sandbox, "a").unwrap(), "why");
}

#[test]
fn lines_of_parallel_items_stay_whole_in_a_common_log() {
    let sandbox = Sandbox::new();
    let script = "printf da; echo why >&2; until grep -q why log; do sleep 0.1; done; echo ta";
    let each = ["-q", "each", "--keep-stderr", "--jobs=2", "job", "--", "sh", "-c", script];
    assert_code(
        &finish(&mut under(&sandbox, &["sh", "-c", "seq 2 | \"$@\" >log 2>&1", "sh"], &each)),
        0,
    );

    let log = line_of(&sandbox.file("log"));
    let mut lines: Vec<_> = log.lines().collect();
    lines.sort_unstable();
    assert_eq!(lines, ["data", "data", "why", "why"]);
}

#[test]
fn hung_job_keeps_its_output_after_max_hold() {
    let sandbox = Sandbox::new();
    let options = ["--once", "--max-hold", BEYOND_STALL_ARG];
    assert_code(&run(&sandbox, &options, "echo connecting >&2; exec sleep 600"), 120);
    assert_eq!(kept(&sandbox, "a").unwrap(), "connecting");
}

#[test]
fn job_that_loses_its_lease_keeps_its_output() {
    let sandbox = Sandbox::new();
    let script = "echo working >&2; echo > ready; exec sleep 600";
    let (run, _) = start(&sandbox, "", &["--ttl", SHORT_TTL_ARG], script);
    line_of(&sandbox.file("ready"));
    assert_code(&sandbox.output(&["break", "a", "--force", "--now"]), 0);
    assert_code(&run.output(), 120);
    assert_eq!(kept(&sandbox, "a").unwrap(), "working");
}

#[test]
fn nothing_is_captured_at_a_terminal() {
    let sandbox = Sandbox::new();
    let (run, _keyboard) =
        at_terminal(&sandbox, &arguments(&[], "echo why >&2; [ -t 2 ] && exit 3"));
    assert_code(&run.output(), 3);
    assert!(!has_output_record(&sandbox));
}

#[test]
fn output_that_cannot_be_stored_is_only_a_warning() {
    let sandbox = Sandbox::new();
    let name = format!("{0}/{0}", "a".repeat(243));
    let output = sandbox.output(&[
        "-q",
        "run",
        "--keep-stderr",
        &name,
        "--",
        "sh",
        "-c",
        "echo x >&2; exit 3",
    ]);
    assert_code(&output, 3);
    assert!(stderr(&output).contains("the output was not kept"), "{}", stderr(&output));
    assert_eq!(kept(&sandbox, &name), None);
}

#[test]
fn text_of_a_hostile_writer_cannot_control_the_terminal() {
    let sandbox = Sandbox::new();
    assert_code(&run(&sandbox, &[], "echo why >&2; exit 1"), 1);
    let object = sandbox.record("a/=output");
    let mut record: Value = serde_json::from_str(&object.text()).unwrap();
    record["payload"]["text"] = json!("\u{1b}[2Ja\u{9b}b\u{202e}c\rstate free");
    object.write(record.to_string());

    let shown = stdout(&sandbox.output(&["show", "a"]));
    assert!(shown.ends_with("  | a\u{fffd}b\u{fffd}c\n  | state free\n"), "{shown}");
}

#[test]
fn forget_erases_the_output_of_a_key_and_of_a_plain_lock() {
    for kind in [&["--once"][..], &[]] {
        let sandbox = Sandbox::new();
        assert_code(&run(&sandbox, kind, "echo secret >&2; exit 1"), 1);
        assert!(sandbox.record("a/=output").text().contains("secret"));
        assert_code(&sandbox.output(&["forget", "a", "--force"]), 0);
        assert!(!sandbox.record("a/=output").text().contains("secret"));
    }
}

#[test]
fn each_keeps_the_output_of_a_failed_item_under_its_key() {
    for options in [&[][..], &["--jobs", "2"]] {
        let sandbox = Sandbox::new();
        fs::write(sandbox.file("items"), "good\nbad 1\nfine\nbad 2\n").unwrap();
        let script = r#"echo "read $LEASELOCK_ITEM" >&2; [ "${LEASELOCK_ITEM% *}" != bad ]"#;
        let each = ["-q", "each", "--keep-stderr", "--max-attempts", "1"];
        let mut each =
            sandbox.leaselock(&[&each, options, &["job", "--", "sh", "-c", script]].concat());
        let output = finish(each.stdin(File::open(sandbox.file("items")).unwrap()));
        assert_eq!(
            stderr(&output).lines().filter(|line| line.starts_with("read ")).count(),
            4,
            "{}",
            stderr(&output)
        );

        for item in ["bad 1", "bad 2"] {
            assert_eq!(kept(&sandbox, &format!("job/{item}")).unwrap(), format!("read {item}"));
        }
        assert_eq!(sandbox.stored().iter().filter(|key| key.contains("=output")).count(), 2);

        assert_code(&sandbox.output(&["forget", "job/bad 1", "--force"]), 0);
        assert!(!sandbox.record("job/bad=201/=output").text().contains("read bad"));
    }
}
