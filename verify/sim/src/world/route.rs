//! Decides what the network does to a request, at the moment that it's sent.
//!
//! A [`Route`] says when the request reaches the store (possibly never, or more than once), and
//! what response the sender gets. It starts as a plain round trip with random latency, and is then
//! modified by each fault that hits the request.

use std::time::Duration;

use rand::rngs::SmallRng;

use crate::clock::Time;
use crate::objects::Operation;
use crate::plan::faults::{Failure, ListingFault, NetworkFaults, RequestFault, Target};
use crate::plan::{Latency, Plan};
use crate::rng::Draw;

/// What the network does to one request and its response.
#[derive(Clone, Debug)]
pub(crate) struct Route {
    /// When the request and any duplicates reach the store, relative to the send. Empty if the
    /// request is lost.
    pub(crate) copies: Vec<Duration>,
    pub(crate) response: Response,
    /// What is wrong with the response, if the request is a listing.
    pub(crate) listing_fault: Option<ListingFault>,
    /// Whether the route is free of faults.
    pub(crate) plain: bool,
}

/// The response that the process receives.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Response {
    /// No response arrives.
    Missing,
    /// The store's response to this `copy`, delivered `after` that copy's arrival.
    FromStore { copy: usize, after: Duration },
    /// A failure, delivered `after` the send, regardless of how the store responds.
    Failed { failure: Failure, after: Duration },
}

/// Draws a route without faults.
pub(crate) fn plain(latency: &Latency, rng: &mut SmallRng) -> Route {
    let (there, back) = (travel(latency, rng), travel(latency, rng));
    Route {
        copies: vec![there],
        response: Response::FromStore { copy: 0, after: back },
        listing_fault: None,
        plain: true,
    }
}

fn travel(latency: &Latency, rng: &mut SmallRng) -> Duration {
    let spread = if rng.chance(latency.tail) { latency.spread * 10 } else { latency.spread };
    latency.least + rng.up_to(spread)
}

impl Route {
    /// Applies a fault to this route.
    pub(crate) fn with_fault(mut self, fault: RequestFault) -> Self {
        self.plain = false;
        let there = self.copies.first().copied().unwrap_or_default();
        let round = match self.response {
            Response::FromStore { after, .. } => there + after,
            _ => there,
        };
        match fault {
            RequestFault::Lost => (self.copies, self.response) = (Vec::new(), Response::Missing),
            RequestFault::Unanswered => self.response = Response::Missing,
            RequestFault::Late(by) => self.copies.iter_mut().for_each(|copy| *copy += by),
            RequestFault::SlowAnswer(by) => {
                if let Response::FromStore { after, .. } = &mut self.response {
                    *after += by;
                }
            }
            RequestFault::Before(failure) => {
                self.copies.clear();
                self.response = Response::Failed { failure, after: round };
            }
            RequestFault::After(failure) => {
                self.response = Response::Failed { failure, after: round }
            }
            RequestFault::Ghost(failure, by) => {
                self.copies.iter_mut().for_each(|copy| *copy += by);
                self.response = Response::Failed { failure, after: round };
            }
            RequestFault::Twice { apart, second } => {
                self.copies.push(there + apart);
                if let Response::FromStore { copy, .. } = &mut self.response {
                    *copy = usize::from(second);
                }
            }
        }
        self
    }

    /// Delays the request or its response by 1 to 5 s. This sometimes happens on a healthy store,
    /// so it doesn't count as a fault.
    pub(crate) fn with_stall(self, rng: &mut SmallRng) -> Self {
        let by = rng.between(Duration::from_secs(1), Duration::from_secs(5));
        let stall = rng.one_of(&[RequestFault::Late(by), RequestFault::SlowAnswer(by)]);
        Self { plain: true, ..self.with_fault(stall) }
    }

    /// Makes the client report a failure after `limit` if no response is coming.
    pub(crate) fn with_client_timeout(mut self, limit: Duration) -> Self {
        if self.response == Response::Missing {
            self.response = Response::Failed { failure: Failure::Generic, after: limit };
        }
        self
    }

    /// Applies the current network faults to this route.
    pub(crate) fn with_network_faults(
        self,
        network_faults: NetworkFaults,
        latency: &Latency,
        rng: &mut SmallRng,
    ) -> Self {
        let fault = match network_faults {
            NetworkFaults::Cut => RequestFault::Lost,
            NetworkFaults::Mute => RequestFault::Unanswered,
            NetworkFaults::Denied => RequestFault::Before(Failure::Denied),
            NetworkFaults::Storm(percent) if rng.chance(percent) => {
                RequestFault::Before(Failure::Generic)
            }
            NetworkFaults::Flaky(percent) if rng.chance(percent) => {
                RequestFault::After(Failure::Generic)
            }
            NetworkFaults::Slow(most) => RequestFault::Late(rng.up_to(most)),
            NetworkFaults::SlowAnswers(most) => RequestFault::SlowAnswer(rng.up_to(most)),
            NetworkFaults::Listings(fault) => {
                return Self { listing_fault: Some(fault), plain: false, ..self };
            }
            NetworkFaults::Twice(percent) if rng.chance(percent) => {
                RequestFault::Twice { apart: travel(latency, rng), second: rng.chance(75) }
            }
            NetworkFaults::Storm(_) | NetworkFaults::Flaky(_) | NetworkFaults::Twice(_) => {
                return self;
            }
        };
        self.with_fault(fault)
    }
}

/// Network faults that last for a window of time.
#[derive(Clone, Copy, Debug)]
pub(crate) struct FaultWindow {
    pub(crate) until: Time,
    /// The process affected, or `None` for all processes.
    pub(crate) process: Option<usize>,
    pub(crate) target: Target,
    pub(crate) network_faults: NetworkFaults,
}

impl FaultWindow {
    /// Whether this window affects `operation`, sent by `process` at `now`.
    pub(crate) fn hits(&self, now: Time, process: usize, operation: &Operation) -> bool {
        self.until > now
            && self.process.is_none_or(|whose| whose == process)
            && self.target.includes(operation)
    }
}

impl Target {
    fn includes(self, operation: &Operation) -> bool {
        let key = operation.key();
        let writes = matches!(operation, Operation::Put { .. });
        match self {
            Self::Everything => true,
            Self::QuorumStore(store) => Plan::quorum_store_of(key) == Some(store),
            Self::WritesOf(name) => writes && key.strip_suffix(".lock") == Some(name),
            Self::TableWrites => writes && key == Plan::TABLE,
            Self::Queues => operation.is_in_queue(),
            Self::Listings => {
                (operation.is_in_queue() || operation.is_in_batch())
                    && matches!(operation, Operation::List { .. })
            }
            Self::Deletions => {
                operation.is_in_queue() && matches!(operation, Operation::Delete { .. })
            }
        }
    }
}
