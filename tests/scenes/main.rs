//! Large scenes in virtual time, each of which prints a figure of speed or cost and asserts its bound.
//! `./test long` runs them, and `cargo test --test scenes -- --include-ignored --nocapture` shows
//! the figures.
//!
//! A bound follows from what the store allows, from a figure in the documents, or from what the
//! library achieved when the scene was written. Each scene says which. `benches/` measures similar
//! scenes at a larger scale, but bounds none of them. The large batches of `each` and the crowd
//! that checks a store share much with small tests, so they are in `tests/it`, marked `slow`.

mod hand_offs;
mod large_store;
mod lock_all;
mod payments;
mod turns;

use std::time::Duration;

use leaselock_test_support::clock::VirtualClock;
use leaselock_test_support::world::{World, one_way_to_a_cloud};

/// A world whose reads take 25 ms, and all other requests 60 ms.
fn cloud() -> World {
    let world = World::with_clock(VirtualClock::precise());
    world.bucket.delay_each_way(&world.clock, one_way_to_a_cloud);
    world
}

fn mean(times: &[Duration]) -> Duration {
    times.iter().sum::<Duration>() / times.len() as u32
}
