//! The checker's record of a run, as plain data. The other checker modules fill it in and base
//! their checks on it.

pub(super) mod batch;
pub(super) mod history;
pub(super) mod keys;
pub(super) mod locks;
pub(super) mod repairs;
pub(super) mod table;
pub(super) mod tickets;
pub(super) mod users;
