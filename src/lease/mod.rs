//! A lease that this process holds: its state, its renewal, its end.

pub(crate) mod cache;
pub(crate) mod cleanup;
pub(crate) mod context;
pub(crate) mod first_token;
pub(crate) mod guard;
pub(crate) mod host;
pub(crate) mod options;
pub(crate) mod renewal;
pub(crate) mod state;
pub(crate) mod ticket_object;
pub(crate) mod under_session;
pub(crate) mod writer;
