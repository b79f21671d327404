//! Options and report types for [`Store::prune`](crate::Store::prune), which deletes records that
//! are no longer needed.

// A pruning run checks the store and then walks a listing. Objects that the listing shows to be
// recent are skipped. The `Pruner` reads each remaining object and decides from that read alone.
//
// A run takes no lock and persists no state, so it can stop at any point, and several can run
// concurrently. Once it has processed an object, it keeps nothing but the counts.

mod options;
mod pruner;
mod report;

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use futures::TryStreamExt;
use leaselock_io::runtime::log_queue::{displayed, log_later};
use leaselock_io::runtime::mutex::Mutex;
use object_store::ObjectMeta;
use object_store::path::Path;
pub use proto::protocol::prune::KeptReason;
use proto::types::error::{Error, ErrorKind, Result};

pub use crate::admin::prune::options::PruneOptions;
use crate::admin::prune::pruner::Pruner;
use crate::admin::prune::report::PruneOutcome;
pub use crate::admin::prune::report::{PruneProgress, PruneReport, PrunedKind};
use crate::driver::client::Client;
use crate::storage::key::OwnObject;
use crate::storage::{ListedRecord, is_blocked_by_snapshots, key, may_lack_permission};

const PERMISSIONS: &str = "pruning needs permission to list and read objects, to delete records \
     conditionally, and to write and delete below `.leaselock/`";

/// Prunes the names that start with `prefix`. The work runs in a library task.
pub(crate) async fn run(
    client: &Arc<Client>,
    prefix: &str,
    options: &PruneOptions,
) -> Result<PruneReport> {
    let rules = options.check()?;
    let is_dry_run = options.is_dry_run();
    client.ensure_open()?;
    let progress = options.progress_view();
    progress.begin(is_dry_run);

    // Run the check in its own task, so that it deletes its scratch objects even if this future is
    // dropped.
    let store = Arc::clone(&client.store);
    let check = client.call(Box::pin(async move { store.check_deletion().await }));
    let check = check.await.map_err(explain_denial)?;
    progress.set_unfit(check.unfit.clone());

    let walk = Walk {
        pruner: Pruner::new(Arc::clone(client), rules, is_dry_run, check, progress.clone()),
        prefix: prefix.to_owned(),
        progress: progress.clone(),
        unknown_in_a_row: AtomicUsize::new(0),
        denials: Mutex::default(),
    };
    client.call_cancellable(Box::pin(walk.run())).await.map_err(explain_denial)?;

    // Report objects of unknown age as an error. A nightly job rarely looks at the counts, so
    // nobody would otherwise notice that the store keeps growing.
    let report = progress.report();
    match report.kept.get(&KeptReason::NoTime) {
        Some(&objects) => Err(ages_unknown(objects)),
        None => Ok(report),
    }
}

/// A single pass over the store's objects.
struct Walk {
    pruner: Pruner,
    prefix: String,
    progress: PruneProgress,
    unknown_in_a_row: AtomicUsize,
    denials: Mutex<Option<Denials>>,
}

/// Tracks the objects that we were denied permission to prune.
struct Denials {
    first: Error,
    count: u64,
}

impl Walk {
    async fn run(self) -> Result<()> {
        let store = self.pruner.store();
        let width = store.concurrent_records();
        let is_whole_store = self.prefix.is_empty();

        // Prune tickets before records. Pruning a record can end its tickets, and that write would
        // make them look recent.
        if is_whole_store {
            let own_objects = store.list(&key::own_folder(&store.prefix));
            own_objects.try_for_each_concurrent(width, |it| self.visit_own(it)).await?;
        }

        let records = store.list_records(&self.prefix);
        records.try_for_each_concurrent(width, |it| self.visit_record(it)).await?;

        if is_whole_store {
            self.pruner.remove_empty_folders().await;
        }

        let Some(Denials { first, count }) = self.denials.lock().take() else { return Ok(()) };
        let message = format!("pruning skipped {count} of the objects: {}", first.message());
        Err(Error::new(ErrorKind::PermissionDenied, message).caused_by(first))
    }

    async fn visit_record(&self, record: ListedRecord) -> Result<()> {
        let_others_run().await;
        self.count(&record.object.location, self.pruner.prune_record(&record.object).await)
    }

    /// Prunes `object` if it is a ticket or a scratch object.
    async fn visit_own(&self, object: ObjectMeta) -> Result<()> {
        let_others_run().await;
        let outcome = match key::own_object(&self.pruner.store().prefix, &object.location) {
            Some(OwnObject::Ticket { lock, ticket }) => {
                self.pruner.prune_ticket(&object, &lock, &ticket).await
            }
            Some(OwnObject::Scratch) => self.pruner.prune_scratch(&object).await,
            None => return Ok(()),
        };
        self.count(&object.location, outcome)
    }

    /// Adds the outcome for the object at `key` to the report.
    ///
    /// # Errors
    /// Fails if the run should stop because the remaining objects would fail in the same way.
    fn count(&self, key: &Path, result: Result<PruneOutcome>) -> Result<()> {
        let error = match result.or_else(kept_because_of) {
            Ok(outcome) => {
                tracing::debug!(%key, fate = ?outcome, "pruning processed an object");
                self.progress.count(outcome);
                // Skipping a recent object takes no request, so it doesn't show that the store is
                // responding.
                if outcome != PruneOutcome::Kept(KeptReason::Recent) {
                    self.unknown_in_a_row.store(0, Ordering::Relaxed);
                }
                return Ok(());
            }
            // A legal hold, blob lease or policy may apply to just this object. Keep going, or no
            // run would ever reach the objects listed after it.
            Err(error) if error.kind() == ErrorKind::PermissionDenied => {
                log_later!(
                    INFO,
                    key = displayed(key),
                    error = displayed(&error),
                    "an object was not pruned"
                );
                self.denials.lock().get_or_insert(Denials { first: error, count: 0 }).count += 1;
                return Ok(());
            }
            Err(error) if error.kind() == ErrorKind::Unavailable => error,
            Err(error) => return Err(error),
        };

        tracing::debug!(%key, %error, "an object may not have been pruned");
        self.progress.count(PruneOutcome::Unknown);
        let in_a_row = self.unknown_in_a_row.fetch_add(1, Ordering::Relaxed) + 1;
        // Assume that the store is down after two full sets of concurrent requests in a row with no
        // clear response. Each remaining object would only wait for its timeouts.
        let is_down = in_a_row >= 2 * self.pruner.store().concurrent_records();
        if is_down { Err(error) } else { Ok(()) }
    }
}

/// Turns an error into the reason to keep the object, if it only describes that object's state.
fn kept_because_of(error: Error) -> Result<PruneOutcome> {
    if is_blocked_by_snapshots(&error) {
        Ok(PruneOutcome::Kept(KeptReason::Snapshots))
    } else if error.kind() == ErrorKind::UnreadableRecord {
        Ok(PruneOutcome::Kept(KeptReason::Unreadable))
    } else {
        Err(error)
    }
}

/// Yields to the runtime. An in-memory store never makes us wait, so pruning could otherwise starve
/// the lease renewals that share this thread.
async fn let_others_run() {
    tokio::task::yield_now().await;
}

fn ages_unknown(objects: u64) -> Error {
    let message = format!(
        "pruning could not determine the age of {objects} of the objects, because the store's \
         dates are missing or contradict each other"
    );
    let hint = "these objects were kept; run `leaselock doctor`, and look for a cache or a proxy that \
                changes the Date header, or for a storage server whose clock is wrong";
    Error::new(ErrorKind::UnfitStore, message).with_hint(hint)
}

/// Adds the required permissions to the hint of a permission error. Pruning needs more of them than
/// locking does, so a denial can be surprising.
fn explain_denial(error: Error) -> Error {
    if !may_lack_permission(&error) {
        return error;
    }
    // Keep the provider-specific hint first.
    let hint = match error.hint() {
        Some(known) if !known.is_empty() => format!("{known}; {PERMISSIONS}"),
        _ => PERMISSIONS.to_owned(),
    };
    error.with_hint(hint)
}
