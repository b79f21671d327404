//! Writes to a file descriptor that other processes share, such as stdout, stderr or a pipe.

use std::os::fd::{AsFd, BorrowedFd};
use std::time::Duration;

use nix::errno::Errno;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sys::signal::{SigSet, SigmaskHow, Signal};

/// The smallest `PIPE_BUF` that POSIX allows. A ready pipe accepts this many bytes at once, without
/// blocking.
pub(crate) const MIN_PIPE_BUF: usize = 512;

/// Writes all of `text`, even if another program has made `output` non-blocking.
///
/// We use `poll` for the timeout rather than making `output` non-blocking, because the child shares
/// that flag with us.
///
/// # Errors
/// Fails with `ETIMEDOUT` if at any point `output` isn't ready within `timeout`.
pub(crate) fn write(
    output: BorrowedFd<'_>,
    text: &[u8],
    timeout: Option<Duration>,
) -> nix::Result<()> {
    let timeout = match timeout {
        Some(timeout) => timeout.try_into().unwrap_or(PollTimeout::ZERO),
        None => PollTimeout::NONE,
    };
    // A larger write could block despite the poll, which only matters if there's a timeout.
    let max_chunk = if timeout.is_none() { usize::MAX } else { MIN_PIPE_BUF };

    let mut rest = text;
    while !rest.is_empty() {
        let ready = poll(&mut [PollFd::new(output, PollFlags::POLLOUT)], timeout);
        // Timed out. If `poll` itself failed, go ahead and let the write decide.
        if ready == Ok(0) {
            return Err(Errno::ETIMEDOUT);
        }

        let chunk = &rest[..rest.len().min(max_chunk)];
        match with_sigttou_blocked(|| nix::unistd::write(output, chunk)) {
            Ok(written @ 1..) => rest = &rest[written..],
            // A signal interrupted us, or another process made `output` non-blocking. The reader is
            // still there, so poll again.
            Err(Errno::EINTR | Errno::EAGAIN) => {}
            // The reader has gone, as in `leaselock … 2>&1 | head`, or `output` accepts nothing for
            // some other reason. Retrying could loop forever.
            Ok(0) => return Err(Errno::EIO),
            Err(error) => return Err(error),
        }
    }
    Ok(())
}

/// Whether `output` is a pipe that its reader has closed. Checks without writing anything.
pub(crate) fn is_closed_pipe(output: impl AsFd) -> bool {
    // Linux reports a closed pipe as an error, and macOS as a hangup.
    let closed = PollFlags::POLLERR | PollFlags::POLLHUP;
    let mut ends = [PollFd::new(output.as_fd(), PollFlags::POLLHUP)];
    poll(&mut ends, PollTimeout::ZERO).is_ok()
        && ends[0].revents().is_some_and(|events| events.intersects(closed))
}

/// Whether both refer to the same file, as stdout and stderr do after `2>&1`.
pub(crate) fn is_same_file(one: impl AsFd, other: impl AsFd) -> bool {
    match (rustix::fs::fstat(one), rustix::fs::fstat(other)) {
        (Ok(one), Ok(other)) => (one.st_dev, one.st_ino) == (other.st_dev, other.st_ino),
        _ => false,
    }
}

/// Runs `call` with SIGTTOU blocked.
///
/// The terminal sends SIGTTOU to a background process that changes its settings, or that writes to
/// it under `stty tostop`. That would stop this process, and with it our renewals. While the signal
/// is blocked, the terminal allows the call instead. Only this thread's mask changes, and only
/// during the call.
pub(crate) fn with_sigttou_blocked<T>(call: impl FnOnce() -> nix::Result<T>) -> nix::Result<T> {
    let before = SigSet::from(Signal::SIGTTOU).thread_swap_mask(SigmaskHow::SIG_BLOCK)?;
    let result = call();
    before.thread_set_mask()?;
    result
}
