//! Tests the wire format against golden files, which every later version must read, write and
//! reject in the same way.

use proto::record::{Kind, Mode, Record, RecordError};

const FREE: &str = include_str!("golden/free.json");
const HELD: &str = include_str!("golden/held.json");
const UNKNOWN_FIELDS: &str = include_str!("golden/unknown_fields.json");
const QUEUED: &str = include_str!("golden/queued.json");
const RWLOCK: &str = include_str!("golden/rwlock.json");
const SEMAPHORE: &str = include_str!("golden/semaphore.json");
const TICKET: &str = include_str!("golden/ticket.json");
const ONCE_RUNNING: &str = include_str!("golden/once_running.json");
const ONCE_DONE: &str = include_str!("golden/once_done.json");

fn decode(text: &str) -> Result<Record, RecordError> {
    Record::decode(text.as_bytes())
}

fn value(text: &str) -> serde_json::Value {
    serde_json::from_str(text).expect("is JSON")
}

#[test]
fn golden_files_survive_a_rewrite() {
    for text in [FREE, HELD, UNKNOWN_FIELDS, QUEUED, RWLOCK, SEMAPHORE] {
        let record = decode(text).expect("is a record");
        let written = String::from_utf8(record.encode().expect("is small")).expect("is text");
        assert_eq!(value(&written), value(text));
        assert_eq!(decode(&written).expect("is a record"), record);
    }
}

#[test]
fn golden_once_files_survive_a_rewrite() {
    for text in [ONCE_RUNNING, ONCE_DONE] {
        let record = decode(text).expect("is a record");
        let written = String::from_utf8(record.encode().expect("is small")).expect("is text");
        assert_eq!(value(&written), value(text));
        assert_eq!(decode(&written).expect("is a record"), record);
    }
    let done = decode(ONCE_DONE).expect("is a record").done.expect("is done");
    assert_eq!(
        done.result.value().expect("is stored").to_json(),
        r#"{"receipt":"A-17","cents":129900}"#
    );
    assert_eq!(done.token.get(), 1_795_227_959_644_001);
    assert_eq!(done.retention.expect("is kept for 30 days").as_secs(), 30 * 24 * 60 * 60);
    assert_eq!(decode(ONCE_RUNNING).expect("is a record").done, None);
    assert_eq!(decode(ONCE_RUNNING).expect("is a record").attempts, 2);
}

#[test]
fn values_of_users_survive_a_rewrite_as_they_were_written() {
    let written = r#"{"z":[{"b":1.50,"a":-0}],"id":123456789012345678901234567890}"#;
    let mut record = value(ONCE_DONE);
    record["payload"] = "VALUE".into();
    record["done"]["result"] = "VALUE".into();
    let start = &record["done"]["at"];
    record["period"] = serde_json::json!({
        "start": start, "end": start, "schedule": "1h", "missed": 0,
        "last_success": { "start": start, "done": record["done"] },
    });
    let text = record.to_string().replace(r#""VALUE""#, &written.replace(',', ",\n  "));

    let rewritten = decode(&text).expect("is a record").encode().expect("is small");

    assert_eq!(String::from_utf8_lossy(&rewritten).matches(written).count(), 3);
}

#[test]
fn golden_files_of_shared_locks_are_read_correctly() {
    let read = |text| decode(text).expect("is a record");
    let queued = read(QUEUED);
    assert_eq!((queued.kind, queued.holders.len()), (Kind::Lock, 1));
    assert!(queued.wanted_since.is_some());
    let ticket = queued.holders[0].ticket.as_ref().expect("has come from the queue");
    assert_eq!(queued.entry_from_ticket(ticket.id), Some(&queued.holders[0]));

    let rwlock = read(RWLOCK);
    assert!(rwlock.holders.iter().all(|lease| lease.mode == Mode::Shared));
    assert!(rwlock.holders[0].ticket.is_some());
    assert_eq!(rwlock.holders[0].ticket, rwlock.holders[1].ticket);
    assert!(!rwlock.holders[0].is_final && rwlock.holders[1].is_final);

    let semaphore = read(SEMAPHORE);
    assert_eq!((semaphore.limit, semaphore.permits_held()), (5, 4));
    for entry in &semaphore.holders {
        assert_eq!(entry.ticket.as_ref().expect("is under a ticket").permits, entry.permits);
    }

    let ticket = Record::decode_of(Kind::Ticket, TICKET.as_bytes()).expect("is a record");
    assert_eq!((ticket.kind, ticket.holders[0].renewals), (Kind::Ticket, 12));
    assert!(decode(TICKET).is_err());
}

#[test]
fn invalid_holders_and_tickets_are_refused_with_the_path() {
    let faults = [
        (RWLOCK, "/holders/0/mode", "\"exclusive\"", "holders[0].mode: expected \"shared\""),
        (RWLOCK, "/holders/0/permits", "2", "holders[0].permits: 2 is out of range (1)"),
        (SEMAPHORE, "/holders/0/mode", "\"exclusive\"", "holders[0].mode: expected \"shared\""),
        (SEMAPHORE, "/holders/0/permits", "0", "holders[0].permits: 0 is out of range"),
        (SEMAPHORE, "/limit", "65537", "limit: 65537 is out of range (1 to 65536)"),
        (SEMAPHORE, "/limit", "0", "limit: 0 is out of range (1 to 65536)"),
        (QUEUED, "/holders/0/ticket", "\"other\"", "holders[0].ticket: expected the name of a"),
        (QUEUED, "/holders/0/ticket", "7", "holders[0].ticket: expected a text"),
        (QUEUED, "/wanted_since", "\"now\"", "wanted_since: expected an RFC 3339 time"),
        (QUEUED, "/holders", "[1, 2]", "holders: 2 is out of range (at most one holder)"),
    ];
    for (text, place, wrong, message) in faults {
        let mut document = value(text);
        *document.pointer_mut(place).expect("is there") = value(wrong);
        let error = decode(&document.to_string()).expect_err(place).to_string();
        assert!(error.starts_with(message), "{error}");
    }
    let mut many = value(SEMAPHORE);
    let holder = many["holders"][0].clone();
    many["holders"] = std::iter::repeat_n(holder, 1025).collect();
    let error = decode(&many.to_string()).expect_err("too many").to_string();
    assert_eq!(error, "holders: 1025 is out of range (at most 1024 holders)");
}

#[test]
fn lock_has_no_result() {
    // A lock's record has no result, so `done` is just an unknown field and must be preserved.
    let mut strange = value(HELD);
    strange["done"] = "strange".into();
    let record = decode(&strange.to_string()).expect("is a record");
    assert_eq!(record.done, None);
    let written = record.encode().expect("is small");
    assert_eq!(serde_json::from_slice::<serde_json::Value>(&written).expect("is JSON"), strange);
}

#[test]
fn invalid_results_are_refused_with_the_path() {
    let cases = [
        ("/done", "7", "done: expected an object, found 7"),
        ("/done/at", "\"then\"", "done.at: expected an RFC 3339 time"),
        ("/done/token", "1795227959644002", "done.token: 1795227959644002 is out of range"),
        ("/done/token", "\"x\"", "done.token: expected a whole number"),
        ("/done/owner/label", "null", "done.owner.label: expected a text, found null"),
        ("/done/retention_ms", "999", "done.retention_ms: 999 is out of range (1000 to"),
        ("/done/retention_ms", "3155760000001", "done.retention_ms: 3155760000001 is out of"),
    ];
    for (pointer, new, message) in cases {
        let mut document = value(ONCE_DONE);
        *document.pointer_mut(pointer).expect("is there") = value(new);
        let error = decode(&document.to_string()).expect_err(pointer).to_string();
        assert!(error.contains(message), "{pointer} = {new}: {error}");
    }
    for key in ["result", "at", "token", "owner"] {
        let mut document = value(ONCE_DONE);
        document["done"].as_object_mut().expect("is an object").remove(key).expect("was there");
        let error = decode(&document.to_string()).expect_err(key);
        assert_eq!(error.to_string(), format!("done.{key}: missing"));
    }
    let mut both = value(ONCE_RUNNING);
    both["done"] = value(ONCE_DONE)["done"].clone();
    let error = decode(&both.to_string()).expect_err("both").to_string();
    assert!(error.starts_with("done: expected nothing while the work runs"), "{error}");
    let mut nothing = value(ONCE_DONE);
    nothing["done"]["result"] = serde_json::Value::Null;
    let done = decode(&nothing.to_string()).expect("is a record").done.expect("is done");
    assert_eq!(
        done.result.value().expect("is stored").to_json(),
        "null",
        "a result may be nothing"
    );
}

#[test]
fn record_has_room_for_the_largest_result() {
    let mut document = value(ONCE_DONE);
    document["done"]["result"] = "r".repeat(65_534).into();
    let record = decode(&document.to_string()).expect("is a record");
    let written = record.encode().expect("fits");
    assert!(written.len() > 65_536);
    assert_eq!(Record::decode_of(Kind::Once, &written).expect("is a record"), record);
}

#[test]
fn golden_lock_files_are_read_correctly() {
    let held = decode(HELD).expect("is a record");
    let lease = &held.holders[0];
    assert_eq!(held.token.get(), 1_795_227_959_644_001);
    assert_eq!(lease.ttl.as_millis(), 30_000);
    assert_eq!(lease.renewals, 12);
    assert_eq!(lease.owner.label, "nightly-etl");
    assert_eq!(lease.owner.pid, Some(4711));
    assert_eq!(held.history[0].ended.as_str(), "broken");
    assert_eq!(held.history[0].by.as_deref(), Some("ops"));
    assert!(decode(FREE).expect("is a record").holders.is_empty());
}

/// Returns the `HELD` record with the value at `pointer` replaced.
fn with(pointer: &str, new: &str) -> String {
    let mut document = value(HELD);
    *document.pointer_mut(pointer).expect("is there") = value(new);
    document.to_string()
}

fn without(parent: &str, key: &str) -> String {
    let mut document = value(HELD);
    let parent = document.pointer_mut(parent).expect("is there");
    parent.as_object_mut().expect("is an object").remove(key).expect("was there");
    document.to_string()
}

#[test]
fn invalid_fields_are_refused_with_the_path() {
    let cases = [
        ("/format", "2", "format: format 2 is newer"),
        ("/format", "0", "format: 0 is out of range"),
        ("/format", "\"1\"", "format: expected a whole number, found \"1\""),
        ("/kind", "\"turnstile\"", "kind: this is a \"turnstile\", not a lock"),
        ("/token", "9007199254740991", "token: 9007199254740991 is out of range"),
        ("/token", "4503599627370497", "token: 4503599627370497 is out of range (0 to 2^52"),
        ("/token", "-1", "token: -1 is out of range"),
        ("/token", "1.5", "token: 1.5 is out of range"),
        ("/token", "null", "token: expected a whole number, found null"),
        ("/nonce", "\"12\"", "nonce: expected 32 hexadecimal digits"),
        ("/limit", "2", "limit: 2 is out of range (1)"),
        ("/holders", "{}", "holders: expected a list, found an object"),
        ("/holders/0", "7", "holders[0]: expected an object, found 7"),
        ("/holders/0/id", "\"me\"", "holders[0].id: expected a UUID, found \"me\""),
        (
            "/holders/0/token",
            "9007199254740000",
            "holders[0].token: 9007199254740000 is out of range",
        ),
        ("/holders/0/mode", "\"shared\"", "holders[0].mode: expected \"exclusive\""),
        ("/holders/0/permits", "0", "holders[0].permits: 0 is out of range"),
        ("/holders/0/ttl_ms", "999", "holders[0].ttl_ms: 999 is out of range (1000 to 86400000)"),
        ("/holders/0/ttl_ms", "86400001", "holders[0].ttl_ms: 86400001 is out of range"),
        ("/holders/0/ttl_ms", "null", "holders[0].ttl_ms: expected a whole number, found null"),
        ("/holders/0/renewals", "-1", "holders[0].renewals: -1 is out of range"),
        ("/holders/0/expires_at", "\"soon\"", "holders[0].expires_at: expected an RFC 3339 time"),
        ("/holders/0/owner/host", "3", "holders[0].owner.host: expected a text, found 3"),
        ("/holders/0/owner/pid", "4294967296", "holders[0].owner.pid: 4294967296 is out of range"),
        ("/history/0/to", "0", "history[0].to: expected a text, found 0"),
    ];
    for (pointer, new, message) in cases {
        let error = decode(&with(pointer, new)).expect_err(pointer);
        assert_eq!(error.may_be_newer, pointer == "/kind" || message.contains("newer"), "{error}");
        assert!(error.to_string().contains(message), "{pointer} = {new}: {error}");
    }
    for (parent, key, path) in [
        ("", "token", "token: missing"),
        ("", "holders", "holders: missing"),
        ("/holders/0", "renewals", "holders[0].renewals: missing"),
        ("/holders/0/owner", "label", "holders[0].owner.label: missing"),
    ] {
        assert_eq!(decode(&without(parent, key)).expect_err(key).to_string(), path);
    }
}

#[test]
fn documents_that_are_no_records_are_refused() {
    let not_json =
        |text: &str| decode(text).is_err_and(|error| error.fault.starts_with("not JSON"));
    assert!(not_json("") && not_json("{\"format\": 1,") && not_json("NaN"));
    let two = HELD.replacen("\"holders\": [", "\"holders\": [null, ", 1);
    assert!(decode(&two).expect_err("two").to_string().contains("at most one holder"));
    let huge = format!("{HELD}{}", " ".repeat(1_048_576));
    assert!(
        decode(&huge).is_err_and(|error| error.may_be_newer && error.fault.contains("1048576"))
    );
    let long = with("/holders/0/owner/label", &format!("\"{}\"", "x".repeat(129)));
    assert!(decode(&long).expect_err("long").to_string().contains("holders[0].owner.label"));
}

#[test]
fn record_that_grows_too_large_loses_its_oldest_history_entries() {
    let mut document = value(UNKNOWN_FIELDS);
    let entry = document["history"][0].clone();
    let reason = serde_json::Value::from("x".repeat(1000));
    let history = (0..16).map(|_| {
        let mut entry = entry.clone();
        entry["reason"] = reason.clone();
        entry["by"] = reason.clone();
        entry
    });
    document["history"] = history.collect();
    document["from_the_future"] = "y".repeat(1_011_040).into();
    let mut record = decode(&document.to_string()).expect("is a record");
    assert_eq!(record.history.len(), 16);
    let payload = format!("\"{}\"", "z".repeat(10_000));
    record.payload = Some(leaselock::Payload::from_json_str(&payload).expect("is small"));
    let written = record.encode().expect("fits without some history");
    assert!(written.len() <= 1_048_576);
    let read = Record::decode(&written).expect("is a record");
    assert!((1..16).contains(&read.history.len()), "{}", read.history.len());
    assert_eq!(read.history, record.history[16 - read.history.len()..]);
}

/// A held lock's record is rewritten every few seconds, so even a small rounding error would
/// accumulate.
#[test]
fn unknown_numbers_keep_their_last_digit() {
    let mut drawn = 1_u64;
    for _ in 0..1000 {
        // Knuth's linear congruential generator. Any numbers will do.
        drawn = drawn.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        let number = f64::from_bits(drawn);
        if !number.is_finite() {
            continue;
        }
        let text = HELD.replacen('{', &format!("{{\"later\": {number:e},"), 1);
        let written = decode(&text).expect("is a record").encode().expect("is small");
        let written = String::from_utf8(written).expect("is text");
        let (_, rest) = written.split_once("\"later\":").expect("keeps the field");
        let written: f64 =
            rest.split([',', '}']).next().expect("ends").parse().expect("is a number");
        assert_eq!(written.to_bits(), number.to_bits(), "{number:e}");
    }
}
