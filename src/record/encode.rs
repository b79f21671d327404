//! Encodes a [`Record`] as JSON. The fields have the order in which people read them.

use std::time::Duration;

use serde::ser::{Error as _, SerializeSeq};
use serde::{Serialize, Serializer};
use serde_json::Value;
use serde_json::value::to_raw_value;

use crate::record::{
    Arrival, BreakMark, Done, EPOCHS, FORMAT, Fault, Lease, Record, RecordError, RendezvousState,
    Rfc3339, SharedTenure, TOKENS, Tenure, Ticket, UnknownFields,
};
use crate::types::holder::{HolderId, Identity, Owner};
use crate::types::token::FencingToken;

pub(super) fn record(record: &Record) -> Result<Vec<u8>, RecordError> {
    check_counters(record)?;
    let limit = record.kind.max_bytes();
    let mut first_tenure = 0;
    loop {
        let bytes = serialize(record, first_tenure)?;
        if bytes.len() <= limit {
            return Ok(bytes);
        }
        if first_tenure == record.history.len() {
            let fault = Fault::TooLarge { size: bytes.len() as u64, limit: limit as u64 };
            return Err(RecordError { path: String::new(), fault });
        }
        first_tenure += 1;
    }
}

/// Checks the counters. Only they can leave their range by a change: all other values were checked when they
/// were read or set.
fn check_counters(record: &Record) -> Result<(), RecordError> {
    let epoch = record.rendezvous.as_ref().map_or(0, |rendezvous| rendezvous.epoch);
    let counters = [
        ("token", record.token.get(), FencingToken::LAST.get(), TOKENS),
        ("epoch", epoch, RendezvousState::LAST_EPOCH, EPOCHS),
    ];
    match counters.into_iter().find(|(_, counter, last, _)| counter > last) {
        None => Ok(()),
        Some((path, counter, _, range)) => {
            let fault = Fault::OutOfRange { found: counter.to_string(), range };
            Err(RecordError { path: path.to_owned(), fault })
        }
    }
}

fn serialize(record: &Record, first_tenure: usize) -> Result<Vec<u8>, RecordError> {
    let document = Document {
        format: FORMAT,
        kind: record.kind.as_str(),
        token: record.token.get(),
        nonce: record.nonce.to_string(),
        holders: record.holders.iter().map(holder).collect(),
        limit: record.limit,
        payload: record.payload.as_ref().map(|payload| &payload.0),
        done: record.done.as_ref().map(done),
        series: record.rendezvous.as_ref().map(|rendezvous| rendezvous.series.to_string()),
        epoch: record.rendezvous.as_ref().map(|rendezvous| rendezvous.epoch),
        arrived: record.rendezvous.as_ref().map(|all| all.arrived.iter().map(arrived).collect()),
        waiters: record.waiters.iter().map(ticket).collect(),
        wanted_since: record.wanted_since.map(Rfc3339::of),
        breaks: &record.breaks,
        history: Tenures(&record.history[first_tenure..]),
        unknown: &record.unknown,
    };
    let mut body =
        Vec::with_capacity(TYPICAL_BYTES + TYPICAL_TENURE_BYTES * document.history.0.len());
    serde_json::to_writer(&mut body, &document).map_err(|error| RecordError {
        path: String::new(),
        fault: Fault::NotJson(error.to_string()),
    })?;
    // The bytes stay in memory while the lock is held, and some stores keep them as well.
    body.shrink_to_fit();
    Ok(body)
}

/// The usual size of a record, and of each of its tenures, in bytes.
const TYPICAL_BYTES: usize = 768;
const TYPICAL_TENURE_BYTES: usize = 256;

fn holder(lease: &Lease) -> HolderEntry<'_> {
    HolderEntry {
        id: lease.id,
        token: lease.token.get(),
        mode: lease.mode.as_str(),
        permits: lease.permits,
        session: lease.session,
        ttl_ms: whole_ms(lease.ttl),
        first_ttl_ms: lease.first_ttl.map(whole_ms),
        renewals: lease.renewals,
        acquired_at: Rfc3339::of(lease.acquired_at),
        renewed_at: Rfc3339::of(lease.renewed_at),
        renews_at: lease.renews_at.map(Rfc3339::of),
        expires_at: Rfc3339::of(lease.expires_at),
        released_at: lease.released_at.map(Rfc3339::of),
        stamped_at: lease.stamped_at().map(Rfc3339::of),
        stamped_renewals: lease.stamped_at().map(|_| lease.renewals),
        owner: owner(&lease.owner, &lease.owner_unknown),
        identity: lease.identity.as_ref(),
        unknown: &lease.unknown,
    }
}

fn ticket(ticket: &Ticket) -> TicketEntry<'_> {
    TicketEntry {
        id: ticket.id,
        session: ticket.session,
        mode: ticket.mode.as_str(),
        permits: ticket.permits,
        ttl_ms: whole_ms(ticket.ttl),
        since: Rfc3339::of(ticket.since),
        owner: owner(&ticket.owner, &ticket.owner_unknown),
        first_lease: ticket.first_lease,
        earliest_token: ticket.earliest_token.map(FencingToken::get),
        unknown: &ticket.unknown,
    }
}

fn done(done: &Done) -> DoneEntry<'_> {
    DoneEntry {
        result: &done.result.0,
        at: Rfc3339::of(done.at),
        token: done.token.get(),
        owner: owner(&done.owner, &done.owner_unknown),
        retention_ms: done.retention.map(whole_ms),
        unknown: &done.unknown,
    }
}

fn arrived(arrived: &Arrival) -> ArrivalEntry<'_> {
    ArrivalEntry { member: &arrived.member, at: Rfc3339::of(arrived.at), unknown: &arrived.unknown }
}

fn tenure(tenure: &Tenure) -> TenureEntry<'_> {
    TenureEntry {
        id: tenure.id,
        token: tenure.token.get(),
        owner: owner(&tenure.owner, &tenure.owner_unknown),
        from: Rfc3339::of(tenure.from),
        to: Rfc3339::of(tenure.to),
        ended: tenure.ended.as_str(),
        by: tenure.by.as_deref(),
        reason: tenure.reason.as_deref(),
        unknown: &tenure.unknown,
    }
}

fn whole_ms(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}

fn owner<'a>(owner: &'a Owner, unknown: &'a UnknownFields) -> OwnerEntry<'a> {
    OwnerEntry {
        label: &owner.label,
        host: &owner.host,
        pid: owner.pid,
        note: owner.note.as_deref(),
        unknown,
    }
}

impl Serialize for Rfc3339 {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(self.as_str())
    }
}

struct Tenures<'a>(&'a [SharedTenure]);

impl Serialize for Tenures<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut all = serializer.serialize_seq(Some(self.0.len()))?;
        for past in self.0 {
            let json = past.json(|past| to_raw_value(&tenure(past)));
            all.serialize_element(json.map_err(S::Error::custom)?)?;
        }
        all.end()
    }
}

#[derive(Serialize)]
struct Document<'a> {
    format: u64,
    kind: &'static str,
    token: u64,
    nonce: String,
    holders: Vec<HolderEntry<'a>>,
    limit: u32,
    payload: Option<&'a Value>,
    #[serde(skip_serializing_if = "Option::is_none")]
    done: Option<DoneEntry<'a>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    series: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    epoch: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    arrived: Option<Vec<ArrivalEntry<'a>>>,
    waiters: Vec<TicketEntry<'a>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    wanted_since: Option<Rfc3339>,
    #[serde(skip_serializing_if = "<[_]>::is_empty")]
    breaks: &'a [BreakMark],
    history: Tenures<'a>,
    #[serde(flatten)]
    unknown: &'a UnknownFields,
}

#[derive(Serialize)]
struct HolderEntry<'a> {
    id: HolderId,
    token: u64,
    mode: &'static str,
    permits: u32,
    #[serde(skip_serializing_if = "Option::is_none")]
    session: Option<HolderId>,
    ttl_ms: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    first_ttl_ms: Option<u64>,
    renewals: u64,
    acquired_at: Rfc3339,
    renewed_at: Rfc3339,
    #[serde(skip_serializing_if = "Option::is_none")]
    renews_at: Option<Rfc3339>,
    expires_at: Rfc3339,
    #[serde(skip_serializing_if = "Option::is_none")]
    released_at: Option<Rfc3339>,
    #[serde(skip_serializing_if = "Option::is_none")]
    stamped_at: Option<Rfc3339>,
    #[serde(skip_serializing_if = "Option::is_none")]
    stamped_renewals: Option<u64>,
    owner: OwnerEntry<'a>,
    #[serde(skip_serializing_if = "Option::is_none")]
    identity: Option<&'a Identity>,
    #[serde(flatten)]
    unknown: &'a UnknownFields,
}

#[derive(Serialize)]
struct TicketEntry<'a> {
    id: HolderId,
    session: HolderId,
    mode: &'static str,
    permits: u32,
    ttl_ms: u64,
    since: Rfc3339,
    owner: OwnerEntry<'a>,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    first_lease: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    earliest_token: Option<u64>,
    #[serde(flatten)]
    unknown: &'a UnknownFields,
}

#[derive(Serialize)]
struct DoneEntry<'a> {
    result: &'a Value,
    at: Rfc3339,
    token: u64,
    owner: OwnerEntry<'a>,
    #[serde(skip_serializing_if = "Option::is_none")]
    retention_ms: Option<u64>,
    #[serde(flatten)]
    unknown: &'a UnknownFields,
}

#[derive(Serialize)]
struct ArrivalEntry<'a> {
    member: &'a str,
    at: Rfc3339,
    #[serde(flatten)]
    unknown: &'a UnknownFields,
}

#[derive(Serialize)]
struct TenureEntry<'a> {
    id: HolderId,
    token: u64,
    owner: OwnerEntry<'a>,
    from: Rfc3339,
    to: Rfc3339,
    ended: &'a str,
    #[serde(skip_serializing_if = "Option::is_none")]
    by: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    reason: Option<&'a str>,
    #[serde(flatten)]
    unknown: &'a UnknownFields,
}

#[derive(Serialize)]
struct OwnerEntry<'a> {
    label: &'a str,
    host: &'a str,
    #[serde(skip_serializing_if = "Option::is_none")]
    pid: Option<u32>,
    #[serde(skip_serializing_if = "Option::is_none")]
    note: Option<&'a str>,
    #[serde(flatten)]
    unknown: &'a UnknownFields,
}
