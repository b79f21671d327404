//! Decodes JSON to a [`Record`]. An error reports the first fault with its path.

use std::collections::HashSet;
use std::ops::RangeInclusive;
use std::str::FromStr;
use std::time::Duration;

use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::Value;

use crate::record::error::{out_of_range, too_large, unexpected};
use crate::record::{
    Arrival, Explanation, FORMAT, HistoryEntry, HolderEntry, Kind, MAX_HISTORY, MAX_HOLDERS,
    MAX_MEMBER, MAX_MEMBERS, MAX_PERMITS, MAX_RETENTION, MAX_TEXT, MAX_TTL, MAX_WAITERS,
    MIN_RETENTION, MIN_TTL, Mode, OnceResult, OwnerEntry, Payload, PendingBreak, Record,
    RecordError, SharedHistoryEntry, Stamp, StoredResult, TOKENS, Ticket, UnknownFields,
};
use crate::types::holder::{HolderId, Identity, Nonce, Owner};
use crate::types::time::WallTime;
use crate::types::token::FencingToken;

type Decoded<T> = Result<T, RecordError>;

impl Record {
    /// Decodes a lock's record.
    ///
    /// # Errors
    /// The first fault, with its path in the document.
    pub fn decode(bytes: &[u8]) -> Result<Self, RecordError> {
        Self::decode_of(Kind::Lock, bytes)
    }

    /// Decodes a record of this kind, or of one that [shares its keys](Kind::shares_keys_with).
    ///
    /// # Errors
    /// The first fault, with its path in the document. Any other kind is a fault.
    pub fn decode_of(expected: Kind, bytes: &[u8]) -> Result<Self, RecordError> {
        if bytes.len() > expected.max_bytes() {
            return Err(RecordError::oversized(bytes.len(), expected.max_bytes()));
        }
        let document = serde_json::from_slice(bytes)
            .map_err(|error| RecordError::new("", format!("not JSON: {error}")))?;
        let mut fields = Fields::new(String::new(), document)?;

        // The format comes first: this version cannot judge the other fields of a newer record.
        let format = fields.integer("format", 1..=u64::MAX, "1 or more")?;
        if format > FORMAT {
            let fault = format!(
                "format {format} is newer than {FORMAT}, the newest this version understands"
            );
            return Err(RecordError { may_be_newer: true, ..fields.error("format", fault) });
        }
        let kind = kind(&mut fields, expected)?;
        let token = fields.token("token")?;
        let nonce = fields.parsed::<Nonce>("nonce", "32 hexadecimal digits")?;
        let limit = match kind {
            Kind::Semaphore => fields.count("limit", MAX_PERMITS, "1 to 65536")?,
            Kind::Latch => fields.count("limit", MAX_MEMBERS, "1 to 1024")?,
            _ => fields.count("limit", 1, "1")?,
        };
        let holders = holders(&mut fields, kind, token)?;
        let done = match kind {
            Kind::Once => {
                fields.optional("done", |fields, key| done(fields.object(key)?, token))?
            }
            _ => None,
        };
        if done.is_some() && !holders.is_empty() {
            let fault = unexpected("nothing while the work runs", "a result");
            return Err(fields.error("done", fault));
        }
        let marks =
            |fields: &mut Fields, key: &str| fields.list(key, usize::MAX, "a list", break_mark);
        let ticket = |entry| ticket(entry, kind);
        Ok(Record {
            format,
            kind,
            token,
            nonce,
            holders,
            limit,
            payload: fields.optional("payload", Fields::required)?.map(Payload),
            done,
            arrived: if kind == Kind::Latch { arrivals(&mut fields, limit)? } else { Vec::new() },
            waiters: fields.list("waiters", MAX_WAITERS, "at most 64 waiters", ticket)?,
            wanted_since: fields.optional("wanted_since", Fields::time)?,
            breaks: fields.optional("breaks", marks)?.unwrap_or_default(),
            name_parts: fields.lenient("name_parts", Value::as_u64),
            history: fields.list("history", MAX_HISTORY, "at most 16 tenures", tenure)?,
            unknown: fields.rest,
        })
    }
}

fn kind(fields: &mut Fields, expected: Kind) -> Decoded<Kind> {
    let found = fields.text("kind", 64)?;
    let known = from_word::<Kind>(&found);
    known.filter(|kind| kind.shares_keys_with(expected)).ok_or_else(|| {
        let fault = format!("this is a {found:?}, not {}", expected.described());
        RecordError { may_be_newer: known.is_none(), ..fields.error("kind", fault) }
    })
}

fn holders(fields: &mut Fields, kind: Kind, highest: FencingToken) -> Decoded<Vec<HolderEntry>> {
    let (most, range) = match kind {
        Kind::Latch => (0, "no holders"),
        Kind::Lock | Kind::Once | Kind::Session => (1, "at most one holder"),
        Kind::RwLock | Kind::Semaphore => (MAX_HOLDERS, "at most 128 holders"),
    };
    let holders = fields.list("holders", most, range, |entry| lease(entry, kind, highest))?;
    let exclusive = holders.iter().position(|lease| lease.mode == Mode::Exclusive);
    if let Some(index) = exclusive.filter(|_| holders.len() > 1) {
        let found = format!("\"exclusive\" beside {} others", holders.len() - 1);
        let path = format!("{}[{index}].mode", fields.path_of("holders"));
        return Err(RecordError::new(path, unexpected("\"shared\"", found)));
    }
    Ok(holders)
}

fn lease(mut fields: Fields, kind: Kind, highest: FencingToken) -> Decoded<HolderEntry> {
    let id = fields.id("id")?;
    let (mode, permits) = share(&mut fields, kind)?;
    let renewals = fields.integer("renewals", 0..=HolderEntry::MAX_RENEWALS, "0 to 2^64 - 2")?;
    let stamped_at = fields.optional("stamped_at", Fields::time)?;
    let stamped = fields.lenient("stamped_renewals", Value::as_u64).zip(stamped_at);
    Ok(HolderEntry {
        id,
        token: fields.token_up_to("token", highest)?,
        mode,
        permits,
        session: fields.optional("session", Fields::id)?,
        ttl: fields.ttl("ttl_ms")?,
        provisional_ttl: fields.optional("first_ttl_ms", Fields::ttl)?,
        renewals,
        acquired_at: fields.time("acquired_at")?,
        renewed_at: fields.time("renewed_at")?,
        renews_at: fields.optional("renews_at", Fields::time)?,
        expires_at: fields.time("expires_at")?,
        released_at: fields.optional("released_at", Fields::time)?,
        explanation: fields
            .optional("explanation", |fields, key| explanation(fields.object(key)?))?,
        owner: owner(&mut fields)?,
        identity: fields.lenient("identity", |found| Identity::deserialize(found).ok()),
        stamped: stamped
            .map(|(stamped_renewals, stamped_at)| Stamp { stamped_at, stamped_renewals }),
        unknown: fields.rest,
    })
}

fn explanation(mut fields: Fields) -> Decoded<Box<Explanation>> {
    Ok(Box::new(Explanation {
        failed: fields.lenient("failed", Value::as_bool).unwrap_or(false),
        reason: fields.optional("reason", |fields, key| fields.text(key, MAX_TEXT))?,
    }))
}

fn ticket(mut fields: Fields, kind: Kind) -> Decoded<Ticket> {
    let id = fields.id("id")?;
    let (mode, permits) = share(&mut fields, kind)?;
    Ok(Ticket {
        id,
        session: fields.id("session")?,
        mode,
        permits,
        ttl: fields.ttl("ttl_ms")?,
        since: fields.time("since")?,
        owner: owner(&mut fields)?,
        earliest_token: fields.optional("earliest_token", Fields::token)?,
        unknown: fields.rest,
    })
}

/// The mode and the permits of a holder or waiter.
fn share(fields: &mut Fields, kind: Kind) -> Decoded<(Mode, u32)> {
    let word = fields.text("mode", 64)?;
    let (allowed, expected): (&[Mode], _) = match kind {
        Kind::RwLock => (&[Mode::Exclusive, Mode::Shared], "\"exclusive\" or \"shared\""),
        Kind::Semaphore => (&[Mode::Shared], "\"shared\""),
        _ => (&[Mode::Exclusive], "\"exclusive\""),
    };
    let mode = allowed.iter().copied().find(|mode| mode.as_str() == word);
    let mode =
        mode.ok_or_else(|| fields.error("mode", unexpected(expected, format!("{word:?}"))))?;
    let permits = match kind {
        Kind::Semaphore => fields.count("permits", MAX_PERMITS, "1 to 65536")?,
        _ => fields.count("permits", 1, "1")?,
    };
    Ok((mode, permits))
}

fn done(mut fields: Fields, highest: FencingToken) -> Decoded<OnceResult> {
    let allowed = MIN_RETENTION.as_millis() as u64..=MAX_RETENTION.as_millis() as u64;
    let missing = fields.optional("result_missing", |fields, key| fields.text(key, MAX_TEXT))?;
    Ok(OnceResult {
        result: match missing {
            Some(why) => StoredResult::Missing(why),
            None => StoredResult::Value(Payload(fields.required("result")?)),
        },
        fingerprint: fields.optional("fingerprint", |fields, key| fields.text(key, 64))?,
        at: fields.time("at")?,
        token: fields.token_up_to("token", highest)?,
        owner: owner(&mut fields)?,
        retention: fields.optional("retention_ms", |fields, key| {
            fields.integer(key, allowed, "1000 to 3155760000000").map(Duration::from_millis)
        })?,
        unknown: fields.rest,
    })
}

fn arrivals(fields: &mut Fields, limit: u32) -> Decoded<Vec<Arrival>> {
    if fields.rest.get("arrived").and_then(Value::as_array).is_some_and(Vec::is_empty) {
        return Err(fields.error("arrived", unexpected("a member", "none")));
    }
    let mut seen = HashSet::new();
    fields.list("arrived", limit as usize, "at most `limit` members", |mut fields| {
        let member = fields.text("member", MAX_MEMBER)?;
        if let Some(fault) = Arrival::fault(&member) {
            return Err(fields.error("member", unexpected("a member's name", fault)));
        }
        if !seen.insert(member.clone()) {
            let fault = unexpected("another member", format!("{member:?} again"));
            return Err(fields.error("member", fault));
        }
        Ok(Arrival { member, at: fields.time("at")?, unknown: fields.rest })
    })
}

fn tenure(mut fields: Fields) -> Decoded<SharedHistoryEntry> {
    Ok(SharedHistoryEntry::from(HistoryEntry {
        id: fields.id("id")?,
        token: fields.token("token")?,
        owner: owner(&mut fields)?,
        from: fields.time("from")?,
        to: fields.time("to")?,
        ended: from_word(&fields.text("ended", 64)?).expect("each word is a way to end"),
        by: fields.optional("by", |fields, key| fields.text(key, MAX_TEXT))?,
        reason: fields.optional("reason", |fields, key| fields.text(key, MAX_TEXT))?,
        unknown: fields.rest,
    }))
}

fn break_mark(mut fields: Fields) -> Decoded<PendingBreak> {
    Ok(PendingBreak {
        id: fields.id("id")?,
        by: fields.optional("by", |fields, key| fields.text(key, MAX_TEXT))?,
        reason: fields.optional("reason", |fields, key| fields.text(key, MAX_TEXT))?,
    })
}

fn from_word<T: DeserializeOwned>(word: &str) -> Option<T> {
    T::deserialize(Value::from(word)).ok()
}

fn owner(fields: &mut Fields) -> Decoded<OwnerEntry> {
    let mut fields = fields.object("owner")?;
    let known = Owner {
        label: fields.text("label", Owner::MAX_LABEL)?,
        host: fields.text("host", Owner::MAX_HOST)?,
        pid: fields.optional("pid", |fields, key| {
            let pid = fields.integer(key, 0..=u64::from(u32::MAX), "0 to 2^32 - 1")?;
            Ok(u32::try_from(pid).unwrap_or(u32::MAX))
        })?,
        note: fields.optional("note", |fields, key| fields.text(key, Owner::MAX_NOTE))?,
    };
    Ok(OwnerEntry { known, unknown: fields.rest })
}

/// The fields of one object. Each read removes one, and the rest are unknown fields.
struct Fields {
    path: String,
    rest: UnknownFields,
}

impl Fields {
    fn new(path: String, value: Value) -> Decoded<Self> {
        match value {
            Value::Object(rest) => Ok(Self { path, rest }),
            other => Err(RecordError::new(path, unexpected("an object", describe(&other)))),
        }
    }

    fn path_of(&self, key: &str) -> String {
        if self.path.is_empty() { key.to_owned() } else { format!("{}.{key}", self.path) }
    }

    fn error(&self, key: &str, fault: impl Into<String>) -> RecordError {
        RecordError::new(self.path_of(key), fault)
    }

    fn object(&mut self, key: &str) -> Decoded<Self> {
        Self::new(self.path_of(key), self.required(key)?)
    }

    fn id(&mut self, key: &str) -> Decoded<HolderId> {
        self.parsed(key, "a UUID")
    }

    fn required(&mut self, key: &str) -> Decoded<Value> {
        self.rest.remove(key).ok_or_else(|| self.error(key, "missing"))
    }

    /// A field that may be absent or null.
    fn optional<T>(
        &mut self,
        key: &str,
        read: impl FnOnce(&mut Self, &str) -> Decoded<T>,
    ) -> Decoded<Option<T>> {
        self.lenient(key, Value::as_null);
        self.rest.contains_key(key).then(|| read(self, key)).transpose()
    }

    /// A field that stays an unknown one if its value is unexpected.
    fn lenient<T>(&mut self, key: &str, read: impl FnOnce(&Value) -> Option<T>) -> Option<T> {
        let found = read(self.rest.get(key)?)?;
        self.rest.remove(key);
        Some(found)
    }

    fn integer(&mut self, key: &str, allowed: RangeInclusive<u64>, range: &str) -> Decoded<u64> {
        let value = self.required(key)?;
        let found = || describe(&value);
        match value.as_u64() {
            Some(number) if allowed.contains(&number) => Ok(number),
            None if !value.is_number() => {
                Err(self.error(key, unexpected("a whole number", found())))
            }
            _ => Err(self.error(key, out_of_range(found(), range))),
        }
    }

    /// A count of at least one.
    fn count(&mut self, key: &str, most: u32, range: &str) -> Decoded<u32> {
        let count = self.integer(key, 1..=u64::from(most), range)?;
        Ok(u32::try_from(count).unwrap_or(most))
    }

    fn ttl(&mut self, key: &str) -> Decoded<Duration> {
        let shortest = MIN_TTL.as_millis() as u64;
        let longest = MAX_TTL.as_millis() as u64;
        self.integer(key, shortest..=longest, "1000 to 86400000").map(Duration::from_millis)
    }

    fn token(&mut self, key: &str) -> Decoded<FencingToken> {
        Ok(FencingToken::ZERO.plus(self.integer(key, 0..=FencingToken::LAST.get(), TOKENS)?))
    }

    fn token_up_to(&mut self, key: &str, highest: FencingToken) -> Decoded<FencingToken> {
        let token = self.token(key)?;
        if token > highest {
            return Err(self.error(key, out_of_range(token, "up to the record's own token")));
        }
        Ok(token)
    }

    fn text(&mut self, key: &str, limit: usize) -> Decoded<String> {
        match self.required(key)? {
            Value::String(text) if text.len() <= limit => Ok(text),
            Value::String(text) => Err(self.error(key, too_large(text.len(), limit))),
            other => Err(self.error(key, unexpected("a text", describe(&other)))),
        }
    }

    fn parsed<T: FromStr>(&mut self, key: &str, expected: &'static str) -> Decoded<T> {
        let text = self.text(key, 128)?;
        text.parse().map_err(|_| self.error(key, unexpected(expected, format!("{text:?}"))))
    }

    fn time(&mut self, key: &str) -> Decoded<WallTime> {
        let text = self.text(key, 64)?;
        let fault = || self.error(key, unexpected("an RFC 3339 time", format!("{text:?}")));
        from_word(&text).ok_or_else(fault)
    }

    fn list<T>(
        &mut self,
        key: &str,
        limit: usize,
        range: &str,
        mut read: impl FnMut(Self) -> Decoded<T>,
    ) -> Decoded<Vec<T>> {
        let path = self.path_of(key);
        match self.required(key)? {
            Value::Array(values) if values.len() > limit => {
                Err(self.error(key, out_of_range(values.len(), range)))
            }
            Value::Array(values) => (0..)
                .zip(values)
                .map(|(index, value)| read(Self::new(format!("{path}[{index}]"), value)?))
                .collect(),
            other => Err(self.error(key, unexpected("a list", describe(&other)))),
        }
    }
}

/// A short form of any value for an error message.
fn describe(value: &Value) -> String {
    match value {
        Value::Null | Value::Bool(_) | Value::Number(_) => value.to_string(),
        Value::String(text) if text.len() <= 64 => format!("{text:?}"),
        Value::String(_) => "a text".to_owned(),
        Value::Array(_) => "a list".to_owned(),
        Value::Object(_) => "an object".to_owned(),
    }
}
