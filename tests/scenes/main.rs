//! Large scenarios ("scenes") in virtual time. Each measures speed or cost, prints the figure, and
//! asserts a bound on it.
//!
//! `./test long` runs them. To see the figures, run
//! `cargo test --test scenes -- --include-ignored --nocapture`.
//!
//! Each scene says where its bound comes from: what the store allows, a figure in the
//! documentation, or what the library achieved when the scene was written.
//!
//! `benches/` measures similar scenes at a larger scale, but asserts no bounds. The tests for large
//! `each` batches and for many processes running the store check share a lot of code with small
//! tests, so they are in `tests/it`, marked `slow`.

mod crowded_record;
mod hand_offs;
mod large_store;
mod lock_all;
mod payments;
mod turns;

use std::time::Duration;

use leaselock_test_support::clock::VirtualClock;
use leaselock_test_support::world::{World, one_way_to_a_cloud};

/// Returns a world in which reads take 25 ms and all other requests take 60 ms.
fn cloud() -> World {
    let world = World::with_clock(VirtualClock::precise());
    world.bucket.delay_each_way(&world.clock, one_way_to_a_cloud);
    world
}

fn mean(times: &[Duration]) -> Duration {
    times.iter().sum::<Duration>() / times.len() as u32
}
