//! What the command tells its caller: results on stdout, messages and questions on stderr, and the
//! exit code.
//!
//! Every process of the command uses these modules. The watchdog prints only after the supervisor
//! has died; until then it sends its messages to the supervisor.

pub(crate) mod exit;
pub(crate) mod format;
pub(crate) mod question;
pub(crate) mod read_progress;
pub(crate) mod screen;
pub(crate) mod spinner;
pub(crate) mod stderr;
pub(crate) mod stdout;

pub(crate) use leaselock::redact;
