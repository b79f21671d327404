//! Options of `break`, `forget`, `resize` and `retire`, which change a record without holding it.
//!
//! The doc comments of fields are the text of `--help`.

use clap::{ArgGroup, Args};
use leaselock::FencingToken;

use super::values::token;

#[derive(Args, Clone, Debug)]
#[command(group = ArgGroup::new("sure").args(["expect_token", "force"]))]
pub(crate) struct BreakArgs {
    /// The name of the lock or key
    #[arg(value_name = "LOCK")]
    pub(crate) lock: String,
    /// Break only the holder with this token, from `show`
    ///
    /// Threads of one process can pass a lease on without telling the store, so this can still hit
    /// a later holder in that process. Where that is possible, --now is refused with this option.
    #[arg(long, value_name = "T", value_parser = token)]
    pub(crate) expect_token: Option<FencingToken>,
    /// Break whoever holds the lock, without asking
    ///
    /// If the lock's record is unreadable, this replaces it, and the lock is free immediately, even
    /// if a newer leaselock or another tool holds it. If nobody holds the lock, it empties the
    /// queue, where a dead job can block others for up to a minute. Live jobs rejoin the queue.
    #[arg(long)]
    pub(crate) force: bool,
    /// Free the lock now; only if the holder is dead
    ///
    /// A live holder would keep running and overlap with the next one.
    #[arg(long)]
    pub(crate) now: bool,
    /// The reason, for the history
    #[arg(long, value_name = "TEXT")]
    pub(crate) reason: Option<String>,
}

#[derive(Args, Debug)]
#[command(group = ArgGroup::new("sure").args(["expect_token", "force"]))]
pub(crate) struct ForgetArgs {
    /// A key of `run --once` or `hold --once`, or PREFIX/ITEM of `each`
    #[arg(value_name = "KEY")]
    pub(crate) key: String,
    /// Erase only the run with this token, from `show`
    ///
    /// If a later run has succeeded by now, nothing changes. For a key that has failed, pass the
    /// token of its last failure.
    #[arg(long, value_name = "T", value_parser = token)]
    pub(crate) expect_token: Option<FencingToken>,
    /// Erase whatever is recorded, without asking
    #[arg(long)]
    pub(crate) force: bool,
    /// The reason, for the history
    #[arg(long, value_name = "TEXT")]
    pub(crate) reason: Option<String>,
}

#[derive(Args, Debug)]
pub(crate) struct ResizeArgs {
    /// The name of a semaphore, as in `run --limit`
    #[arg(value_name = "LOCK")]
    pub(crate) lock: String,
    /// The new number of permits, 1 to 65536
    #[arg(value_name = "M")]
    pub(crate) limit: u32,
}

#[derive(Args, Debug)]
pub(crate) struct RetireArgs {
    /// The key of `run --once-per`
    #[arg(value_name = "NAME")]
    pub(crate) name: String,
}
