//! A smoke test that runs the CLI once. It's a separate test binary, so that the short suite of
//! `./test` doesn't have to build the CLI's other tests.

#![cfg(unix)]

use std::process::Command;

#[test]
fn run_holds_the_lock_while_its_command_runs() {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let program = env!("CARGO_BIN_EXE_leaselock");
    // The inner run starts with an empty environment, and must find the lock busy.
    let script = r#"echo "token $LEASELOCK_TOKEN"; env -i "$0" --store "$1" run -n demo -- true; echo "inner $?""#;
    let store = format!("file://{}", directory.path().display());

    let mut command = Command::new(program);
    command.env_clear().env("PATH", std::env::var_os("PATH").expect("is set"));
    command.env("LEASELOCK_CONFIG", "");
    command.args(["--store", &store, "run", "demo", "--", "sh", "-c", script, program, &store]);
    let output = command.output().expect("starts");

    assert!(output.status.success(), "{output:?}");
    let printed = String::from_utf8_lossy(&output.stdout);
    let (token, inner) = printed.split_once('\n').expect("has two lines");
    let token = token.strip_prefix("token ").expect("comes first");
    assert!(token.parse::<u64>().is_ok(), "{output:?}");
    assert_eq!(inner, "inner 75\n", "the lock is busy: {output:?}");
}
