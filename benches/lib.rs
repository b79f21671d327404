//! What the programs of this package share.

// We include the files instead of depending on their crate, whose other modules need the internals
// of today's library. `crowds` must also build with the library of an older commit.
#[path = "../tests/support/src/bucket/mod.rs"]
pub mod bucket;
