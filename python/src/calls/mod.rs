//! Runs the library's futures and streams for Python: for a thread or a greenlet that blocks, and
//! for an asyncio task that awaits.

pub(crate) mod call;
pub(crate) mod items;
pub(crate) mod wait;
