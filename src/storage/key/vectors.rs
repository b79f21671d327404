//! Checks keys and records against the test vectors that `docs/internals/protocol.md` publishes for
//! other implementations.

use std::time::Duration;

use object_store::path::Path;
use proto::record::fingerprint::{self, sha256_hex};
use proto::record::{HolderEntry, Kind, Mode, Record, Ticket};
use proto::types::error::ErrorKind;
use proto::types::holder::Owner;
use proto::types::time::WallTime;
use proto::types::token::FencingToken;
use serde_json::{Value, json};

use crate::storage::key::{key_of, kind_of, record_name, ticket_folder, ticket_key};

fn vectors(file: &str) -> Vec<Value> {
    let vectors: Vec<Value> = serde_json::from_str(file).unwrap();
    assert!(vectors.len() >= 10);
    vectors
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap()
}

fn number<T: TryFrom<u64>>(value: &Value) -> Option<T> {
    value.as_u64()?.try_into().ok()
}

#[test]
fn names_have_the_keys_of_the_vectors() {
    for vector in vectors(include_str!("../../../docs/vectors/keys.json")) {
        let prefix = Path::parse(text(&vector["prefix"])).unwrap();
        let name = text(&vector["name"]);

        match key_of(Kind::Lock, &prefix, name) {
            Ok(key) => {
                assert_eq!(vector["key"], key.as_ref(), "{vector}");
                assert_eq!(record_name(&prefix, &key).as_deref(), Some(name));
                assert_eq!(vector["queue"], format!("{}/", ticket_folder(&prefix, &key)));
            }
            Err(error) => {
                let refused = if error.kind() == ErrorKind::InvalidUrl { "prefix" } else { "name" };
                assert_eq!(vector["refused"], refused, "{vector}: {error}");
            }
        }
    }
}

#[test]
fn records_mean_what_the_vectors_say() {
    for mut vector in vectors(include_str!("../../../docs/vectors/records.json")) {
        let fields = vector.as_object_mut().unwrap();
        let about = fields.remove("about").unwrap();
        let key = Path::parse(text(&fields.remove("key").unwrap())).unwrap();
        let body = match fields.remove("record") {
            Some(record) => record.to_string(),
            None => text(&fields.remove("text").unwrap()).to_owned(),
        };

        // The vector's remaining fields are the expected meaning.
        assert_eq!(meaning(&key, &body), vector, "{about}");
    }
}

fn meaning(key: &Path, body: &str) -> Value {
    let record = match Record::decode_of(kind_of(key), body.as_bytes()) {
        Ok(record) => record,
        Err(error) => {
            let meaning = if error.may_be_newer { "newer" } else { "corrupt" };
            return json!({ "meaning": meaning, "fault": error.path });
        }
    };
    let Some(entry) = record.holders.first() else {
        return json!({ "meaning": if record.done.is_some() { "done" } else { "free" } });
    };

    let mut held = json!({ "meaning": "held", "expires": entry.own_ttl().is_some() });
    if let Some(ticket) = &entry.ticket {
        held["ticket"] = ticket_key(&Path::default(), key, ticket).as_ref().into();
    }
    held
}

#[test]
fn tickets_have_the_names_of_the_vectors() {
    for vector in vectors(include_str!("../../../docs/vectors/tickets.json")) {
        let parsed = Ticket::from_name(text(&vector["name"]));
        if vector["ignored"] == true {
            assert_eq!(parsed, None, "{vector}");
            continue;
        }

        let owner: Owner = serde_json::from_value(vector["owner"].clone()).unwrap();
        let ticket = Ticket::new(
            WallTime::from_micros(number(&vector["since"]).unwrap()),
            text(&vector["id"]).parse().unwrap(),
            Duration::from_millis(number(&vector["ttl_ms"]).unwrap()),
            if vector["mode"] == "shared" { Mode::Shared } else { Mode::Exclusive },
            number(&vector["permits"]).unwrap(),
            &owner,
        );
        assert_eq!(parsed.as_ref(), Some(&ticket), "{vector}");
        assert_eq!(ticket.owner(), owner);

        let token = FencingToken::ZERO.plus(number(&vector["token"]).unwrap());
        assert_eq!(
            vector["entry_id"],
            HolderEntry::admitted(&ticket, token, ticket.since).id.to_string()
        );
    }
}

#[test]
fn descriptions_have_the_fingerprints_of_the_vectors() {
    for vector in vectors(include_str!("../../../docs/vectors/fingerprints.json")) {
        let digest = fingerprint::of_text(text(&vector["description"]).as_bytes());
        assert_eq!(vector["fingerprint"], digest, "{vector}");
        assert_eq!(sha256_hex(text(&vector["digested"]).as_bytes()), digest, "{vector}");
    }
}
