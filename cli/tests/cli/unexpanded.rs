//! Tests what the CLI adds to the library's check for variables that nothing expanded.

use std::fs;

use crate::support::{Sandbox, assert_code, objects, stderr};

#[test]
fn bare_variable_in_a_key_is_refused_unless_it_is_trusted() {
    let sandbox = Sandbox::new();
    let key = "backup/$DAY";
    for command in [
        &["run", "--once", key, "--", "true"][..],
        &["run", "--once-per=1h", key, "--", "true"],
        &["hold", "--once", key],
        &["each", key, "--", "true"],
        &["each", "--dry-run", key, "--", "true"],
    ] {
        let refused = sandbox.output(command);
        assert_code(&refused, 64);
        assert!(stderr(&refused).contains("--trust-key"), "{}", stderr(&refused));
    }
    assert!(sandbox.stored().is_empty());

    assert_code(&sandbox.output(&["run", "--once", "--trust-key", key, "--", "true"]), 0);
    assert_eq!(sandbox.state(key), "done");
    assert_code(&sandbox.output(&["forget", "--force", key]), 0);

    assert_code(&sandbox.output(&["run", "--once", "sync/$web/a", "--", "true"]), 0);
    assert_code(&sandbox.output(&["run", "lock/$DAY", "--", "true"]), 0);
}

#[test]
fn store_with_a_variable_is_refused_and_its_encoded_url_reaches_the_directory() {
    let sandbox = Sandbox::new();
    let directory = sandbox.file("${STAGE}");
    fs::create_dir(&directory).unwrap();
    let url = format!("file://{}", directory.display());

    let refused = sandbox.output(&["--store", &url, "run", "--once", "job", "--", "true"]);
    assert_code(&refused, 64);
    assert!(stderr(&refused).contains("%24"), "{}", stderr(&refused));

    // The inner command gets the store from the outer one.
    let url = url.replace('$', "%24");
    let inner = [env!("CARGO_BIN_EXE_leaselock"), "run", "inner", "--", "true"];
    assert_code(&sandbox.output(&[&["--store", &url, "run", "job", "--"], &inner[..]].concat()), 0);
    let inner_record = objects(&directory).into_iter().find(|key| key.contains("inner"));
    assert!(inner_record.is_some(), "{:?}", objects(&directory));
}
