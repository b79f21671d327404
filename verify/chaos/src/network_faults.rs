//! Network faults between the CLI processes and one store, injected by a proxy.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use leaselock_test_support::proxy::{Fault, FaultProxy, RequestView, draw};

use crate::clock;
use crate::store_run::StoreRun;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum NetworkFault {
    /// Most requests get a 503, some of them after the store has applied the request.
    Overload,
    /// The store applies writes, but their responses are lost.
    LostResponses,
    /// Requests and responses are delayed, some beyond their timeout.
    Delays,
    /// Connections are frequently closed or reset.
    Cuts,
    /// The store is unreachable.
    Outage,
}

impl NetworkFault {
    pub(crate) const ALL: [Self; 5] =
        [Self::Overload, Self::LostResponses, Self::Delays, Self::Cuts, Self::Outage];

    /// Chooses what happens to one request, given the random number `drawn`.
    fn draw(self, request: &RequestView, drawn: u64) -> Fault {
        let (chance, which) = (drawn % 100, (drawn >> 32) as usize);
        let delay = Duration::from_millis(50 + (drawn >> 40) % 1_500);
        let lost = [
            Fault::CommitThenClose,
            Fault::CommitThenReset,
            Fault::CommitThenHalfHead,
            Fault::CommitThenHalfBody,
            Fault::CommitThenHalfClose,
            Fault::CommitThenStatus(500),
        ];
        match self {
            Self::Overload if chance < 50 => Fault::Status(503),
            Self::Overload if chance < 65 => Fault::CommitThenStatus(503),
            Self::LostResponses if request.is_conditional_put && chance < 70 => {
                lost[which % lost.len()].clone()
            }
            Self::Delays if chance < 25 => Fault::DelayBefore(delay),
            Self::Delays if chance < 50 => Fault::CommitThenDelay(delay),
            Self::Cuts if chance < 15 => Fault::CloseBefore,
            Self::Cuts if chance < 30 => Fault::ResetBefore,
            _ => Fault::Pass,
        }
    }
}

/// The network path to one store.
#[derive(Debug)]
pub(crate) struct Network {
    proxy: FaultProxy,
    store: Arc<StoreRun>,
    state: Arc<Mutex<State>>,
}

#[derive(Debug, Default)]
struct State {
    fault: Option<NetworkFault>,
    /// Set while the store is restarting, when no client may reach it.
    closed: bool,
}

impl Network {
    /// Puts a proxy, initially without faults, in front of the store at `url`. Also returns the
    /// proxied URL.
    pub(crate) fn new(url: &str, store: Arc<StoreRun>, seed: u64) -> (Self, String) {
        let (proxy, through) = FaultProxy::in_front_of(url);
        proxy.serve_copies();
        let state = Arc::new(Mutex::new(State::default()));
        proxy.plan({
            let (state, store) = (Arc::clone(&state), Arc::clone(&store));
            let requests = AtomicU64::new(0);
            move |request| {
                let drawn = draw(seed, requests.fetch_add(1, Ordering::SeqCst));
                let fault = lock(&state).fault.map(|fault| fault.draw(request, drawn));
                let fault = fault.unwrap_or(Fault::Pass);
                if fault != Fault::Pass {
                    store.tally.network_fault(fault.name());
                }
                fault
            }
        });
        (Self { proxy, store, state }, through)
    }

    /// Replaces the current fault.
    pub(crate) fn set(&self, fault: Option<NetworkFault>) {
        if fault == Some(NetworkFault::Outage) {
            self.store.tally.network_fault("Outage");
        }
        self.change(|state| state.fault = fault);
    }

    /// Cuts all connections if the current fault is `Cuts`.
    pub(crate) fn cut(&self) {
        if lock(&self.state).fault == Some(NetworkFault::Cuts) {
            self.store.tally.network_fault("Cut");
            self.proxy.cut_all();
        }
    }

    /// Cuts clients off from the store, and waits for in-flight requests to drain. Returns whether
    /// they did.
    ///
    /// An emulator that's killed mid-write may keep half of the write, which no real store does, so
    /// a restart has to wait for these requests. Clients can't tell the difference, because their
    /// connections are already cut.
    pub(crate) fn close(&self) -> bool {
        self.change(|state| state.closed = true);
        clock::wait_until(Duration::from_secs(10), || self.proxy.in_flight() == 0)
    }

    pub(crate) fn open(&self) {
        self.change(|state| state.closed = false);
    }

    fn change(&self, change: impl FnOnce(&mut State)) {
        let mut state = lock(&self.state);
        change(&mut state);
        let State { fault, closed } = *state;
        self.store.network_fault(closed || fault.is_some());
        self.proxy.refuse(closed || fault == Some(NetworkFault::Outage));
    }
}

fn lock(state: &Mutex<State>) -> MutexGuard<'_, State> {
    state.lock().unwrap_or_else(PoisonError::into_inner)
}
