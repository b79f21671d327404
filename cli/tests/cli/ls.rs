//! Tests for the filters of `ls`, and for listing many locks.

use std::fs;
use std::io::{BufRead, BufReader};
use std::ops::RangeInclusive;
use std::os::fd::OwnedFd;
use std::process::{Child, Stdio};
use std::thread;
use std::time::Duration;

use leaselock_test_support::emulators::Backend;
use nix::pty::openpty;
use rustix::fs::{AtFlags, CWD, Timespec, Timestamps, utimensat};

use crate::support::{Sandbox, assert_code, leaselock, stderr, stdout, unfolded};

/// Runs `ls` with `options`, and returns the listed names, sorted.
fn listed(sandbox: &Sandbox, options: &[&str]) -> Vec<String> {
    let output = sandbox.output(&[&["ls", "--json"], options].concat());
    assert_code(&output, 0);
    let text = stdout(&output);
    let name = |line| serde_json::from_str::<serde_json::Value>(line).unwrap()["name"].to_string();
    let mut names: Vec<_> = text.lines().map(name).map(|name| name.replace('"', "")).collect();
    names.sort();
    names
}

/// Creates `count` locks in the folder `below`, each with a full history.
fn many(sandbox: &Sandbox, below: &str, count: usize) {
    let model = sandbox.record("model");
    if !model.exists() {
        for _ in 0..17 {
            assert_code(
                &sandbox.output(&["run", "--note", &"n".repeat(200), "model", "--", "true"]),
                0,
            );
        }
    }
    let record = model.text();
    for number in 0..count {
        sandbox.record(&format!("{below}/{number:05}")).write(record.clone());
    }
}

/// Returns the peak memory use of a running process, in bytes.
fn peak_memory(child: &Child) -> u64 {
    let status = fs::read_to_string(format!("/proc/{}/status", child.id())).unwrap();
    let line = status.lines().find(|line| line.starts_with("VmHWM:")).unwrap();
    let kilobytes: u64 = line.split_whitespace().nth(1).unwrap().parse().unwrap();
    kilobytes * 1024
}

/// Reads `most` lines of a listing, and returns the peak memory use so far and the number of bytes
/// read. `ls` is still running at that point, because the rest of the listing doesn't fit in the
/// pipe.
fn memory_after(sandbox: &Sandbox, below: &str, most: usize) -> (u64, u64) {
    let mut command = sandbox.leaselock(&["ls", "--json", below]);
    let mut child = command.stdout(Stdio::piped()).stderr(Stdio::null()).spawn().unwrap();
    let mut lines = BufReader::new(child.stdout.take().unwrap()).lines();
    let bytes: usize = lines.by_ref().take(most).map(|line| line.unwrap().len()).sum();
    let peak = peak_memory(&child);
    assert!(child.try_wait().unwrap().is_none(), "the listing continues");
    let rest = lines.count();
    assert!(rest > 0);
    assert_eq!(child.wait().unwrap().code(), Some(0));
    (peak, u64::try_from(bytes).unwrap())
}

#[test]
#[ignore = "slow"]
fn ls_does_not_keep_locks_in_memory() {
    let sandbox = Sandbox::new();
    many(&sandbox, "few", 200);
    many(&sandbox, "many", 10_000);
    let (few, _) = memory_after(&sandbox, "few/", 100);
    let (ended, bytes) = memory_after(&sandbox, "many/", 9_900);
    eprintln!("few {few}, ended {ended}, printed {bytes}");
    assert!(bytes > 30_000_000, "they are large: {bytes}");
    assert!(ended < few + 8_000_000, "{few}, {ended} for {bytes} bytes");
}

/// Runs a slow listing with stderr on a terminal, and returns what was written there.
fn at_terminal(sandbox: &Sandbox, options: &[&str]) -> String {
    let pty = openpty(None, None).unwrap();
    let mut command = sandbox.leaselock(&["ls", "--json", "many/"]);
    command.args(options).env("TERM", "xterm").stdout(Stdio::piped());
    let mut child = command.stderr(Stdio::from(pty.slave)).spawn().unwrap();
    // Close the test's own copy of the terminal's slave side.
    drop(command);
    let mut lines = BufReader::new(child.stdout.take().unwrap()).lines();
    let reading = thread::spawn(move || {
        lines.next();
        // `ls` blocks while we sleep, because the rest doesn't fit in the pipe.
        thread::sleep(Duration::from_millis(600));
        lines.count()
    });
    let message = read_all(pty.master);
    assert_eq!(child.wait().unwrap().code(), Some(0));
    assert_eq!(reading.join().unwrap(), 9_999);
    message
}

/// Reads until the other side of the terminal is closed, which Linux reports as an error.
fn read_all(master: OwnedFd) -> String {
    let mut text = Vec::new();
    let mut buffer = [0; 4096];
    while let Ok(count @ 1..) = nix::unistd::read(&master, &mut buffer) {
        text.extend_from_slice(&buffer[..count]);
    }
    String::from_utf8_lossy(&text).into_owned()
}

#[test]
#[ignore = "slow"]
fn ls_shows_progress_only_at_a_terminal() {
    let sandbox = Sandbox::new();
    many(&sandbox, "many", 10_000);
    assert_eq!(at_terminal(&sandbox, &["--quiet"]), "");
    let message = at_terminal(&sandbox, &[]);
    assert!(message.contains("locks read"), "{message:?}");
    let output = sandbox.output(&["ls", "--all", "many/"]);
    assert_code(&output, 0);
    assert_eq!(String::from_utf8_lossy(&output.stderr), "");
    assert_eq!(unfolded(&output).lines().count(), 10_001);

    // The `model` record takes the total over the threshold. We test this here because creating so
    // many records is slow.
    let output = sandbox.output(&["ls"]);
    let advice = "leaselock: over 10000 records to read: --since 1d and --names are faster, and \
                  `leaselock prune` removes old records\n";
    assert!(stderr(&output).starts_with(advice), "{}", stderr(&output));
    assert!(stderr(&output).contains("not shown: 10001 free locks"), "{}", stderr(&output));
    assert_eq!(stdout(&output), "");
}

#[test]
#[ignore = "slow"]
fn long_table_is_printed_before_all_locks_are_read() {
    let sandbox = Sandbox::new();
    // The first batch of rows doesn't fit in a pipe, so `ls` blocks until we read it.
    let folder = "f".repeat(200);
    many(&sandbox, &folder, 700);
    let mut command = sandbox.leaselock(&["ls", "--all", &folder]);
    let mut child = command.stdout(Stdio::piped()).spawn().unwrap();
    let mut lines = BufReader::new(child.stdout.take().unwrap()).lines();
    assert!(lines.next().unwrap().unwrap().starts_with("NAME "));

    sandbox.record(&format!("{folder}/00699")).write("damaged meanwhile");
    let rows: Vec<_> = lines.map(Result::unwrap).collect();
    assert_eq!(child.wait().unwrap().code(), Some(0));
    assert_eq!(rows.iter().filter(|line| line.starts_with(&folder)).count(), 700);
    let last = rows.iter().rposition(|line| line.starts_with(&folder)).unwrap();
    assert!(rows[last + 1].contains(" unreadable "), "{}", rows[last + 1]);
}

#[test]
fn names_are_those_of_all_locks_and_keys() {
    let sandbox = Sandbox::new();
    assert_code(&sandbox.output(&["run", "pay/1", "--", "true"]), 0);
    assert_code(&sandbox.output(&["run", "--once", "pay/19", "--", "true"]), 0);
    sandbox.record("odd").write("not a record");

    let names = |options: &[&str]| sandbox.output(&[&["ls", "--names"], options].concat());
    assert_eq!(stdout(&names(&[])), "odd\npay/1\npay/19\n");
    assert_eq!(stdout(&names(&["pay/1", "--since", "1d"])), "pay/1\npay/19\n");
    assert_eq!(listed(&sandbox, &["--names"]), ["odd", "pay/1", "pay/19"]);

    let none = names(&["pay/2"]);
    assert_code(&none, 0);
    assert!(stderr(&none).contains("there are no locks with the prefix"), "{}", stderr(&none));
    // `--once` needs each lock's state, so it can't be combined with `--names`.
    assert_code(&names(&["--once"]), 64);

    let _outage = sandbox.outage();
    assert_ne!(names(&[]).status.code(), Some(0));
}

/// Makes the record of `lock` look as if it was last written in 2020.
fn backdate(sandbox: &Sandbox, lock: &str) {
    let time = Timespec { tv_sec: 1_600_000_000, tv_nsec: 0 };
    let times = Timestamps { last_access: time, last_modification: time };
    for file in fs::read_dir(sandbox.directory().join(format!("{lock}.lock#"))).unwrap() {
        utimensat(CWD, file.unwrap().path(), &times, AtFlags::SYMLINK_NOFOLLOW).unwrap();
    }
}

#[test]
fn since_lists_what_was_used_lately_even_if_it_is_idle() {
    let sandbox = Sandbox::new();
    for what in [&["old"][..], &["new"], &["--once", "key"]] {
        assert_code(&sandbox.output(&[&["run"], what, &["--", "true"]].concat()), 0);
    }
    backdate(&sandbox, "old");

    let output = sandbox.output(&["ls", "--since", "1d"]);
    let text = unfolded(&output);
    let names: Vec<_> = text.lines().filter_map(|line| line.split(' ').next()).collect();
    assert_eq!(names, ["NAME", "key", "new"]);
    assert_eq!(stderr(&output), "");
    assert_eq!(listed(&sandbox, &["--since", "1d"]), ["key", "new"]);
    assert_eq!(listed(&sandbox, &["--since", "1d", "--names"]), ["key", "new"]);
    assert_eq!(listed(&sandbox, &["--since", "100years"]), ["key", "new", "old"]);

    let none = stderr(&sandbox.output(&["ls", "--since", "1d", "old"]));
    assert!(none.contains("no locks were used within 1day with the prefix \"old\""), "{none}");
}

/// Runs the numbers in `items` as the batch `prefix`. Only 13 fails.
fn run_batch(sandbox: &Sandbox, prefix: &str, items: RangeInclusive<u32>) {
    let script = r#"seq "$2" "$3" | "$0" each -j2 --max-attempts 1 "$1" -- test {} != 13"#;
    let (first, last) = (items.start().to_string(), items.end().to_string());
    let leaselock = env!("CARGO_BIN_EXE_leaselock");
    let arguments = ["run", "runner", "--", "sh", "-c", script, leaselock, prefix, &first, &last];
    assert_code(&sandbox.output(&arguments), if items.contains(&13) { 123 } else { 0 });
}

#[test]
fn summaries_of_a_batch_change_no_output() {
    let sandbox = Sandbox::new();
    // The second call summarises the segment with the failed item too.
    run_batch(&sandbox, "job", 1..=60);
    run_batch(&sandbox, "job", 1..=60);
    assert_code(&sandbox.output(&["run", "job/7", "--", "true"]), 0);
    let outputs = || {
        let options: [&[&str]; 8] = [
            &[],
            &["--json"],
            &["--failed", "--names"],
            &["--failed", "--names", "--all"],
            &["--failed", "--json"],
            &["--once", "--json"],
            &["--all", "--json", "job/5"],
            &["--since", "1h", "--json", "job/5"],
        ];
        let mut outputs: Vec<_> = options.map(|it| sandbox.output(&[&["ls"], it].concat())).into();
        outputs.push(sandbox.output(&["show", "--json", "job"]));
        outputs
    };
    let with_summaries = outputs();
    let notes = stderr(&with_summaries[0]);
    assert!(notes.contains("1 free lock, 59 --once keys, 1 failed key"), "{notes}");
    assert!(stderr(&with_summaries[2]).contains("60 keys: 1 failed, 59 succeeded"));

    let record = sandbox.record("job/=batch");
    let text = record.text();
    assert!(text.contains(r#""summaries":""#) && !text.contains(r#""summaries":"""#), "{text}");
    record.write(text.replace("summaries", "other"));
    assert_eq!(outputs(), with_summaries);
}

#[test]
#[ignore = "needs an emulator"]
fn clock_that_is_a_day_ahead_hides_no_item_on_a_bucket() {
    let (sandbox, url) = (Sandbox::new(), Backend::Minio.fresh_url());
    let on_bucket = || leaselock(url.as_str(), sandbox.files());
    fs::write(sandbox.file("items"), "a\n").unwrap();
    let items = fs::File::open(sandbox.file("items")).unwrap();
    let each = on_bucket().args(["each", "job", "--", "false"]).stdin(items).output().unwrap();
    assert_code(&each, 123);

    let ls = on_bucket().arg("ls").env("LEASELOCK_TEST_CLOCK", "93600000 0").output().unwrap();
    let notes = stderr(&ls);
    assert!(notes.contains("1 failed key") && !notes.contains("not read"), "{notes}");
}

#[test]
fn only_plain_ls_skips_the_old_items_of_a_batch() {
    let sandbox = Sandbox::new();
    run_batch(&sandbox, "job", 11..=14);
    for name in ["job/11", "job/12", "job/13", "runner"] {
        backdate(&sandbox, name);
    }

    let notes = stderr(&sandbox.output(&["ls"]));
    assert!(notes.contains("not shown: 1 free lock, 1 --once key (add --all)"), "{notes}");
    assert!(notes.contains("not read: 3 records of batches over 25 hours old"), "{notes}");
    assert_eq!(listed(&sandbox, &["--failed"]), ["job/13"]);
    for option in ["--all", "--once", "--failed"] {
        let output = sandbox.output(&["ls", option]);
        assert!(stdout(&output).contains("job/13") && !stderr(&output).contains("not read"));
    }
}
