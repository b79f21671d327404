//! The simulated network, which carries requests to the store and responses back.
//!
//! The requests that a process makes in one step collect in an outbox, and are then sent in a fixed
//! order. Each is given a route, which schedules its arrivals. On arrival, the store executes the
//! request, the checker sees what was written, and the response is scheduled unless a fault drops
//! it.
//!
//! A request in flight still arrives if its sender has given up or died. That's how late writes
//! happen.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use object_store::{ObjectMeta, PutMode};
use rand::rngs::SmallRng;
use tokio::sync::oneshot;

use super::World;
use super::request::{QueuedRequest, Request};
use super::route::{FaultWindow, Response, Route, plain};
use crate::checker::Writer;
use crate::events::Event;
use crate::host::State;
use crate::objects::{Answer, DatedReply, Operation, Reply};
use crate::plan::Plan;
use crate::plan::faults::{
    Failure, Fault, FaultKind, FaultTime, ListingFault, NetworkFaults, Target,
};
use crate::rng::{Draw, stream};
use crate::trace::Kind;

/// The store client's timeout for a listing. The library doesn't set one of its own.
const LISTING: Duration = Duration::from_secs(30);
/// How long the store check may wait for an unanswered request: 30 s, on a clock that may be slow.
/// Guarantee 4 doesn't apply meanwhile, because it requires the store to respond.
const UNANSWERED_CHECK: Duration = Duration::from_secs(35);

impl World {
    /// Queues a request, and returns the channel that will receive its response.
    pub(crate) fn send(
        &mut self,
        process: usize,
        incarnation: u32,
        operator: bool,
        operation: Operation,
    ) -> oneshot::Receiver<DatedReply> {
        let (sender, receiver) = oneshot::channel();
        let host = &self.hosts[process];
        if host.state != State::Dead && host.incarnation == incarnation {
            let queued =
                QueuedRequest { process, incarnation, operator, operation, answer: sender };
            self.outbox.push(queued);
        }
        receiver
    }

    /// Sends the requests from one step. They're sorted by key, because an unseeded tokio runs the
    /// tasks woken by a channel in arbitrary order.
    pub(crate) fn dispatch(&mut self) {
        let mut outbox = std::mem::take(&mut self.outbox);
        outbox.sort_by(|a, b| a.operation.key().cmp(b.operation.key()));
        outbox.into_iter().for_each(|queued| self.dispatch_one(queued));
    }

    fn dispatch_one(&mut self, queued: QueuedRequest) {
        let QueuedRequest { process, incarnation, operator, operation, answer } = queued;
        self.sent += 1;
        let number = self.sent;
        let (route, nth) = self.route(process, &operation);
        self.note(Some(process), Kind::Sent, || describe(number, &operation, nth, &route));
        for (copy, there) in route.copies.iter().enumerate() {
            self.events.add(self.now + *there, Event::Arrive { request: number, copy });
        }
        if let Response::Failed { failure: how, after } = route.response {
            let reply = DatedReply::failed(how, operation.key());
            self.events.add(self.now + after, Event::Answer { request: number, reply });
        }
        self.count_route(&route);
        match &operation {
            Operation::Put { key, .. } => self.checker.write_sent(self.now, process, key.as_ref()),
            Operation::Delete { key } => self.checker.deletion_sent(process, key.as_ref()),
            _ => {}
        }
        let request = Request {
            process,
            incarnation,
            operator,
            operation,
            nth,
            sent: self.now,
            answer: Some(answer),
            applied: false,
            route,
        };
        self.requests.insert(number, request);
    }

    fn count_route(&mut self, route: &Route) {
        self.counts.add("requests");
        match route.response {
            Response::Missing if route.copies.is_empty() => self.counts.add("requests lost"),
            Response::Missing => self.counts.add("answers lost"),
            Response::Failed { .. } if route.copies.is_empty() => self.counts.add("errors before"),
            Response::Failed { .. } => self.counts.add("errors after"),
            Response::FromStore { .. } => {}
        }
    }

    /// Draws the route for a new request. Also returns the number of earlier requests of the same
    /// kind from this process.
    fn route(&mut self, process: usize, operation: &Operation) -> (Route, u64) {
        let plan = Arc::clone(&self.plan);
        let host = &mut self.hosts[process];
        let writes = matches!(operation, Operation::Put { .. });
        // One process runs the store check, and the others wait for it by reading its claim. See
        // "Waits for a free lock" in docs/internals/protocol.md.
        if operation.is_check() || operation.key().ends_with(".leaselock/checking") {
            host.check_began.get_or_insert(self.now);
            host.checks_until = host.checks_until.max(self.now);
        }
        if operation.key().contains(".leaselock/check") {
            host.asked_for_check = Some(self.now);
        }
        let mut nth = 0;
        if operation.is_of_interest() {
            let count = if writes { &mut host.writes } else { &mut host.reads };
            nth = *count;
            *count += 1;
        }
        let mut rng = stream(plan.seed, &[3, process as u64, writes.into(), nth, self.sent]);
        let latency = plan.latency_of(process);
        if self.faults_ended() {
            return (plain(&latency.calm(plan.ttl), &mut rng), nth);
        }
        let mut route = plain(&latency, &mut rng);
        if plan.has_stalls && rng.chance(1) {
            self.counts.add("requests stalled");
            route = route.with_stall(&mut rng);
        }
        let windows = self.fault_windows.iter();
        for window in windows.filter(|window| window.hits(self.now, process, operation)) {
            route = route.with_network_faults(window.network_faults, &latency, &mut rng);
            match (window.target, route.response) {
                (Target::WritesOf(_), Response::Failed { .. }) => {
                    self.counts.add("writes throttled")
                }
                (Target::Listings, Response::Failed { .. }) => self.counts.add("listings denied"),
                (Target::Deletions, Response::Failed { .. }) => self.counts.add("deletions denied"),
                _ => {}
            }
        }
        if operation.is_of_interest() {
            for (number, fault) in plan.faults.iter().enumerate() {
                let hit = match fault.time {
                    FaultTime::Write { process: whose, nth: which } => {
                        writes && (whose, which) == (process, nth)
                    }
                    FaultTime::Read { process: whose, nth: which } => {
                        !writes && (whose, which) == (process, nth)
                    }
                    _ => false,
                };
                if let (true, true, FaultKind::Request(request_fault)) =
                    (hit, self.enabled_faults[number], fault.kind)
                {
                    route = route.with_fault(request_fault);
                }
            }
        }
        if let Some(fault) = self.inject_pruning_fault(process, operation) {
            route = route.with_fault(fault);
        }
        if let Operation::List { .. } = operation {
            route = route.with_client_timeout(LISTING);
        }
        let is_optional = operation.is_in_queue()
            && matches!(operation, Operation::List { .. } | Operation::Delete { .. });
        if matches!(route.response, Response::Failed { failure: Failure::Denied, .. }) {
            self.hosts[process].was_denied |= !is_optional;
        }
        if !route.plain {
            self.hosts[process].faulty_at = Some(self.now);
            self.checker.request_met_fault(self.now, process, operation.key());
        }
        if !route.plain || is_slow(&route, plan.ttl) {
            let host = &mut self.hosts[process];
            host.late_until = host.late_until.max(self.now + host.recovery);
            if operation.is_check() {
                host.checks_until = self.now + UNANSWERED_CHECK;
            }
        }
        (route, nth)
    }

    /// Called when a request, or a duplicate of it, reaches the store.
    pub(crate) fn arrive(&mut self, number: u64, copy: usize) {
        let Some(request) = self.requests.get(&number) else { return };
        if copy > 0 {
            self.counts.add("requests duplicated");
        }
        let (process, incarnation) = (request.process, request.incarnation);
        let (sent, nth, operation) = (request.sent, request.nth, request.operation.clone());
        let listing_fault = request.route.listing_fault;
        let given_up = request.answer.as_ref().is_none_or(oneshot::Sender::is_closed)
            || self.hosts[process].incarnation != incarnation;
        let mut rng = stream(self.plan.seed, &[4, number, copy as u64]);
        let skew = self.plan.store.skew;
        let ahead = rng.up_to(skew * 2).as_micros() as i64 - skew.as_micros() as i64;
        if self.checker.is_from_before_a_deletion(&operation, sent) {
            // Drop the request. `docs/internals/protocol.md` guarantees nothing for a create that
            // arrives only slightly late, after the record was deleted by hand.
            self.counts.add("creates from before a deletion");
            self.note(Some(process), Kind::Lost, || format!("#{number} from before a deletion"));
            return;
        }
        let before = self.objects.get(operation.key()).map(|object| object.body.clone());
        let mut reply = self.objects.serve(&operation, self.now, ahead);
        if let (Ok(Answer::Listed(listed)), Some(fault)) = (&mut reply, listing_fault) {
            self.spoil_listing(listed, number, fault, &mut rng);
        }
        let is_update = matches!(operation, Operation::Put { mode: PutMode::Update(_), .. });
        if is_update && before.is_none() && reply.is_ok() {
            self.counts.add("updates that created an object");
        }
        self.count_arrival(&operation, &reply, number, given_up);
        let kind = match &reply {
            Ok(_) => Kind::Applied,
            Err(_) => Kind::Refused,
        };
        self.note(Some(process), kind, || format!("#{number}.{copy} {}", outcome(&reply)));
        if let (Operation::Put { body, attributes, .. }, Ok(_)) = (&operation, &reply)
            && operation.is_of_interest()
        {
            let key = operation.key().to_owned();
            if key == Plan::TABLE {
                self.checker.table_written(self.now, process, body, attributes);
            }
            let operator = self.requests[&number].operator;
            let writer = Writer { process, incarnation, operator, sent };
            self.applied(writer, nth, &key, before.as_ref(), body);
        }
        if let (Operation::Delete { key }, true) = (&operation, operation.is_of_interest())
            && !self.checker.ticket_deleted(self.now, process, key.as_ref(), &self.hosts)
        {
            self.checker.violate(self.now, "no record is deleted without a condition", || {
                format!("p{process} sent a deletion of {}", operation.key())
            });
        }
        if let Operation::DeleteIf { key, .. } = &operation {
            match (&reply, &before) {
                (Ok(_), _) => self.checker.pruned(self.now, process, key.as_ref(), &self.hosts),
                (Err(_), Some(_)) if copy > 0 => self.counts.add("copies of a delete refused"),
                (Err(_), Some(_)) => self.counts.add("conditional deletes refused"),
                (Err(_), None) => self.counts.add("conditional deletes that found nothing"),
            }
        }
        let date = self.objects.date(&reply, self.now, &mut rng);
        if date.is_some() {
            self.counts.add("answers with a date");
        }
        self.answer_of(number, copy, DatedReply { reply, date });
    }

    fn spoil_listing(
        &mut self,
        listed: &mut Vec<ObjectMeta>,
        request: u64,
        fault: ListingFault,
        rng: &mut SmallRng,
    ) {
        let Request { operation, process, sent, .. } = &self.requests[&request];
        if operation.is_in_batch() {
            self.checker.batch_listing_spoiled(self.now);
        }
        match fault {
            ListingFault::Stale(age) => {
                let as_of = self.now.saturating_sub(age);
                *listed = self.objects.list_at(operation.key(), as_of);
                if operation.is_in_batch() {
                    self.checker.stale_batch_listing_served(*process, *sent, as_of, listed);
                }
                if operation.is_in_queue()
                    && listed.iter().any(|it| self.objects.get(it.location.as_ref()).is_none())
                {
                    self.counts.add("listings with a deleted ticket");
                }
            }
            ListingFault::Incomplete(percent) => {
                let complete = listed.len();
                listed.retain(|_| !rng.chance(percent));
                if operation.is_in_queue() && listed.len() < complete {
                    self.counts.add("listings without a ticket that exists");
                }
            }
        }
    }

    fn count_arrival(&mut self, operation: &Operation, reply: &Reply, number: u64, given_up: bool) {
        let Some(request) = self.requests.get_mut(&number) else { return };
        if operation.is_in_queue() && matches!(reply, Ok(Answer::Listed(_))) {
            self.counts.add("listings of a queue");
        }
        if !matches!(operation, Operation::Put { .. }) || !operation.is_of_interest() {
            return;
        }
        match (reply, request.applied) {
            (Ok(_), _) => {
                request.applied = true;
                if given_up {
                    self.counts.add("late writes that were applied");
                }
            }
            (Err(_), true) => self.counts.add("duplicates refused after their own commit"),
            (Err(_), false) if given_up => self.counts.add("late writes that were refused"),
            (Err(_), false) => self.counts.add("writes refused"),
        }
    }

    /// Called when a write to a record or the table is applied.
    fn applied(
        &mut self,
        writer: Writer,
        nth: u64,
        key: &str,
        before: Option<&Bytes>,
        body: &Bytes,
    ) {
        if key != Plan::TABLE {
            let (hosts, events) = (&self.hosts, &mut self.events);
            self.checker.applied(self.now, writer, key, before, body, hosts, events);
        }
        self.counts.merge(self.checker.take_counts());
        let plan = Arc::clone(&self.plan);
        for (number, Fault { time, .. }) in plan.faults.iter().enumerate() {
            if let FaultTime::Applied { process: whose, nth: which, after } = *time
                && (whose, which) == (writer.process, nth)
                && self.enabled_faults[number]
                && !self.faults_ended()
            {
                self.events.add(self.now + after, Event::Fault(number));
            }
        }
    }

    fn answer_of(&mut self, number: u64, copy: usize, reply: DatedReply) {
        let Some(request) = self.requests.get(&number) else { return };
        let process = request.process;
        let lists = matches!(request.operation, Operation::List { .. });
        let Response::FromStore { copy: wanted, after } = request.route.response else { return };
        if wanted != copy {
            return;
        }
        let muted = |window: &FaultWindow| {
            let silent = matches!(window.network_faults, NetworkFaults::Cut | NetworkFaults::Mute);
            silent && window.hits(self.now, process, &request.operation)
        };
        if self.fault_windows.iter().any(muted) && !self.faults_ended() {
            self.counts.add("answers lost");
            let host = &mut self.hosts[process];
            host.faulty_at = Some(self.now);
            host.late_until = host.late_until.max(self.now + host.recovery);
            if request.operation.is_check() {
                host.checks_until = self.now + UNANSWERED_CHECK;
            }
            self.note(Some(process), Kind::Lost, || format!("the answer to #{number}"));
            if lists {
                let reply = DatedReply::failed(Failure::Generic, "");
                self.events.add(self.now + LISTING, Event::Answer { request: number, reply });
            }
            return;
        }
        self.events.add(self.now + after, Event::Answer { request: number, reply });
    }

    /// Called when a response reaches its process. Returns the process and the channel to deliver
    /// it on. The caller must unlock the world before sending.
    pub(crate) fn answer(&mut self, number: u64) -> Option<(usize, oneshot::Sender<DatedReply>)> {
        let request = self.requests.get_mut(&number)?;
        let (process, incarnation) = (request.process, request.incarnation);
        let sender = request.answer.take()?;
        let host = &self.hosts[process];
        if host.incarnation != incarnation || host.state == State::Dead {
            return None;
        }
        // A write that timed out doesn't count as won. The sender reads the record back, and if the
        // record has changed again, it can't tell whether its write lost the race. See "Distant
        // processes" in docs/internals/protocol.md.
        if request.applied && request.route.plain && !sender.is_closed() {
            self.checker.write_won(process, request.operation.key());
        }
        self.note(Some(process), Kind::Answered, || format!("#{number}"));
        Some((process, sender))
    }
}

/// Whether the round trip is slow enough that it may cause retries, even without a fault.
fn is_slow(route: &Route, ttl: Duration) -> bool {
    let there = route.copies.iter().max().copied().unwrap_or_default();
    let back = match route.response {
        Response::FromStore { after, .. } | Response::Failed { after, .. } => after,
        Response::Missing => Duration::ZERO,
    };
    there + back > (ttl / 8).min(Duration::from_secs(1))
}

fn describe(number: u64, operation: &Operation, nth: u64, route: &Route) -> String {
    let what = match operation {
        Operation::Put { mode, body, .. } => {
            let mode = if *mode == PutMode::Create { "create" } else { "update" };
            format!("{mode} {nth} ({})", crate::checker::summary(body))
        }
        Operation::Get { if_none_match, .. } => {
            format!("{} {nth}", if if_none_match.is_some() { "poll" } else { "get" })
        }
        Operation::Delete { .. } => "delete".to_owned(),
        Operation::DeleteIf { .. } => "conditional delete".to_owned(),
        Operation::List { .. } => "list".to_owned(),
    };
    let copies: Vec<_> =
        route.copies.iter().map(|copy| format!("{:.3}", copy.as_secs_f64())).collect();
    format!("#{number} {what} {} -> [{}] {:?}", operation.key(), copies.join(" "), route.response)
}

fn outcome(reply: &Reply) -> String {
    match reply {
        Ok(Answer::Written { e_tag }) => {
            format!("written {}", if e_tag.len() > 12 { "" } else { e_tag })
        }
        Ok(Answer::Found { body, .. }) => format!("found {}", crate::checker::summary(body)),
        Ok(Answer::Listed(objects)) => format!("listed {}", objects.len()),
        Ok(Answer::Deleted) => "done".to_owned(),
        Err(object_store::Error::NotModified { .. }) => "not modified".to_owned(),
        Err(object_store::Error::NotFound { .. }) => "absent".to_owned(),
        Err(error) => format!("refused: {error:?}").chars().take(60).collect(),
    }
}
