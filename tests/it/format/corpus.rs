//! Runs each fuzz target's checks on its corpus.

use std::fs;
use std::path::Path;

use crate::checks;

/// Runs `check` on every input in `target`'s corpus.
fn replay(target: &str, check: fn(&[u8])) {
    let corpus = Path::new(env!("CARGO_MANIFEST_DIR")).join("verify/fuzz/corpus").join(target);
    let mut inputs = 0;
    for entry in fs::read_dir(&corpus).expect("there is a corpus") {
        let path = entry.expect("is readable").path();
        eprintln!("{}", path.display());
        check(&fs::read(&path).expect("is readable"));
        inputs += 1;
    }
    assert!(inputs >= 10, "only {inputs} inputs for {target}");
}

#[test]
fn record_decode_passes_its_corpus() {
    replay("record_decode", checks::record_decode);
}

#[test]
fn store_url_passes_its_corpus() {
    replay("store_url", checks::store_url);
}

#[test]
fn lock_name_passes_its_corpus() {
    replay("lock_name", checks::lock_name);
}

#[test]
fn http_date_passes_its_corpus() {
    replay("http_date", checks::http_date);
}
