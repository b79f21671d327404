//! Checks `LocalFileSystem` and prints the findings. It fails because it doesn't support
//! conditional updates.
//!
//! `cargo run -p leaselock-check --example check_store`

use leaselock_check::{Check, Depth};
use object_store::local::LocalFileSystem;

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let root = tempfile::tempdir()?;
    let store = LocalFileSystem::new_with_prefix(root.path())?;
    for finding in Check::new(&store, "scratch".into()).run(Depth::Report).await.findings {
        println!("{:<10} {:<40} {}", finding.verdict.as_str(), finding.check, finding.seen);
    }
    Ok(())
}
