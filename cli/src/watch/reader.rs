//! Reads locks from the store, and breaks them.

use std::time::Duration;

use futures::StreamExt;
use leaselock::{Break, Store};
use tokio::sync::{mpsc, watch};

use crate::clock::{self, Moment};
use crate::display;
use crate::exit::Failure;
use crate::watch::model::Target;
use crate::watch::read_schedule::{NAMES, ReadSchedule};
use crate::watch::requests::Requests;
use crate::watch::snapshot::Snapshot;

/// Parallel reads, as in `leaselock ls`.
const PARALLEL_READS: usize = 16;

#[derive(Debug)]
pub(crate) enum Update {
    Listed {
        names: Vec<String>,
        /// Whether there are more names.
        is_cut: bool,
    },
    ListFailed(Failure),
    Lock(Box<Snapshot>),
    ReadFailed(String),
    /// The result of a break.
    Message(String),
}

/// Reads in rounds until the receiver is dropped.
pub(crate) async fn read(
    store: Store,
    prefix: String,
    every: Duration,
    requests: Requests,
    selected: watch::Receiver<Option<String>>,
    updates: mpsc::Sender<Update>,
) {
    let mut schedule = ReadSchedule::default();
    while !updates.is_closed() {
        let next = Moment::now().plus(every);
        if schedule.listing_is_due() {
            let listed = list(&store, &prefix, &requests).await;
            if let Ok((names, _)) = &listed {
                schedule.set_names(names.clone());
            }
            let listed = match listed {
                Ok((names, is_cut)) => Update::Listed { names, is_cut },
                Err(failure) => Update::ListFailed(failure),
            };
            if updates.send(listed).await.is_err() {
                return;
            }
        }
        let first = selected.borrow().clone();
        let round = schedule.next_round(first.as_deref());
        let mut found = futures::stream::iter(round)
            .map(|name| read_lock(&store, name))
            .buffer_unordered(PARALLEL_READS);
        while let Some(found) = found.next().await {
            if updates.send(found).await.is_err() {
                return;
            }
        }
        clock::sleep(next.left(Moment::now())).await;
    }
}

/// Breaks the lock of the holder in the question, and reads it again.
pub(crate) async fn break_lock(store: Store, target: Target, updates: mpsc::Sender<Update>) {
    let order = Break::expecting(target.token).by(display::user_at_host());
    let name = display::printable(&target.name);
    let message = match store.lock(&target.name).break_lease(order).await {
        Ok(broken) if broken.pending.is_some() => {
            format!("{name}: {} with token {} must stop", target.holder, target.token)
        }
        Ok(_) => format!("{name}: {} with token {} lost the lock", target.holder, target.token),
        Err(error) => Failure::from(error).message,
    };
    // An error means that the screen is gone.
    let _ = updates.send(Update::Message(message)).await;
    let _ = updates.send(read_lock(&store, target.name).await).await;
}

async fn read_lock(store: &Store, name: String) -> Update {
    match store.lock(&name).inspect().await {
        Ok(info) => Update::Lock(Box::new(Snapshot::new(&info, Moment::now()))),
        Err(error) => {
            let failure = Failure::from(error);
            Update::ReadFailed(format!("{}: {}", display::printable(&name), failure.message))
        }
    }
}

/// The first names below `prefix`, and whether there are more.
async fn list(
    store: &Store,
    prefix: &str,
    requests: &Requests,
) -> Result<(Vec<String>, bool), Failure> {
    let mut found = store.list_names(prefix);
    let mut names = Vec::new();
    let mut is_cut = false;
    let mut failed = None;
    while let Some(name) = found.next().await {
        match name {
            Ok(_) if names.len() == NAMES => {
                is_cut = true;
                break;
            }
            Ok(name) => names.push(name),
            Err(error) => failed = Some(error),
        }
    }
    requests.add_listing(names.len() + usize::from(is_cut));
    if let Some(error) = failed {
        return Err(error.into());
    }
    Ok((names, is_cut))
}
