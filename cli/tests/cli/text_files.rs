//! Tests lists, configuration files, handles and other text as Windows, spreadsheets and editors
//! save them, and the limits on their size.

use std::fs::{self, File};
use std::io::Write;
use std::process::{Output, Stdio};

use serde_json::json;

use crate::support::{Sandbox, assert_code, finish, stderr, stdout, under, wait_for};

fn little_endian(text: &str) -> Vec<u8> {
    text.encode_utf16().flat_map(u16::to_le_bytes).collect()
}

fn big_endian(text: &str) -> Vec<u8> {
    text.encode_utf16().flat_map(u16::to_be_bytes).collect()
}

/// Returns `text` with CRLF and a byte order mark, in each encoding that we accept.
fn as_windows_saves(text: &str) -> [Vec<u8>; 3] {
    let marked = format!("\u{feff}{}", text.replace('\n', "\r\n"));
    [little_endian(&marked), big_endian(&marked), marked.into_bytes()]
}

fn with_stdin(sandbox: &Sandbox, arguments: &[&str], input: &[u8]) -> Output {
    fs::write(sandbox.file("stdin"), input).unwrap();
    finish(sandbox.leaselock(arguments).stdin(File::open(sandbox.file("stdin")).unwrap()))
}

/// Runs `each` with a command that prints its item and a `|`.
fn each(sandbox: &Sandbox, options: &[&str], list: &[u8]) -> Output {
    with_stdin(sandbox, &[&["each"], options, &["job", "--", "printf", "%s|"]].concat(), list)
}

#[track_caller]
fn assert_ran(output: &Output, items: &[&str]) {
    assert_code(output, 0);
    let printed = stdout(output);
    let mut ran: Vec<_> = printed.split_terminator('|').collect();
    ran.sort_unstable();
    assert_eq!(ran, items);
}

#[test]
fn list_has_the_same_items_however_it_is_saved() {
    let clean = "Köln\nKäln\n";
    let others = ["Köln\r\nKäln\r\n\x1a", "Köln\nKäln\x1a", " \nKöln\n\t\u{a0}\r\nKäln\n  "];
    for list in as_windows_saves(clean).into_iter().chain(others.map(Vec::from)) {
        let sandbox = Sandbox::new();
        assert_ran(&each(&sandbox, &[], &list), &["Käln", "Köln"]);
        assert_ran(&each(&sandbox, &[], clean.as_bytes()), &[]);
    }
}

#[test]
fn damaged_list_is_refused_before_anything_runs() {
    let sandbox = Sandbox::new();
    let marked = as_windows_saves("a\n");
    let mut lists: Vec<_> = marked.iter().map(|file| file.repeat(2)).collect();
    lists.extend([
        [&marked[2][..], &marked[0]].concat(),
        b"a\rb\r".into(),
        b"a\r\r\nb\r\r\n".into(),
        b"a\r\n\x1ab\r\n".into(),
        b"a\nK\xf6ln\n".into(),
        b"\xef\xbb\xbfa\nK\xf6ln\n".into(),
        "a\nK\u{fffd}ln\n".into(),
        [&marked[0][..], b"\x00\xd8"].concat(),
        [&marked[0][..], b"b"].concat(),
        little_endian("a\nb\n"),
        big_endian("a\nb\n"),
    ]);
    for list in lists {
        let output = each(&sandbox, &[], &list);
        assert_eq!(output.status.code(), Some(64), "{list:?}");
    }
    assert!(sandbox.stored().is_empty());
}

#[test]
fn utf_16_does_not_run_letter_by_letter_with_null_separators() {
    let sandbox = Sandbox::new();
    let latin = ["S1\nS2\n", "S1\r\nS2", "a.csv", "ab\0cd\0", "\u{feff}ab"];
    for text in latin.into_iter().chain(["да1\nнет2\n", "it’s.csv", "Łodz\0Bonn\0"]) {
        for list in [little_endian(text), big_endian(text)] {
            let output = each(&sandbox, &["-0"], &list);
            assert_eq!(output.status.code(), Some(64), "{list:?}");
        }
    }
    assert!(sandbox.stored().is_empty());
}

#[test]
fn null_separated_items_keep_every_byte() {
    let sandbox = Sandbox::new();
    let odd = "\u{feff}a\0 \0b\r\0\u{fffd}\0c\x1a".as_bytes();
    assert_ran(&each(&sandbox, &["-0"], odd), &[" ", "b\r", "c\x1a", "\u{feff}a", "\u{fffd}"]);
    assert_ran(&each(&sandbox, &["-0"], b"a\0b\0_\0\0"), &["_", "a", "b"]);
    assert_ran(&each(&sandbox, &["-0"], b".\0"), &["."]);
}

#[test]
fn list_of_only_a_mark_completes_no_outer_run() {
    let program = env!("CARGO_BIN_EXE_leaselock");
    for list in as_windows_saves("") {
        let arguments = ["run", "--once", "outer", "--", program, "each", "job", "--", "true"];
        assert_code(&with_stdin(&Sandbox::new(), &arguments, &list), 122);
    }
}

/// Pipes the output of `source` to `each`, which may use 1 GB of memory.
fn assert_refused_in_bounded_memory(source: &str, options: &str) {
    let sandbox = Sandbox::new();
    let script = format!(r#"ulimit -v 1000000; {source} | "$0" each {options} job -- true"#);
    assert_code(&finish(&mut under(&sandbox, &["sh", "-c", &script], &[])), 64);
    assert!(sandbox.stored().is_empty());
}

#[test]
fn endless_item_is_refused() {
    assert_refused_in_bounded_memory("cat /dev/zero", "");
    assert_refused_in_bounded_memory("yes abc", "-0");
}

#[test]
#[ignore = "slow"]
fn endless_list_is_refused() {
    assert_refused_in_bounded_memory("yes abc", "");
    assert_refused_in_bounded_memory("yes ''", "");
    assert_refused_in_bounded_memory("yes $(printf %05000d 1)", "");
    assert_refused_in_bounded_memory("cat /dev/zero", "-0");
}

fn config(sandbox: &Sandbox, contents: &[u8]) -> Output {
    fs::write(sandbox.file("config"), contents).unwrap();
    sandbox.output(&["--config", "config", "config"])
}

#[test]
fn configuration_is_the_same_however_it_is_saved() {
    let (sandbox, text) = (Sandbox::new(), "# Köln\nttl = '77s'\n");
    let clean = stdout(&config(&sandbox, text.as_bytes()));
    assert!(clean.contains("77s"), "{clean}");
    for contents in as_windows_saves(text) {
        assert_eq!(stdout(&config(&sandbox, &contents)), clean);
    }
}

#[test]
fn unreadable_configuration_is_refused_with_its_line_or_the_limit() {
    let sandbox = Sandbox::new();
    // The limit falls inside a letter.
    let large = format!("##{}", "ö".repeat(40_000));
    for (contents, cause) in [(&b"\n\n# K\xf6ln\n"[..], "line 3"), (large.as_bytes(), "64 KiB")] {
        let output = config(&sandbox, contents);
        assert_code(&output, 78);
        assert!(stderr(&output).contains(cause), "{output:?}");
    }
}

#[test]
fn handle_releases_its_lock_however_it_is_saved() {
    let sandbox = Sandbox::new();
    for form in 0..3 {
        assert_code(&sandbox.output(&["acquire", "-n", "--ttl", "1h", "--handle", "h", "x"]), 0);
        let handle = fs::read_to_string(sandbox.file("h")).unwrap();
        fs::write(sandbox.file("h"), &as_windows_saves(&handle)[form]).unwrap();
        assert_code(&sandbox.output(&["release", "--handle", "h"]), 0);
        assert_eq!(sandbox.state("x"), "free");
    }
}

#[test]
fn holder_id_may_come_from_a_marked_file() {
    let sandbox = Sandbox::new();
    let id = stdout(&sandbox.output(&["acquire", "--ttl", "1h", "x"]));
    let id = format!("\u{feff}{}\r", id.trim());
    assert_code(&sandbox.output(&["release", "x", "--holder", &id]), 0);
    assert_eq!(sandbox.state("x"), "free");
}

#[test]
fn fingerprint_is_the_same_with_or_without_a_mark() {
    let (clean, marked) = (r#"{"cents":5}"#, "\u{feff}{ \"cents\": 5 }\r");
    for (first, second) in [(clean, marked), (marked, clean)] {
        let sandbox = Sandbox::new();
        let pay =
            |text| sandbox.output(&["run", "--once", "--fingerprint", text, "k", "--", "true"]);
        assert_code(&pay(first), 0);
        assert_code(&pay(second), 0);
        assert_code(&pay("\u{feff}{\"cents\":6}"), 65);
    }
}

#[test]
fn dead_if_accepts_the_answer_of_a_windows_program() {
    let sandbox = Sandbox::new();
    let acquire = ["acquire", "-n", "--ttl", "1h", "--dead-if", "cat answer", "x"];
    assert_code(&sandbox.output(&acquire), 0);
    for (text, code) in [("gone\n", 0), ("gone\nor not\n", 75)] {
        for answer in as_windows_saves(text) {
            fs::write(sandbox.file("answer"), answer).unwrap();
            assert_code(&sandbox.output(&acquire), code);
        }
    }
}

/// Starts `hold` for the name `k`, and writes `input` once it has printed the event `awaited`.
/// Returns its exit code. Its stdin stays open throughout.
fn hold(sandbox: &Sandbox, options: &[&str], awaited: &str, input: &[u8]) -> Option<i32> {
    let events = sandbox.file("events");
    let mut command = sandbox.leaselock(&[&["hold", "--ttl", "1h", "k"], options].concat());
    command.stdin(Stdio::piped()).stdout(File::create(&events).unwrap()).stderr(Stdio::null());
    let mut child = command.spawn().unwrap();
    wait_for(awaited, || fs::read_to_string(&events).unwrap().contains(awaited).then_some(()));
    child.stdin.as_ref().unwrap().write_all(input).unwrap();
    wait_for("the exit", || child.try_wait().unwrap()).code()
}

#[test]
fn hold_records_a_success_however_its_line_is_encoded() {
    let others = ["\u{feff}\n\u{feff}finish \"Köln\"\n", "finish \u{feff}\"Köln\"\n"];
    for input in as_windows_saves("finish \"Köln\"\n").into_iter().chain(others.map(Vec::from)) {
        let sandbox = Sandbox::new();
        assert_eq!(hold(&sandbox, &["--once"], "held", &input), Some(0));
        assert_eq!(sandbox.show("k")["done"]["result"], json!("Köln"), "{input:?}");
    }
}

#[test]
fn hold_reacts_to_a_line_that_is_shorter_than_a_mark() {
    let sandbox = Sandbox::new();
    assert_code(&sandbox.output(&["acquire", "--ttl", "1h", "k"]), 0);
    assert_eq!(hold(&sandbox, &[], "", b"x\n"), Some(75));
}
