//! Describes a record in one line, for timelines and violations.

use bytes::Bytes;
use leaselock::internals::record::{Kind, Mode, Record};

/// Summary of a record.
pub(crate) fn summary(body: &Bytes) -> String {
    let kinds = [Kind::Lock, Kind::Once, Kind::Session];
    let shows_queue = |record: &Record| {
        record.wanted_since.is_some() || record.holders.iter().any(|lease| lease.ticket.is_some())
    };
    match kinds.into_iter().find_map(|kind| Record::decode_of(kind, body).ok()) {
        None => format!("{} bytes", body.len()),
        Some(record) if record.holders.len() > 1 || shows_queue(&record) => {
            summary_of_holders(&record)
        }
        Some(record) => match (record.holders.first(), &record.done) {
            (None, Some(done)) => {
                let result = done.result.value().map(leaselock::Payload::to_json);
                format!("done, {} of token {}", result.unwrap_or_default(), done.token)
            }
            (None, None) => format!("free, token {}", record.token),
            (Some(lease), _) => {
                let (label, renewals) = (&lease.owner.label, lease.renewals);
                format!("{label} token {} renewals {renewals}", lease.token)
            }
        },
    }
}

/// Summary of a record with several holders, or with a sign of its queue.
pub(super) fn summary_of_holders(record: &Record) -> String {
    let holders = record.holders.iter().map(|lease| {
        let alone = if lease.mode == Mode::Exclusive { "!" } else { "" };
        let under = lease.session.map(|id| format!(" under {:.8}", id.to_string()));
        let (label, under) = (&lease.owner.label, under.unwrap_or_default());
        format!("{label}{alone} token {} of {}{under}", lease.token, lease.permits)
    });
    let holders: Vec<_> = holders.collect();
    let wanted = record.wanted_since.map(|since| format!(", wanted since {}", since.micros()));
    format!("held by [{}]{}", holders.join("; "), wanted.unwrap_or_default())
}
