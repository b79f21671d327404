//! The parts of `./test bucket` that need raw requests, without the library's retries and pacing.
//!
//! `run.py` runs this program with `LEASELOCK_TEST_BUCKET` set to the URL of a fresh prefix. Each
//! measurement prints its section of the report in Markdown. Errors go to stderr and may quote a
//! signed URL, so `run.py` redacts them.

#![allow(clippy::disallowed_methods, reason = "measures a real store in real time")]

use std::process::ExitCode;

use leaselock_test_support::emulators::Backend;

use crate::prefix::{Result, TestPrefix};

mod latencies;
mod prefix;
mod profile;
mod response_watch;
mod stalls;
mod write_limit;

const USAGE: &str =
    "usage: LEASELOCK_TEST_BUCKET=URL leaselock-bucket profile|latencies|stalls|write-limit|clean";

#[tokio::main(flavor = "current_thread")]
async fn main() -> ExitCode {
    match run().await {
        Ok(text) => {
            println!("{text}");
            ExitCode::SUCCESS
        }
        Err(error) => {
            eprintln!("leaselock-bucket: {error}");
            ExitCode::FAILURE
        }
    }
}

async fn run() -> Result<String> {
    let url = Backend::Bucket.url().ok_or(USAGE)?;
    let (prefix, cloud) = (TestPrefix::open(&url)?, profile::cloud_of(&url));
    match std::env::args().nth(1).as_deref() {
        Some("profile") => profile::compare(&prefix, cloud).await,
        Some("latencies") => latencies::measure(&prefix).await,
        Some("stalls") => stalls::measure(&prefix).await,
        Some("write-limit") => write_limit::measure(&prefix, cloud).await,
        Some("clean") => Ok(format!("deleted {} objects", prefix.delete_all().await?)),
        _ => Err(USAGE.into()),
    }
}
