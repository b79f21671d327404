//! A strict record read, for callers that must not mistake an unreadable record for an empty one.

use proto::types::error::{Error, ErrorKind, Result};

use crate::inspect::LockInfo;
use crate::lock::Lock;

/// Like [`Lock::inspect`], but fails if the record is unreadable. Such a record would otherwise
/// appear to have no holder and no history.
pub(crate) async fn inspect_readable(lock: &Lock) -> Result<LockInfo> {
    let info = lock.inspect().await?;
    if let (Some(problem), Some(hint)) = (&info.problem, &info.problem_hint) {
        let message = format!("the record of {:?} is unreadable: {problem}", info.name);
        return Err(Error::new(ErrorKind::UnreadableRecord, message).with_hint(hint));
    }
    Ok(info)
}
