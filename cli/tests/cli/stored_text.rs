//! Tests that no record can make the CLI panic or print a control character. Records are untrusted,
//! because any client of the store can write them.

use std::fs;
use std::path::Path;

use serde_json::Value;

use crate::support::{Sandbox, stderr, stdout};

/// A CMD that prints the variables derived from the record. It fails if they can't be passed to it.
const CHILD: &str = "env | grep -A1 ^LEASELOCK_PREVIOUS";

/// Creates a store with a record for each file in the fuzzer's corpus, named after the file. Also
/// returns the names.
fn store_with_corpus() -> (Sandbox, Vec<String>) {
    let sandbox = Sandbox::new();
    let corpus = Path::new(env!("CARGO_MANIFEST_DIR")).join("../verify/fuzz/corpus/record_decode");
    let mut names = Vec::new();
    for file in fs::read_dir(corpus).unwrap() {
        let file = file.unwrap();
        // Skip files that aren't UTF-8. They aren't JSON, and many of the text files cover that
        // case.
        let Ok(text) = fs::read_to_string(file.path()) else { continue };
        let name = file.file_name().into_string().unwrap();
        sandbox.record(&name).write(text);
        names.push(name);
    }
    (sandbox, names)
}

/// Runs the CLI, checks that it neither crashes nor prints control characters, and returns its
/// output. It may reject the record with any ordinary error.
#[track_caller]
fn printed_safely(sandbox: &Sandbox, arguments: &[&str]) -> String {
    let output = sandbox.output(arguments);
    let printed = stdout(&output) + &stderr(&output);
    let has_crashed = matches!(output.status.code(), None | Some(70 | 101 | 126));
    assert!(!has_crashed && !printed.contains("panicked"), "{arguments:?}: {output:?}");

    let has_control = printed.contains(|it: char| it.is_control() && it != '\n');
    // In the corpus, injected line breaks are followed by "forged".
    assert!(!has_control && !printed.contains("\nforged"), "{arguments:?}: {printed:?}");
    printed
}

#[test]
fn no_record_of_the_corpus_harms_the_command() {
    let (sandbox, names) = store_with_corpus();
    let run = |arguments: &[&str]| printed_safely(&sandbox, arguments);
    let mut printed = run(&["ls", "--all"]) + &run(&["history", "--since", "36500d"]);

    let listing = stdout(&sandbox.output(&["ls", "--all", "--json"]));
    let records: Vec<Value> = listing.lines().map(|it| serde_json::from_str(it).unwrap()).collect();
    assert_eq!(records.len(), names.len());
    let accepted: Vec<_> = records.iter().filter(|it| it["state"] != "unreadable").collect();
    assert!(accepted.len() >= 20, "only {} records are valid", accepted.len());

    for record in accepted {
        let name = record["name"].as_str().unwrap();
        printed += &run(&["show", name]);
        printed += &run(&["history", name]);
        printed += &run(&["status", name]);
        printed += &run(&["status", "--html", "--succeeded-within", "1d", name]);
        printed += &run(&["-v", "run", "--once", "--no-wait", name, "--", "sh", "-c", CHILD]);
        printed += &run(&["run", "--no-wait", name, "--", "sh", "-c", CHILD]);
    }
    for expected in
        ["1970-01-01T00:00:00Z", "9999-12-31", "LEASELOCK_PREVIOUS=\u{fffd}", "not run again"]
    {
        assert!(printed.contains(expected), "no record has led to {expected:?}");
    }
}

#[test]
fn stored_text_is_no_command_of_a_ci_runner() {
    const NAME: &str = "::warning::MARK ##[error]MARK";
    const TEXT: &str = "A title that is long enough to be wrapped, and then ::warning::MARK \
                        ##vso[task.complete]MARK \u{202e}MARK";
    let sandbox = Sandbox::new();
    let job = ["run", "--once-per", "3650d", "--timezone", "UTC", "--keep-stderr", "--owner", TEXT];
    let script = [NAME, "--", "sh", "-c", r#"echo "$0" >&2; false"#, TEXT];
    let failed = sandbox.output(&[&job[..], &script].concat());
    assert!(stderr(&failed).contains(TEXT), "the job's own output was changed: {failed:?}");
    assert_eq!(stdout(&sandbox.output(&["ls", "--failed", "--names"])), format!("{NAME}\n"));
    let acquire = ["acquire", "--ttl", "1h", "--owner", TEXT, "--note", TEXT, NAME];
    assert!(sandbox.output(&acquire).status.success());

    for arguments in [
        &["ls", "--all"][..],
        &["show", NAME],
        &["history", NAME],
        &["history", "--since", "1d"],
        &["status"],
        &["-v", "run", "--no-wait", NAME, "--", "true"],
        &["break", "--force", "--now", NAME],
        &["forget", "--force", NAME],
    ] {
        let printed = printed_safely(&sandbox, arguments);
        assert!(printed.contains("MARK"), "{arguments:?}: {printed}");
        for marker in ["##[", "##vso[", "\u{202e}"] {
            assert!(!printed.contains(marker), "{arguments:?}: {printed}");
        }
        let is_command = |line: &str| line.trim_start().starts_with("::warning");
        assert!(!printed.lines().any(is_command), "{arguments:?}: {printed}");
    }

    assert_eq!(stdout(&sandbox.output(&["ls", "--all", "--names"])), format!("{NAME}\n"));
    assert_eq!(sandbox.show(NAME)["name"], NAME);
}
