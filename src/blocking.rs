//! The library in programs without `async`.
//!
//! There is no blocking copy of the API. The library's futures work on any executor, because their
//! requests and timers run in the library's own runtime. So it is enough to park the thread until
//! they are woken.

/// Blocks the current thread until one of the library's futures completes.
///
/// A program that only blocks still keeps its leases, because requests and renewals run on the
/// library's own thread. Code within the future may call `block_on` again.
///
/// In async code, use `.await` instead: `block_on` would block the executor. It does not work with
/// a store that was opened with [`TaskRuntime::Current`](crate::TaskRuntime::Current).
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
    // Unlike the executors of tokio and `futures`, pollster does not panic when calls are nested.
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
