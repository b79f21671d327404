//! Describes a record in one line, for timelines and violations.

use bytes::Bytes;
use proto::record::{Kind, Mode, Record};

use crate::clock::EPOCH;

/// Summarises the record in `body`.
pub(crate) fn summary(body: &Bytes) -> String {
    let kinds = [Kind::Lock, Kind::Ticket];
    let shows_queue = |record: &Record| {
        record.wanted_since.is_some() || record.holders.iter().any(|lease| lease.ticket.is_some())
    };
    let Some(record) = kinds.into_iter().find_map(|kind| Record::decode_of(kind, body).ok()) else {
        return format!("{} bytes", body.len());
    };

    let mut text = match record.holders.first() {
        _ if record.holders.len() > 1 || shows_queue(&record) => summary_of_holders(&record),
        None => format!("free, token {}", record.token),
        Some(lease) => {
            let (label, renewals) = (&lease.owner.label, lease.renewals);
            format!("{label} token {} renewals {renewals}", lease.token)
        }
    };
    if let Some(done) = &record.done {
        let result = done.result.value().map(leaselock::Payload::to_json);
        text += &format!(", done: {} of token {}", result.unwrap_or_default(), done.token);
    }
    if record.attempts > 0 {
        text += &format!(", {} failed", record.attempts);
    }
    if let Some(period) = &record.period {
        let start = (period.start.micros() - EPOCH) / 1_000_000;
        text += &format!(", period from {start} s after {} missed", period.missed);
    }
    text
}

/// Summarises a record that has several holders or a `wanted_since`.
pub(super) fn summary_of_holders(record: &Record) -> String {
    let holders = record.holders.iter().map(|lease| {
        let alone = if lease.mode == Mode::Exclusive { "!" } else { "" };
        let under = lease.ticket_id().map(|id| format!(" under {:.8}", id.to_string()));
        let (label, under) = (&lease.owner.label, under.unwrap_or_default());
        format!("{label}{alone} token {} of {}{under}", lease.token, lease.permits)
    });
    let holders: Vec<_> = holders.collect();
    let wanted = record.wanted_since.map(|since| format!(", wanted since {}", since.micros()));
    format!("held by [{}]{}", holders.join("; "), wanted.unwrap_or_default())
}
