//! The library's integration tests. They share one binary, because separate binaries would each
//! link every cloud's client.

#![cfg_attr(
    windows,
    allow(dead_code, unused_imports, reason = "the tests of directories are missing")
)]

#[allow(dead_code, unreachable_pub, reason = "the fuzz targets' own library")]
#[path = "../../verify/fuzz/src/lib.rs"]
mod checks;

mod alerts;
mod architecture;
mod crowd;
mod faults;
mod format;
mod manual_time;
mod network;
mod primitives;
mod process;
mod real_time;
mod stores;
mod work;
