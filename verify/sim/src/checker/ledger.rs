//! What the checker remembers of a run, as plain data. The modules above fill it in and judge by
//! it.

pub(super) mod batch;
pub(super) mod history;
pub(super) mod keys;
pub(super) mod locks;
pub(super) mod table;
pub(super) mod tickets;
pub(super) mod users;
