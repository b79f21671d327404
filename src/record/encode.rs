//! Encodes a [`Record`] as JSON. The fields have the order in which people read them.

use std::time::SystemTime;

use chrono::{DateTime, Datelike, Timelike};
use serde::ser::{Serialize, SerializeMap, Serializer};

use crate::record::error::out_of_range;
use crate::record::{
    Arrival, Done, FORMAT, Kind, Lease, Record, RecordError, SharedTenure, TOKENS, Tenure, Ticket,
    UnknownFields,
};
use crate::types::holder::Owner;
use crate::types::time::WallTime;
use crate::types::token::FencingToken;

/// The usual size of a record, and of each of its tenures, in bytes.
const TYPICAL_BYTES: usize = 768;
const TYPICAL_TENURE_BYTES: usize = 256;

impl Record {
    /// Encodes the record as JSON. Drops the oldest tenures if the record is too large for its kind.
    ///
    /// # Errors
    /// The record is too large even without history, or a counter is out of its range. No process could read
    /// it.
    pub fn encode(&self) -> Result<Vec<u8>, RecordError> {
        // Only the token can leave its range by a change: all other values were checked when they were read or set.
        if self.token > FencingToken::LAST {
            return Err(RecordError::new("token", out_of_range(self.token, TOKENS)));
        }
        let limit = self.kind.max_bytes();
        let mut body =
            Vec::with_capacity(TYPICAL_BYTES + TYPICAL_TENURE_BYTES * self.history.len());
        for dropped in 0..=self.history.len() {
            body.clear();
            serde_json::to_writer(&mut body, &Document(self, &self.history[dropped..]))
                .map_err(|cause| RecordError::new("", format!("not JSON: {cause}")))?;
            if body.len() <= limit {
                // The bytes stay in memory while the lock is held, and some stores keep them as well.
                body.shrink_to_fit();
                return Ok(body);
            }
        }
        Err(RecordError::oversized(body.len(), limit))
    }
}

/// A record with the part of its history that fits.
struct Document<'a>(&'a Record, &'a [SharedTenure]);

impl Serialize for Document<'_> {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        let Self(record, history) = self;
        let mut map = to.serialize_map(None)?;
        map.serialize_entry("format", &FORMAT)?;
        map.serialize_entry("kind", &record.kind)?;
        map.serialize_entry("token", &record.token)?;
        map.serialize_entry("nonce", &record.nonce.to_string())?;
        map.serialize_entry("holders", &record.holders)?;
        map.serialize_entry("limit", &record.limit)?;
        map.serialize_entry("payload", &record.payload)?;
        optional(&mut map, "done", record.done.as_ref())?;
        optional(&mut map, "arrived", (record.kind == Kind::Latch).then_some(&record.arrived))?;
        map.serialize_entry("waiters", &record.waiters)?;
        optional(&mut map, "wanted_since", record.wanted_since.map(Rfc3339::of))?;
        optional(&mut map, "breaks", (!record.breaks.is_empty()).then_some(&record.breaks))?;
        map.serialize_entry("history", &history)?;
        end(map, &record.unknown)
    }
}

impl Serialize for Lease {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        let mut map = to.serialize_map(None)?;
        map.serialize_entry("id", &self.id)?;
        map.serialize_entry("token", &self.token)?;
        map.serialize_entry("mode", &self.mode)?;
        map.serialize_entry("permits", &self.permits)?;
        optional(&mut map, "session", self.session)?;
        map.serialize_entry("ttl_ms", &self.ttl.as_millis())?;
        optional(&mut map, "first_ttl_ms", self.first_ttl.map(|time| time.as_millis()))?;
        map.serialize_entry("renewals", &self.renewals)?;
        map.serialize_entry("acquired_at", &Rfc3339::of(self.acquired_at))?;
        map.serialize_entry("renewed_at", &Rfc3339::of(self.renewed_at))?;
        optional(&mut map, "renews_at", self.renews_at.map(Rfc3339::of))?;
        map.serialize_entry("expires_at", &Rfc3339::of(self.expires_at))?;
        optional(&mut map, "released_at", self.released_at.map(Rfc3339::of))?;
        optional(&mut map, "stamped_at", self.stamped_at().map(Rfc3339::of))?;
        optional(&mut map, "stamped_renewals", self.stamped_at().map(|_| self.renewals))?;
        map.serialize_entry("owner", &OwnerEntry(&self.owner, &self.owner_unknown))?;
        optional(&mut map, "identity", self.identity.as_ref())?;
        end(map, &self.unknown)
    }
}

impl Serialize for Ticket {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        let mut map = to.serialize_map(None)?;
        map.serialize_entry("id", &self.id)?;
        map.serialize_entry("session", &self.session)?;
        map.serialize_entry("mode", &self.mode)?;
        map.serialize_entry("permits", &self.permits)?;
        map.serialize_entry("ttl_ms", &self.ttl.as_millis())?;
        map.serialize_entry("since", &Rfc3339::of(self.since))?;
        map.serialize_entry("owner", &OwnerEntry(&self.owner, &self.owner_unknown))?;
        optional(&mut map, "earliest_token", self.earliest_token)?;
        end(map, &self.unknown)
    }
}

impl Serialize for Done {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        let mut map = to.serialize_map(None)?;
        map.serialize_entry("result", &self.result)?;
        map.serialize_entry("at", &Rfc3339::of(self.at))?;
        map.serialize_entry("token", &self.token)?;
        map.serialize_entry("owner", &OwnerEntry(&self.owner, &self.owner_unknown))?;
        optional(&mut map, "retention_ms", self.retention.map(|time| time.as_millis()))?;
        end(map, &self.unknown)
    }
}

impl Serialize for Arrival {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        let mut map = to.serialize_map(None)?;
        map.serialize_entry("member", &self.member)?;
        map.serialize_entry("at", &Rfc3339::of(self.at))?;
        end(map, &self.unknown)
    }
}

impl Serialize for Tenure {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        let mut map = to.serialize_map(None)?;
        map.serialize_entry("id", &self.id)?;
        map.serialize_entry("token", &self.token)?;
        map.serialize_entry("owner", &OwnerEntry(&self.owner, &self.owner_unknown))?;
        map.serialize_entry("from", &Rfc3339::of(self.from))?;
        map.serialize_entry("to", &Rfc3339::of(self.to))?;
        map.serialize_entry("ended", &self.ended.as_str())?;
        optional(&mut map, "by", self.by.as_ref())?;
        optional(&mut map, "reason", self.reason.as_ref())?;
        end(map, &self.unknown)
    }
}

struct OwnerEntry<'a>(&'a Owner, &'a UnknownFields);

impl Serialize for OwnerEntry<'_> {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        let Self(owner, unknown) = self;
        let mut map = to.serialize_map(None)?;
        map.serialize_entry("label", &owner.label)?;
        map.serialize_entry("host", &owner.host)?;
        optional(&mut map, "pid", owner.pid)?;
        optional(&mut map, "note", owner.note.as_ref())?;
        end(map, unknown)
    }
}

/// Writes a field unless it is absent.
fn optional<M: SerializeMap>(
    map: &mut M,
    key: &str,
    value: Option<impl Serialize>,
) -> Result<(), M::Error> {
    value.map_or(Ok(()), |value| map.serialize_entry(key, &value))
}

/// Ends an object with the fields that this version does not know.
fn end<M: SerializeMap>(mut map: M, unknown: &UnknownFields) -> Result<M::Ok, M::Error> {
    unknown.iter().try_for_each(|(key, value)| map.serialize_entry(key, value))?;
    map.end()
}

/// Clamps a time to the years 0 to 9999, which RFC 3339 can express. So a very wrong clock cannot make a
/// record unreadable.
pub(super) fn clamp_to_rfc3339(at: WallTime) -> WallTime {
    const FIRST: WallTime = WallTime::from_micros(-62_167_219_200_000_000);
    const LAST: WallTime = WallTime::from_micros(253_402_300_799_999_999);
    at.clamp(FIRST, LAST)
}

/// RFC 3339 with microseconds, in UTC. Each write of a record formats dozens of times. The general formatter
/// would take longer than the rest of the write.
#[derive(Clone, Copy)]
struct Rfc3339([u8; 27]);

impl Rfc3339 {
    fn of(at: WallTime) -> Self {
        let time =
            DateTime::from_timestamp_micros(clamp_to_rfc3339(at).micros()).unwrap_or_default();
        let (date, clock) = (time.date_naive(), time.time());
        let mut text = *b"0000-00-00T00:00:00.000000Z";
        let fields = [
            (0..4, date.year().unsigned_abs()),
            (5..7, date.month()),
            (8..10, date.day()),
            (11..13, clock.hour()),
            (14..16, clock.minute()),
            (17..19, clock.second()),
            (20..26, clock.nanosecond() / 1000),
        ];
        for (place, mut number) in fields {
            for digit in text[place].iter_mut().rev() {
                *digit = b'0' + (number % 10) as u8;
                number /= 10;
            }
        }
        Self(text)
    }
}

impl Serialize for Rfc3339 {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        to.serialize_str(std::str::from_utf8(&self.0).unwrap_or_default())
    }
}

/// RFC 3339, or null.
pub(crate) fn rfc3339_or_null<S: Serializer>(
    at: &(impl Copy + Into<Option<SystemTime>>),
    serializer: S,
) -> Result<S::Ok, S::Error> {
    (*at).into().map(|at| Rfc3339::of(at.into())).serialize(serializer)
}

/// Any serialisable view as indented JSON.
pub(crate) fn to_pretty_json(view: &impl Serialize) -> String {
    serde_json::to_string_pretty(view).unwrap_or_else(|error| format!("{{\"error\": \"{error}\"}}"))
}

#[cfg(test)]
mod tests {
    use chrono::SecondsFormat;

    use super::*;

    fn rfc3339(at: WallTime) -> String {
        String::from_utf8(Rfc3339::of(at).0.to_vec()).unwrap()
    }

    #[test]
    fn times_equal_those_of_the_general_formatter() {
        let mut micros = -62_167_219_200_000_000_i64;
        while micros < 253_402_300_800_000_000 {
            let time = DateTime::from_timestamp_micros(micros).unwrap();
            let expected = time.to_rfc3339_opts(SecondsFormat::Micros, true);
            assert_eq!(rfc3339(WallTime::from_micros(micros)), expected);
            micros += 123_456_789_012_345;
        }
    }

    #[test]
    fn times_of_very_wrong_clocks_can_be_read() {
        let written = |micros| rfc3339(WallTime::from_micros(micros));
        assert_eq!(written(253_402_300_800_000_000), "9999-12-31T23:59:59.999999Z");
        assert_eq!(written(i64::MAX), "9999-12-31T23:59:59.999999Z");
        assert_eq!(written(-62_167_219_200_000_001), "0000-01-01T00:00:00.000000Z");
        assert_eq!(written(i64::MIN), "0000-01-01T00:00:00.000000Z");
    }
}
