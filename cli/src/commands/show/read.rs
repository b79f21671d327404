//! Reads what `show` reports about one name.

use leaselock::Store;
use leaselock::each::BatchInfo;
use leaselock::inspect::{LockInfo, LockState};
use serde::Serialize;

use crate::commands::batches::{self, Named};
use crate::output::exit::CliError;
use crate::output::format;

/// The `--json` output. A lock and a batch can share a name, but have no fields in common, so both
/// can be flattened into one object.
#[derive(Default, Serialize)]
pub(super) struct Shown {
    #[serde(flatten)]
    pub(super) info: Option<LockInfo>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) output: Option<String>,
    #[serde(flatten)]
    pub(super) batch: Option<BatchInfo>,
}

impl Shown {
    /// Reads the record and the batch called `name`, whichever exist.
    pub(super) async fn read(store: &Store, name: &str) -> Result<Self, CliError> {
        let mut shown = Self::default();
        match batches::resolve(store, name).await? {
            Named::Record(info) => {
                if info.state != LockState::Absent && batches::plan_of(store, name).await?.is_some()
                {
                    shown.batch = store.each(name).inspect().await?;
                }
                shown.output = output_of_last_failure(store, &info).await;
                shown.info = Some(*info);
            }
            Named::Batch(prefix) => shown.batch = store.each(prefix).inspect().await?,
        }
        Ok(shown)
    }
}

/// Reads the output stored by `--keep-stderr`. An error only causes a warning, because the record
/// is still worth showing.
async fn output_of_last_failure(store: &Store, info: &LockInfo) -> Option<String> {
    let token = info.last_failure()?.token;
    store.output(&info.name).read(token).await.unwrap_or_else(|error| {
        let cause = format::printable(&CliError::from(error).message);
        format::print_status(&format!("cannot read the output of the last failure: {cause}"));
        None
    })
}
