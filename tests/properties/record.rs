//! Checks that records survive being rewritten, and that decoding rejects implausible records.

use proptest::prelude::*;
use proto::record::{HistoryEntry, Kind, Record, RecordError};
use serde_json::Value;

use super::cases;
use super::generators::{document, json, to_json};
use crate::checks::{assert_plausible, record_decode};

proptest! {
    #![proptest_config(cases(384))]

    #[test]
    fn rewritten_record_keeps_every_field(document in document()) {
        let text = document.to_string();
        let record = Record::decode(text.as_bytes()).expect("is valid");
        assert_plausible(&record);
        // The document includes unknown fields, which must be preserved down to the last digit.
        prop_assert_eq!(to_json(&record), document);
        let bytes = record.encode().expect("is small");
        let again = Record::decode(&bytes).expect("reads what it has written");
        prop_assert_eq!(&again, &record);
        prop_assert_eq!(again.encode().expect("is small"), bytes);
    }

    #[test]
    fn a_corrupt_record_is_refused_or_plausible(
        document in document(), corruption in prop::collection::vec(corruption(), 1..4),
    ) {
        let mut bytes = document.to_string().into_bytes();
        for corruption in corruption {
            corruption.apply(&mut bytes);
        }
        record_decode(&bytes);
    }

    #[test]
    fn a_record_with_one_value_replaced_is_refused_or_plausible(
        mut document in document(), place in any::<prop::sample::Index>(),
        with in prop_oneof![json(), extremes()],
    ) {
        let mut places = Vec::new();
        pointers(&document, String::new(), &mut places);
        let place: &String = place.get(&places);
        *document.pointer_mut(place).expect("is there") = with;
        record_decode(document.to_string().as_bytes());
    }

    #[test]
    fn a_record_without_one_of_its_fields_is_refused_or_plausible(
        mut document in document(), place in any::<prop::sample::Index>(),
    ) {
        let mut places = Vec::new();
        pointers(&document, String::new(), &mut places);
        let place: &String = place.get(&places);
        if let Some((parent, key)) = place.rsplit_once('/')
            && let Some(Value::Object(parent)) = document.pointer_mut(parent)
        {
            parent.remove(&key.replace("~1", "/").replace("~0", "~"));
        }
        record_decode(document.to_string().as_bytes());
    }

    #[test]
    fn arbitrary_bytes_do_not_cause_a_panic(bytes in any::<Vec<u8>>()) {
        record_decode(&bytes);
    }
}

proptest! {
    #![proptest_config(cases(48))]

    #[test]
    fn record_above_the_size_limit_is_neither_read_nor_written(
        mut document in document(), size in 1_023_040..1_053_040_usize,
    ) {
        document["xxxxxxx"] = "y".repeat(size).into();
        let text = document.to_string();
        match Record::decode(text.as_bytes()) {
            Err(RecordError { fault, may_be_newer: true, .. }) => {
                let expected = format!("{} bytes is over the 1048576 allowed", text.len());
                prop_assert_eq!(fault, expected);
                prop_assert!(text.len() > 1_048_576);
            }
            Err(other) => prop_assert!(false, "{}", other),
            Ok(mut record) => {
                // Grow every history entry, so that encoding has to drop the oldest ones. It must
                // drop no more than necessary.
                for past in &mut record.history {
                    let mut hold = (**past).clone();
                    hold.reason = Some("z".repeat(1024));
                    *past = hold.into();
                }
                let Ok(bytes) = record.encode() else {
                    record.history.clear();
                    prop_assert!(record.encode().is_err(), "fits without its history");
                    return Ok(());
                };
                prop_assert!(bytes.len() <= 1_048_576);
                let again = Record::decode(&bytes).expect("reads what it has written");
                let dropped = record.history.len() - again.history.len();
                if dropped > 0 {
                    let mut longer = record.clone();
                    longer.history.drain(..dropped - 1);
                    let text = bytes.len() + history_entry_size(&longer.history[0]);
                    prop_assert!(text > 1_048_576, "one more would have fitted");
                }
                record.history.drain(..dropped);
                prop_assert_eq!(again, record);
            }
        }
    }
}

/// Returns an upper bound on the bytes that a history entry adds to its record.
fn history_entry_size(hold: &HistoryEntry) -> usize {
    let token = leaselock::FencingToken::LAST;
    let mut record = Record::free(Kind::Lock, 1, token);
    let without = record.encode().expect("is small").len();
    record.history.push(hold.clone().into());
    record.encode().expect("is small").len() - without + 1
}

/// A way to corrupt bytes in transit.
#[derive(Clone, Debug)]
enum Corruption {
    Cut(prop::sample::Index),
    Change(prop::sample::Index, u8),
    Remove(prop::sample::Index, usize),
    Insert(prop::sample::Index, Vec<u8>),
    Repeat(prop::sample::Index, usize),
}

fn corruption() -> impl Strategy<Value = Corruption> {
    let place = any::<prop::sample::Index>;
    let digits = "[-0-9.eE]{1,3}|[\\[\\]{},:\"]|null|NaN";
    prop_oneof![
        place().prop_map(Corruption::Cut),
        (place(), any::<u8>()).prop_map(|(at, byte)| Corruption::Change(at, byte)),
        (place(), 1..20_usize).prop_map(|(at, count)| Corruption::Remove(at, count)),
        (place(), digits).prop_map(|(at, text)| Corruption::Insert(at, text.into_bytes())),
        (place(), 1..200_usize).prop_map(|(at, count)| Corruption::Repeat(at, count)),
    ]
}

impl Corruption {
    fn apply(self, bytes: &mut Vec<u8>) {
        let len = bytes.len();
        if len == 0 {
            return;
        }
        match self {
            Self::Cut(at) => bytes.truncate(at.index(len)),
            Self::Change(at, byte) => bytes[at.index(len)] = byte,
            Self::Remove(at, count) => {
                let at = at.index(len);
                bytes.drain(at..len.min(at + count));
            }
            Self::Insert(at, new) => {
                let at = at.index(len);
                bytes.splice(at..at, new);
            }
            Self::Repeat(at, count) => {
                let at = at.index(len);
                let again = bytes[at..len.min(at + count)].to_vec();
                bytes.splice(at..at, again);
            }
        }
    }
}

/// Generates values at and beyond the fields' limits.
fn extremes() -> impl Strategy<Value = Value> {
    let numbers = prop::sample::select(vec![
        0_u64,
        1,
        2,
        999,
        1000,
        86_400_000,
        86_400_001,
        1 << 52,
        (1 << 52) + 1,
        (1 << 53) - 2,
        (1 << 53) - 1,
        1 << 53,
        u64::MAX - 1,
        u64::MAX,
    ]);
    let times = prop::sample::select(vec![
        "9999-12-31T23:59:59.999999Z",
        "9999-12-31T23:59:59-23:59",
        "0000-01-01T00:00:00Z",
        "0000-01-01T00:00:00+23:59",
        "2016-12-31T23:59:60Z",
        "2026-11-21t03:10:02z",
        "2026-11-21 03:10:02.1182045678+05:30",
        "+10000-01-01T00:00:00Z",
        "2026-02-30T00:00:00Z",
    ]);
    let lengths = prop::sample::select(vec![64_usize, 65, 128, 129, 255, 256, 1024, 1025]);
    prop_oneof![
        numbers.prop_map(Value::from),
        times.prop_map(Value::from),
        lengths.prop_map(|length| "x".repeat(length).into()),
        Just(Value::from(vec![Value::Null; 257])),
    ]
}

/// Collects the JSON pointers of all values in a document.
pub(crate) fn pointers(value: &Value, here: String, found: &mut Vec<String>) {
    match value {
        Value::Object(map) => {
            for (key, value) in map {
                let key = key.replace('~', "~0").replace('/', "~1");
                pointers(value, format!("{here}/{key}"), found);
            }
        }
        Value::Array(values) => {
            for (index, value) in values.iter().enumerate() {
                pointers(value, format!("{here}/{index}"), found);
            }
        }
        _ => {}
    }
    found.push(here);
}
