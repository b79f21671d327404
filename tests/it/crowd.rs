//! Helpers that create holders under a ticket. Such a holder has no renewals of its own, and lasts
//! as long as its ticket.

use leaselock::{Lock, LockGuard, LockOptions};

/// The label of the temporary holders that exist only to form a crowd.
pub(crate) const PASSER_BY: &str = "passer-by";
/// A record with more holders than this is crowded.
pub(crate) const MAX_OWN_LEASES: usize = 4;

/// Acquires a reader or a permit in a temporary crowd. The guard stays under its ticket after the
/// crowd has left.
pub(crate) async fn under_ticket(lock: Lock) -> LockGuard {
    let [guard] = under_one_ticket([lock]).await;
    guard
}

/// Like [`under_ticket`], but for several holders of one name. They share a ticket if they have the
/// same process and TTL.
pub(crate) async fn under_one_ticket<const N: usize>(locks: [Lock; N]) -> [LockGuard; N] {
    let passer_by = locks[0].clone().options(LockOptions::new().owner(PASSER_BY));
    let mut crowd = Vec::new();
    for _ in 0..MAX_OWN_LEASES {
        crowd.push(passer_by.acquire().await.expect("has room"));
    }

    let mut guards = Vec::new();
    for lock in locks {
        let guard = lock.acquire().await.expect("has room");
        assert!(guard.watch().is_under_ticket());
        guards.push(guard);
    }

    for guard in crowd {
        guard.release_unused().await.expect("releases");
    }
    guards.try_into().expect("has one for each lock")
}
