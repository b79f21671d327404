//! Code shared by this package's binaries.

// Include the files by path instead of depending on their crate. That crate's other modules need
// the current library's internals, but `crowds` must also build against older commits.
#[path = "../tests/support/src/bucket/mod.rs"]
pub mod bucket;
