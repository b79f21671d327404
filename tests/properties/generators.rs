//! Strategies that generate stored records, and what a contender might know about them.

use std::time::Duration;

use leaselock::clock::{BootTime, ClockReading, WallTime};
use leaselock::inspect::Owner;
use leaselock::{FencingToken, HolderId};
use proptest::collection::{btree_map, vec};
use proptest::option;
use proptest::prelude::*;
use proto::protocol::expiry::{Evidence, Observations, StoreTime, TicketStatuses};
use proto::record::Record;
use proto::types::holder::Nonce;
use serde_json::{Map, Value};

/// The largest token we generate. It leaves enough headroom for its successors and for the tokens
/// reserved after it.
pub(crate) const LARGEST_TOKEN: u64 = (1 << 52) - 200_001;
pub(crate) const YEAR_10000: i64 = 253_402_300_800_000_000;

/// Generates any JSON value that a future version might add. Our unknown fields have names starting
/// with `x`, so they can't collide with a known field.
pub(crate) fn json() -> impl Strategy<Value = Value> {
    let leaf = prop_oneof![
        Just(Value::Null),
        any::<bool>().prop_map(Value::from),
        any::<u64>().prop_map(Value::from),
        any::<i64>().prop_map(Value::from),
        any::<f64>().prop_map(Value::from),
        "\\PC{0,12}".prop_map(Value::from),
        "[\"\\\\\u{1}\u{7f}é\u{10ffff}]{0,4}".prop_map(Value::from),
    ];
    leaf.prop_recursive(2, 6, 3, |inner| {
        prop_oneof![
            vec(inner.clone(), 0..3).prop_map(Value::from),
            btree_map("\\PC{0,3}", inner, 0..3)
                .prop_map(|map| Value::Object(map.into_iter().collect())),
        ]
    })
}

fn unknown() -> impl Strategy<Value = Map<String, Value>> {
    btree_map("x\\PC{0,3}", json(), 0..2).prop_map(|map| map.into_iter().collect())
}

/// Generates microseconds since 1970, within the range of years that a record can represent.
pub(crate) fn micros() -> impl Strategy<Value = i64> {
    const YEAR_0: i64 = -62_167_219_200_000_000;
    prop_oneof![
        4 => 1_700_000_000_000_000..1_900_000_000_000_000_i64,
        1 => YEAR_0..YEAR_10000,
        1 => Just(YEAR_10000 - 1),
        1 => Just(YEAR_0),
    ]
}

fn time() -> impl Strategy<Value = Value> {
    micros().prop_map(|micros| {
        let time = chrono::DateTime::from_timestamp_micros(micros).expect("is in range");
        time.to_rfc3339_opts(chrono::SecondsFormat::Micros, true).into()
    })
}

pub(crate) fn holder_id() -> impl Strategy<Value = HolderId> {
    // Favour a small set of ids, so that the contender is sometimes already the holder.
    prop_oneof![3 => 0..4_u128, 1 => any::<u128>()].prop_map(HolderId::from_random)
}

pub(crate) fn nonce() -> impl Strategy<Value = Nonce> {
    any::<u128>().prop_map(Nonce::from_random)
}

pub(crate) fn token() -> impl Strategy<Value = FencingToken> {
    prop_oneof![
        2 => 0..=LARGEST_TOKEN,
        2 => 1_795_000_000_000_000..1_796_000_000_000_000_u64,
        1 => 0..5_u64,
        1 => Just(LARGEST_TOKEN),
    ]
    .prop_map(|value| FencingToken::new(value).expect("is in range"))
}

pub(crate) fn ttl() -> impl Strategy<Value = Duration> {
    prop_oneof![
        2 => 1000..=86_400_000_u64,
        2 => Just(30_000),
        1 => Just(1000),
        1 => Just(86_400_000),
    ]
    .prop_map(Duration::from_millis)
}

fn text(most: usize) -> impl Strategy<Value = String> {
    let long = Just("x".repeat(most));
    prop_oneof![4 => "\\PC{0,12}", 1 => "[\"\\\\\u{1}é]{0,20}", 1 => long]
}

fn owner() -> BoxedStrategy<Value> {
    (text(128), text(255), option::of(any::<u32>()), option::of(text(1024)), unknown())
        .prop_map(|(label, host, pid, note, mut map)| {
            map.insert("label".into(), label.into());
            map.insert("host".into(), host.into());
            insert_some(&mut map, "pid", pid);
            insert_some(&mut map, "note", note);
            map.into()
        })
        .boxed()
}

fn insert_some(map: &mut Map<String, Value>, key: &str, value: Option<impl Into<Value>>) {
    if let Some(value) = value {
        map.insert(key.into(), value.into());
    }
}

/// Generates a renewal count below the maximum, since no lease is ever renewed 2^64 times.
fn renewals() -> impl Strategy<Value = u64> {
    prop_oneof![4 => 0..5_u64, 1 => 0..u64::MAX - 1]
}

prop_compose! {
    fn any_holder_entry()(
        id in holder_id(), ttl in ttl(), renewals in renewals(),
        times in (time(), time(), time()),
        owner in owner(), mut map in unknown(),
    ) -> Map<String, Value> {
        map.insert("id".into(), id.to_string().into());
        map.insert("mode".into(), "exclusive".into());
        map.insert("permits".into(), 1.into());
        map.insert("ttl_ms".into(), (ttl.as_millis() as u64).into());
        map.insert("renewals".into(), renewals.into());
        map.insert("acquired_at".into(), times.0);
        map.insert("renewed_at".into(), times.1);
        map.insert("expires_at".into(), times.2);
        map.insert("owner".into(), owner);
        map
    }
}

prop_compose! {
    fn any_history_entry()(
        id in holder_id(), token in token(), owner in owner(), from in time(), to in time(),
        ended in prop_oneof![Just("released"), Just("expired"), Just("broken"), Just("lent")],
        by in option::of(text(1024)), reason in option::of(text(1024)), mut map in unknown(),
    ) -> Value {
        map.insert("id".into(), id.to_string().into());
        map.insert("token".into(), token.get().into());
        map.insert("owner".into(), owner);
        map.insert("from".into(), from);
        map.insert("to".into(), to);
        map.insert("ended".into(), ended.into());
        insert_some(&mut map, "by", by);
        insert_some(&mut map, "reason", reason);
        map.into()
    }
}

prop_compose! {
    fn any_document()(
        token in token(), behind in prop_oneof![2 => Just(0), 1 => 0..1000_u64], nonce in nonce(),
        holder in option::weighted(0.7, any_holder_entry().boxed()), payload in json(),
        wanted_since in option::weighted(0.3, time()),
        holds in vec(any_history_entry().boxed(), 0..3), full in prop::bool::weighted(0.2),
        mut map in unknown(),
    ) -> Value {
        let holders: Vec<_> = holder.into_iter().map(|mut entry| {
            entry.insert("token".into(), token.get().saturating_sub(behind).into());
            Value::from(entry)
        }).collect();
        map.insert("format".into(), 1.into());
        map.insert("kind".into(), "lock".into());
        map.insert("token".into(), token.get().into());
        map.insert("nonce".into(), nonce.to_string().into());
        map.insert("holders".into(), holders.into());
        map.insert("limit".into(), 1.into());
        map.insert("payload".into(), payload);
        insert_some(&mut map, "wanted_since", wanted_since);
        let count = if full { 16 } else { holds.len() };
        let history: Vec<_> = holds.iter().cycle().take(count).cloned().collect();
        map.insert("history".into(), history.into());
        map.into()
    }
}

/// Generates the JSON of a valid record, as the library would write it.
///
/// This strategy and its parts are boxed, because unboxed it would overflow the test's stack.
pub(crate) fn document() -> BoxedStrategy<Value> {
    any_document().boxed()
}

/// Generates a valid record.
pub(crate) fn record() -> impl Strategy<Value = Record> {
    document().prop_map(|document| decode(&document))
}

/// Generates a record that has a holder.
pub(crate) fn held_record() -> impl Strategy<Value = Record> {
    record().prop_filter("is held", |record| !record.holders.is_empty())
}

pub(crate) fn decode(document: &Value) -> Record {
    Record::decode(document.to_string().as_bytes()).expect("is valid")
}

/// Encodes the record and parses the result as JSON.
pub(crate) fn to_json(record: &Record) -> Value {
    serde_json::from_slice(&record.encode().expect("is small")).expect("is JSON")
}

/// What a contender knows in addition to the record itself.
#[derive(Clone, Debug)]
pub(crate) struct Knowledge {
    pub now: ClockReading,
    /// How long ago the contender first read the record's current version.
    pub seen: Option<Duration>,
    pub store: Option<StoreTime>,
}

impl Knowledge {
    /// Returns this knowledge with both clocks advanced by `passed`.
    pub(crate) fn after(&self, passed: Duration) -> Self {
        let now =
            ClockReading { boot: self.now.boot.plus(passed), wall: self.now.wall.plus(passed) };
        Self { now, seen: self.seen.map(|seen| seen + passed), ..self.clone() }
    }

    /// Calls `decide` with this knowledge as evidence about `record`.
    pub(crate) fn with_evidence<T>(
        &self,
        record: &Record,
        decide: impl FnOnce(&Evidence<'_>) -> T,
    ) -> T {
        let mut observations = Observations::default();
        if let Some(seen) = self.seen {
            let since = self.now.boot.since_origin().saturating_sub(seen);
            observations.observe(record, BootTime::new(since));
        }
        let Self { now, store, .. } = *self;
        let tickets = &TicketStatuses::new();
        decide(&Evidence { now, observations: &observations, store, tickets })
    }
}

/// Generates durations around the time that a contender must watch a lease with this TTL before a
/// takeover.
fn around(ttl: Duration) -> impl Strategy<Value = Duration> {
    let wait = (ttl * 102 / 100 + Duration::from_millis(50)).as_nanos() as i64;
    prop_oneof![
        2 => 0..wait * 2,
        1 => Just(wait),
        1 => (-3_000_000_000..4_000_000_000_i64).prop_map(move |off| wait + off),
        1 => (-2000..2000_i64).prop_map(move |off| wait + off),
    ]
    .prop_map(|nanos| Duration::from_nanos(nanos.max(0) as u64))
}

prop_compose! {
    fn store_time(now: ClockReading, ttl: Duration)(
        ago in prop_oneof![Just(Duration::ZERO), around(ttl)], age in around(ttl),
        future in prop::bool::weighted(0.3), whole in any::<bool>(),
    ) -> StoreTime {
        let second = 1_000_000;
        let at_least = WallTime::from_micros(1_795_000_000 * second);
        let last_modified = if future { at_least.plus(age) } else { at_least.minus(age) };
        let margin = Duration::from_secs(if whole { 3 } else { 0 });
        let at = BootTime::new(now.boot.since_origin().saturating_sub(ago));
        StoreTime { at_least, at, wall: WallTime::from_micros(i64::MAX), last_modified, margin }
    }
}

/// Generates what a contender might know about `record`.
pub(crate) fn knowledge(record: &Record) -> impl Strategy<Value = Knowledge> + use<> {
    let entry = record.holders.first();
    let ttl = entry.map_or(Duration::from_secs(30), |entry| entry.ttl);
    now(entry.map(|entry| entry.expires_at)).prop_flat_map(move |now| {
        let seen = option::weighted(0.8, around(ttl));
        let store = option::of(store_time(now, ttl));
        (seen, store).prop_map(move |(seen, store)| Knowledge { now, seen, store })
    })
}

/// Generates the current time, often close to `end`, the expiry time of the record's lease.
fn now(end: Option<WallTime>) -> impl Strategy<Value = ClockReading> {
    let end = end.map_or(0, WallTime::micros);
    let wall = prop_oneof![
        micros(),
        (-90_000_000..90_000_000_i64).prop_map(move |off| end.saturating_add(off)),
    ];
    let boot = 1_000_000_000_000_000..2_000_000_000_000_000_u64;
    (boot, wall).prop_map(|(boot, wall)| ClockReading {
        boot: BootTime::new(Duration::from_nanos(boot)),
        wall: WallTime::from_micros(wall),
    })
}

/// Returns an owner that has no host or process id.
pub(crate) fn owner_with(label: String, note: Option<String>) -> Owner {
    let mut owner = Owner::default();
    owner.label = label;
    owner.note = note;
    owner
}
