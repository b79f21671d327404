//! Support for programs that don't use `async`.
//!
//! There is no separate blocking API. Requests and timers run on the library's own runtime, so its
//! futures work on any executor, including one that just parks the thread until the future is
//! woken.

use crate::lease::state::mark_as_blocking;

/// Blocks the current thread until one of the library's futures completes.
///
/// Leases are still renewed in a program that only blocks, because requests and renewals run on the
/// library's own thread. Calls to `block_on` may be nested.
///
/// In async code, use `.await` instead, because `block_on` would block the executor. This function
/// doesn't work with a store opened with [`TaskRuntime::Current`](crate::TaskRuntime::Current).
///
/// ```
/// use leaselock::block_on;
///
/// # fn main() -> leaselock::Result<()> {
/// let store = block_on(leaselock::open("memory:///"))?;
/// let guard = block_on(store.lock("etl/nightly").acquire())?;
/// for part in 0..10 {
///     guard.check()?; // an error once the lease is lost
///     println!("part {part} under token {}", guard.token());
/// }
/// block_on(guard.release())?;
/// # Ok(())
/// # }
/// ```
pub fn block_on<T>(future: impl Future<Output = T>) -> T {
    // Keeps another thread's shutdown from releasing the guards that this call acquires.
    let _blocking = mark_as_blocking();
    // Unlike the tokio and `futures` executors, pollster doesn't panic on nested calls.
    pollster::block_on(future)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn calls_can_be_nested() {
        assert_eq!(block_on(async { block_on(async { 7 }) }), 7);
    }
}
