//! Tests that the jobs of `each` share one run of a `credential_process`.

use super::*;

#[test]
fn jobs_of_each_share_the_output_or_the_failure_of_a_credential_process() {
    for code in [0, 1] {
        // The store reports a missing bucket, which ends the call without a second fetch.
        let server = Server::answering(404, "<Error><Code>NoSuchBucket</Code></Error>");
        let sandbox = Sandbox::new();
        let arguments = ["each", "--jobs", "16", "x", "--", "true"];
        let mut command = with_credential_process(&sandbox, &server, &["env"], &arguments, code);
        let (script, runs, items) =
            (sandbox.file("keys"), sandbox.file("runs"), sandbox.file("in"));
        let keys = fs::read_to_string(&script).unwrap();
        fs::write(&script, format!("echo run >> '{}'\n{keys}", runs.display())).unwrap();
        fs::write(&items, (0..16).map(|item| format!("{item}\n")).collect::<String>()).unwrap();

        let output = finish(command.stdin(fs::File::open(&items).unwrap()));
        assert!(!output.status.success());
        assert_eq!(fs::read_to_string(&runs).unwrap(), "run\n", "{}", stderr(&output));
        let heads = server.heads.lock().unwrap();
        let signed = heads.iter().filter(|head| head.contains("credential=printed/")).count();
        assert!(if code == 0 { signed > 0 } else { heads.is_empty() }, "{heads:?}");
    }
}
