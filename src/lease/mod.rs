//! A lease that this process holds: its guard, and when it is over for that guard.

pub(crate) mod guard;
pub(crate) mod options;
pub(crate) mod state;
