//! The bodies of the fuzz targets. `tests/it/format/corpus.rs` includes this file too, to run the
//! same checks on the corpus without a fuzzer.

use http::{HeaderMap, HeaderName, HeaderValue};
use leaselock::ErrorKind;
use leaselock::internals::date_of;
use leaselock::internals::key::{key_of, record_name};
use object_store::path::Path;
use proto::record::{Kind, Record};
use url::Url;

/// Decodes the input as a record. If decoding succeeds, the record must be plausible and must
/// survive a round trip through the encoder.
pub fn record_decode(input: &[u8]) {
    for (kind, limit) in [(Kind::Lock, 1024 * 1024), (Kind::Ticket, 64 * 1024)] {
        check_record(kind, limit, input);
    }
}

fn check_record(kind: Kind, limit: usize, input: &[u8]) {
    let Ok(record) = Record::decode_of(kind, input) else { return };
    assert_eq!(record.kind == Kind::Ticket, kind == Kind::Ticket);
    assert_plausible(&record);
    // Numbers with an exponent grow when re-encoded, which can push the record over its size limit.
    let Ok(written) = record.encode() else { return };
    assert!(written.len() <= limit);
    let again = Record::decode_of(kind, &written).expect("an encoded record decodes");
    if again.history.len() == record.history.len() {
        assert_eq!(again, record);
    }
    assert_eq!(again.encode().expect("it was encoded before"), written);
}

/// Asserts that the record's values are within the limits in `docs/internals/protocol.md`.
pub fn assert_plausible(record: &Record) {
    const LARGEST_TOKEN: u64 = 1 << 52;
    assert!(record.token.get() <= LARGEST_TOKEN);
    assert!(record.holders.len() <= 1024 && record.history.len() <= 16);
    if let Some(done) = &record.done {
        assert!(record.kind == Kind::Once && record.run().is_none());
        assert!(done.token <= record.token);
        let retention = done.retention.map(|time| time.as_millis());
        assert!(retention.is_none_or(|time| (1000..=3_155_760_000_000).contains(&time)));
        assert!(done.owner.label.len() <= 128 && done.owner.host.len() <= 255);
        assert!(done.owner.note.as_ref().is_none_or(|note| note.len() <= 1024));
    }
    for entry in &record.holders {
        assert!(entry.token <= record.token);
        assert!((1000..=86_400_000).contains(&entry.ttl.as_millis()));
        assert!(entry.renewals < u64::MAX);
        if let Some(ticket) = &entry.ticket {
            assert!(ticket.name().len() <= 230);
        }
        assert!(entry.owner.label.len() <= 128 && entry.owner.host.len() <= 255);
        assert!(entry.owner.note.as_ref().is_none_or(|note| note.len() <= 1024));
    }
    for hold in &record.history {
        assert!(hold.token.get() <= LARGEST_TOKEN);
        assert!(hold.ended.as_str().len() <= 64);
        assert!(hold.owner.label.len() <= 128 && hold.owner.host.len() <= 255);
        for text in [&hold.by, &hold.reason, &hold.owner.note].into_iter().flatten() {
            assert!(text.len() <= 1024);
        }
    }
}

/// The secret that the corpus uses in its URLs.
const SECRET: &str = "hunter2";

/// Opens a store, and checks that the only possible error is `InvalidUrl` and that no output leaks
/// the secret.
///
/// The first line of the input is the store's URL. Each further line is an option or a prefix.
pub fn store_url(input: &[u8]) {
    let Ok(text) = std::str::from_utf8(input) else { return };
    let mut lines = text.split('\n');
    let url = lines.next().unwrap_or_default();
    if touches_files(text) {
        return;
    }
    let mut builder = leaselock::Store::builder(url);
    for line in lines {
        builder = match line.split_once('=') {
            Some((key, value)) => builder.option(key, value),
            None => builder.prefix(line),
        };
    }
    let opened = futures::executor::block_on(builder.open());
    let (shown, debug) = match &opened {
        Ok(store) => (store.url().to_owned(), format!("{store:?}")),
        Err(error) => {
            assert_eq!(error.kind(), ErrorKind::InvalidUrl, "{error:?}");
            (error.to_string(), format!("{error:?}"))
        }
    };
    if has_secret(text) {
        assert!(!shown.contains(SECRET), "{shown}");
        assert!(!debug.contains(SECRET), "{debug}");
    }
    if opened.is_ok() {
        let shown = Url::parse(&shown).expect("the shown text is a URL");
        assert_eq!((shown.password(), shown.query(), shown.fragment()), (None, None, None));
    }
}

/// Returns whether opening the store might create or read a file. The fuzzer skips such inputs.
fn touches_files(text: &str) -> bool {
    let file_like = ["file", "account", "credential", "certificate", "path"];
    let lower = text.to_ascii_lowercase();
    let options = lower.split_once(['?', '\n']).map_or("", |(_, options)| options);
    let scheme = Url::parse(text.split('\n').next().unwrap_or_default());
    scheme.is_ok_and(|url| url.scheme() == "file")
        || (options.contains(['/', '%', '.'])
            && file_like.iter().any(|word| options.contains(word)))
}

/// Returns whether `SECRET` occurs exactly once in `text`, as a password or as the value of a
/// secret option.
fn has_secret(text: &str) -> bool {
    let mut parts = text.split(SECRET);
    let (Some(before), Some(after), None) = (parts.next(), parts.next(), parts.next()) else {
        return false;
    };
    let password = before.split_once("://").is_some_and(|(scheme, user)| {
        user.ends_with(':')
            && !user.contains(['/', '\\', '?', '#', '@', '\n', '\t', '\r'])
            && scheme.chars().all(|letter| letter.is_ascii_alphanumeric())
    }) && after.starts_with('@');
    let option = ["secret_access_key=", "account_key=", "bearer_token="];
    let option = before.contains(['?', '\n'])
        && !before.contains('#')
        && option.iter().any(|key| before.ends_with(key))
        && (after.is_empty() || after.starts_with(['&', '\n']));
    password || option
}

/// Converts lock names to object keys and back. Each name must map to one key under the prefix, and
/// no other key may map to a name.
///
/// The first line of the input is a prefix, and the second is a name or a key.
pub fn lock_name(input: &[u8]) {
    let Ok(text) = std::str::from_utf8(input) else { return };
    let (prefix, name) = text.split_once('\n').unwrap_or(("team/locks", text));
    let Ok(prefix) = Path::parse(prefix) else { return };
    if let Ok(key) = key_of(Kind::Lock, &prefix, name) {
        assert!(!name.is_empty() && key.as_ref().len() <= 489 + ".lock".len());
        assert!(!key.as_ref().contains("./") && !key.as_ref().contains('\\'), "{key}");
        let below: Vec<_> =
            key.prefix_match(&prefix).expect("the key is below the prefix").collect();
        assert_eq!(below.len(), name.split('/').count());
        for part in &below {
            // A leading dot is encoded, to keep clear of scratch objects, hidden files and `..`.
            assert!(!part.as_ref().is_empty() && !part.as_ref().starts_with('.'), "{key}");
        }
        assert!(key.as_ref().ends_with(".lock"));
        assert_eq!(record_name(&prefix, &key).as_deref(), Some(name));
    }
    if let Ok(key) = Path::parse(name)
        && let Some(name) = record_name(&prefix, &key)
    {
        assert_eq!(key_of(Kind::Lock, &prefix, &name).expect("the name is valid"), key);
    }
}

/// Extracts the date from HTTP response headers, given one per line. A cached response must not
/// yield a date.
pub fn http_date(input: &[u8]) {
    let mut headers = HeaderMap::new();
    for line in input.split(|byte| *byte == b'\n') {
        let colon = line.iter().position(|byte| *byte == b':').unwrap_or(line.len());
        let (name, value) = line.split_at(colon);
        let value = value.strip_prefix(b":").unwrap_or_default().trim_ascii();
        if let (Ok(name), Ok(value)) =
            (HeaderName::from_bytes(name), HeaderValue::from_bytes(value))
            && !headers.contains_key(&name)
        {
            headers.insert(name, value);
        }
    }
    let Some(date) = date_of(&headers) else { return };
    assert!(headers.get("age").is_none_or(|age| age == "0"));
    assert_eq!(date.micros() % 1_000_000, 0);
    // The years 1970 to 9999.
    assert!((0..253_402_300_800_000_000).contains(&date.micros()));
    let again = httpdate::fmt_http_date(date.into());
    headers.insert("date", again.parse().expect("the date is a valid header"));
    assert_eq!(date_of(&headers), Some(date));
}
