//! Checks the CLI's layering by reading the imports in its source files.

use std::path::Path;

use leaselock_test_support::imports::Imports;

/// The directories in `src/`, highest layer first. Each may import only itself and lower layers.
const LAYERS: &[&str] = &[
    "commands",
    "supervisor",
    "watchdog",
    "acquire",
    "config",
    "args",
    "sys",
    "programs",
    "output",
    "clock",
];

fn imports() -> Imports {
    Imports::read(&Path::new(env!("CARGO_MANIFEST_DIR")).join("src"))
}

#[test]
fn each_folder_imports_only_lower_folders() {
    assert_eq!(imports().upward(LAYERS), [""; 0]);
}

#[test]
fn files_import_each_other_without_a_circle() {
    assert_eq!(imports().in_circles(), [""; 0]);
}
