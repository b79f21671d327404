//! Tests that a name is either rejected before any request, or works on every store, even with
//! waiters.

use std::assert_matches;
use std::cell::Cell;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures::TryStreamExt;
use leaselock::internals::key::key_of;
use leaselock::once::Outcome;
use leaselock::quorum::Quorum;
use leaselock::{Error, ErrorKind, Lock, Store, escape};
use leaselock_test_support::bucket::{Bucket, Cloud, RequestOutcome};
use leaselock_test_support::clock::eventually_async;
use leaselock_test_support::on_every_store;
use leaselock_test_support::test_store::TestStore;
use leaselock_test_support::world::World;
use object_store::path::Path;
use proptest::prelude::*;
use proptest::test_runner::{Config, TestRunner};
use proto::record::Kind;

/// Returns which store would reject or alter `key`, and why. This includes kinds of store that have
/// no profile.
fn trouble_with(key: &str) -> Option<&'static str> {
    let parts: Vec<_> = key.split('/').collect();
    let folder_bytes = key.rfind('/').map_or(0, |slash| slash + 1);
    let rules = [
        (key.len() > 1024, "all clouds: more than 1,024 bytes"),
        (key.contains(char::is_control), "Azure: a control character"),
        (key.contains('\\'), "Azure: a backslash"),
        (parts.iter().any(|part| part.ends_with('.')), "Azure: a dot at the end of a part"),
        (parts.len() > 61, "Azure with a hierarchical namespace: more than 61 parts"),
        (key.starts_with(".well-known/acme-challenge/"), "Google: a reserved folder"),
        (parts.len() > 51, "Google with a hierarchical namespace: more than 50 folders"),
        (folder_bytes > 512, "Google with a hierarchical namespace: a folder over 512 bytes"),
        (parts.iter().any(|part| part.len() > 254), "a directory: a part over 254 bytes"),
    ];
    rules.into_iter().find(|(is_broken, _)| *is_broken).map(|(_, rule)| rule)
}

/// Logs the key of every request from now on.
fn note_keys(bucket: &Bucket) -> Arc<Mutex<Vec<String>>> {
    let keys = Arc::new(Mutex::new(Vec::new()));
    let noted = Arc::clone(&keys);
    bucket.on_request(move |request| {
        noted.lock().expect("is not poisoned").push(request.key.to_string());
        RequestOutcome::Plain
    });
    keys
}

async fn open_below(world: &World, prefix: &str) -> Result<Store, Error> {
    world.builder().prefix(prefix).open().await
}

/// Returns a fair lock whose ticket gets the longest possible name.
fn with_longest_ticket(store: &Store, name: &str) -> Lock {
    store.lock(name).fair().owner("o".repeat(128)).note("n".repeat(1024))
}

async fn listed(store: &Store, start: &str) -> Result<Vec<String>, Error> {
    store.listing(start).names().map_ok(|listed| listed.name).try_collect().await
}

/// Uses `name` in every way that generates a key. Returns false if the prefix or the name is
/// rejected.
async fn is_used_without_trouble(cloud: Cloud, prefix: &str, name: &str) -> bool {
    let world = World::new();
    world.bucket.imitate(cloud);
    let keys = note_keys(&world.bucket);
    let first_use = async {
        let store = open_below(&world, prefix).await?;
        let guard = store.lock(name).try_acquire().await?;
        Ok::<_, Error>((store, guard))
    };
    let (store, guard) = match first_use.await {
        Ok(used) => used,
        Err(error) => {
            assert!([ErrorKind::InvalidName, ErrorKind::InvalidUrl].contains(&error.kind()));
            assert_eq!(world.bucket.counts().total(), 0, "{error:?} came after a request");
            return false;
        }
    };

    let waiter = with_longest_ticket(&open_below(&world, prefix).await.expect("opens"), name);
    let waiting = tokio::spawn(async move { waiter.acquire().await });
    world.clock.pass(Duration::from_secs(3)).await;
    assert_eq!(store.lock(name).inspect().await.expect("reads").waiters.len(), 1);
    let others = async {
        guard.release().await.expect("releases");
        let admitted = waiting.await.expect("does not panic").expect("gets its turn");
        admitted.release().await.expect("releases");
        assert_eq!(listed(&store, name).await.expect("lists"), [name]);

        let once = store.once(name).trust_key(true);
        let outcome = once.run(async |_| Ok::<_, Error>(1)).await.expect("runs");
        assert_matches!(outcome, Outcome::Ran(1));
    };
    others.await;

    for key in keys.lock().expect("is not poisoned").iter() {
        assert_eq!(trouble_with(key), None, "{key}");
    }
    true
}

/// Generates text from a few runs of repeated pieces, so that it's often long, deeply nested or
/// both.
fn text(most_runs: usize) -> impl Strategy<Value = String> {
    let plain = prop::sample::select(&["a", "ab", "語", "é", "%", "🦀", "a/", "a.b/", "語語/"][..]);
    let odd = prop::sample::select(
        &[".", "./", "/", "\\", " ", "#", "+&=:", "\u{85}", ".lock", ".well-known/acme-challenge/"]
            [..],
    );
    let run = prop_oneof![
        3 => (plain, 1..90_usize).prop_map(|(piece, times)| piece.repeat(times)),
        3 => (1..260_usize).prop_map(|bytes| format!("{}/", "x".repeat(bytes))),
        2 => odd.prop_map(str::to_owned),
    ];
    prop::collection::vec(run, 0..=most_runs).prop_map(|runs| runs.concat())
}

/// Returns the longest start of `text` that is a valid name under `prefix`. Bugs tend to hide at
/// that limit.
fn longest_name<'a>(prefix: &Path, text: &'a str) -> &'a str {
    let ends = (0..=text.len().min(1024)).rev();
    let mut beginnings = ends.filter_map(|end| text.get(..end));
    beginnings.find(|name| key_of(Kind::Lock, prefix, name).is_ok()).unwrap_or_default()
}

#[test]
#[ignore = "slow"]
fn every_name_is_refused_at_once_or_fits_every_store_in_a_queue() {
    let (refused, used, longest) = (Cell::new(0), Cell::new(0), Cell::new(0));
    let config = Config { cases: 150, failure_persistence: None, ..Config::default() };
    let cases = (prop::sample::select(Cloud::ALL.to_vec()), text(2), text(6));

    let outcome = TestRunner::new(config).run(&cases, |(cloud, prefix, text)| {
        let runtime =
            tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build();
        let runtime = runtime.expect("starts");
        let path = Path::parse(&prefix).unwrap_or_default();

        for name in [text.as_str(), longest_name(&path, &text)] {
            if runtime.block_on(is_used_without_trouble(cloud, &prefix, name)) {
                used.set(used.get() + 1);
                let key = key_of(Kind::Lock, &path, name).expect("was used");
                longest.set(longest.get().max(key.as_ref().len()));
            } else {
                refused.set(refused.get() + 1);
            }
        }
        Ok(())
    });

    outcome.expect("holds");
    assert!(refused.get() > 20 && used.get() > 20, "{refused:?} refused, {used:?} used");
    assert!(longest.get() > 450, "the longest key had {longest:?} bytes");
}

/// Opening a store rejects such a prefix, but the fuzz targets can pass any prefix.
#[test]
fn prefix_beyond_the_limits_of_a_key_is_refused() {
    for (prefix, reason) in [("p".repeat(600), "600 bytes"), ("p/".repeat(60), "60 parts")] {
        let error = key_of(Kind::Lock, &Path::parse(prefix).expect("is a path"), "x").err();
        assert_refused(error, ErrorKind::InvalidUrl, reason);
    }
}

#[tokio::test(start_paused = true)]
async fn any_escaped_text_is_a_name_below_the_longest_and_deepest_prefix() {
    let prefix = "prefix7/".repeat(31) + "prefix78";
    assert_eq!((prefix.len(), prefix.split('/').count()), (256, 32));
    for text in ["Acme Inc.", "..", "a\\b/c.lock", &"語".repeat(400), &".".repeat(400)] {
        let name = escape(text).expect("is not empty");
        assert!(is_used_without_trouble(Cloud::Azure, &prefix, &name).await, "{name}");
    }
}

on_every_store!(longest_deepest_and_oddest_names_work_in_a_queue);

async fn longest_deepest_and_oddest_names_work_in_a_queue(test_store: TestStore) {
    let (store, other) = (test_store.open().await, test_store.open().await);
    let prefix = test_store.path("");
    let long = format!("{}/", "語".repeat(27)).repeat(4);
    let wide = "w".repeat(600);
    let deep = "d/".repeat(300);
    let workflow = ".NET/..a/⚙\u{fe0f} 👩\u{200d}💻";

    for text in [&long, &wide, &deep, workflow, "a b+c&d=e/\\\"#%2F*<>?[]^`{|}~:;@,$!'()"] {
        let name = longest_name(&prefix, text);
        let guard = store.lock(name).acquire().await.expect(name);
        let waiter = with_longest_ticket(&other, name);
        let waiting = tokio::spawn(async move { waiter.acquire().await });
        let waits_or_has_failed = async || {
            let waiters = store.lock(name).inspect().await.expect(name).waiters;
            !waiters.is_empty() || waiting.is_finished()
        };
        eventually_async("the waiter has a ticket", waits_or_has_failed).await;

        guard.release().await.expect(name);
        let admitted = waiting.await.expect("does not panic").expect(name);
        admitted.release().await.expect(name);
        assert_eq!(listed(&store, name).await.expect(name), [name]);
    }
}

#[track_caller]
fn assert_refused(error: Option<Error>, kind: ErrorKind, reason: &str) {
    let error = error.unwrap_or_else(|| panic!("accepted despite {reason:?}"));
    assert_eq!(error.kind(), kind, "{error:?}");
    assert!(error.message().contains(reason), "{error:?} does not say {reason:?}");
    assert!(error.hint().is_some(), "{error:?}");
}

/// Azure would store `Acme Inc./7` as `Acme Inc/7`, and `x.lock.` would overwrite the record of
/// `x`.
///
/// Hazard H49.
#[tokio::test(start_paused = true)]
async fn what_azure_would_change_is_refused_wherever_it_becomes_a_key() {
    let world = World::new();
    let store = open_below(&world, "p").await.expect("opens");
    let name = "Acme Inc./7";
    let errors = [
        store.lock(name).try_acquire().await.err(),
        store.once(name).try_start().await.err(),
        listed(&store, "Acme Inc./").await.err(),
        store.objects().read(name).await.err(),
        store.objects().put_new(name, "").await.err(),
    ];
    for error in errors {
        assert_refused(error, ErrorKind::InvalidName, "\"Acme Inc.\" ends in a dot");
    }

    for (path, reason) in [("x.lock.", "ends in a dot"), ("a\\b", "backslash")] {
        let error = store.objects().put_new(path, "").await.err();
        assert_refused(error, ErrorKind::InvalidName, reason);
    }
    assert_eq!(world.bucket.counts().total(), 0);
}

#[tokio::test(start_paused = true)]
async fn path_that_cannot_be_a_key_is_refused_by_every_method() {
    let world = World::new();
    let store = open_below(&world, "p").await.expect("opens");
    let guard = store.lock("writers").acquire().await.expect("acquires");
    let (objects, fence) = (store.objects(), guard.fence(&store.objects()));
    world.bucket.reset();

    for (path, reason) in [
        ("", "empty"),
        ("/a", "begins or ends"),
        ("a/", "begins or ends"),
        ("a//b", "//"),
        (".", "\".\""),
        ("a/../b", ".."),
        ("a\nb", "control"),
        ("a\u{85}b", "control"),
    ] {
        let errors = [
            objects.read(path).await.err(),
            objects.update(path, |_| Ok(Some("[]"))).await.err(),
            objects.put_new(path, "[]").await.err(),
            fence.claim(path).await.err(),
            fence.put_fenced(path, "[]").await.err(),
            fence.put_new(path, "[]").await.err(),
        ];
        for error in errors {
            assert_refused(error, ErrorKind::InvalidName, reason);
        }
    }
    assert_eq!(world.bucket.counts().total(), 0);
}

#[tokio::test(start_paused = true)]
async fn prefix_that_some_store_would_change_or_refuse_is_refused() {
    let world = World::new();
    for (prefix, reason) in [
        ("Acme Inc./locks", "ends in a dot"),
        ("a\\b", "backslash"),
        ("prod /locks", "whitespace"),
        ("cafe\u{301}", "NFC"),
        ("a\u{81}b", "control character"),
        ("a\u{fffe}b", "noncharacter"),
        (".well-known/acme-challenge", "Google"),
        (&"p".repeat(250), "249 bytes"),
        (&"prefix7/".repeat(40), "319 bytes"),
        (&"p/".repeat(33), "33 parts"),
    ] {
        assert_refused(open_below(&world, prefix).await.err(), ErrorKind::InvalidUrl, reason);
    }
    let error = leaselock::open("memory:///Acme%20Inc./locks").await.err();
    assert_refused(error, ErrorKind::InvalidUrl, "ends in a dot");
}

#[tokio::test(start_paused = true)]
async fn name_without_room_for_a_ticket_is_refused_with_the_numbers() {
    let store = open_below(&World::new(), "team/locks").await.expect("opens");
    let name = ["語".repeat(22).as_str(); 4].join("/");

    let error = store.lock(name).try_acquire().await.err();

    let reason = "it takes 795 bytes, and at most 478 are allowed below this store's prefix";
    assert_refused(error, ErrorKind::InvalidName, reason);
}

/// With only two usable members, the quorum couldn't survive losing one of them.
#[tokio::test]
async fn quorum_refuses_a_name_that_is_too_long_for_any_member() {
    let mut stores = Vec::new();
    for prefix in ["", "", &"p".repeat(200)] {
        stores.push(Store::builder("memory:///").prefix(prefix).open().await.expect("opens"));
    }
    let quorum = Quorum::new(stores).expect("is odd");

    let error = quorum.lock(format!("{0}/{0}", "n".repeat(200))).try_acquire().await.err();

    assert_refused(error, ErrorKind::InvalidName, "at most 288");
}

#[tokio::test]
async fn url_of_a_store_leads_to_its_prefix() {
    let keys = "?aws_access_key_id=id&aws_secret_access_key=secret";
    for base in ["s3://lake", "s3://lake/a%20b/", "https://s3.eu-west-1.amazonaws.com/lake/a"] {
        for prefix in ["", "b", "/b/c/", "50% off?/#1", "a%2Fb/%2e%2e", "größe=1&a:b@c+d"] {
            let builder = Store::builder(format!("{base}{keys}")).prefix(prefix);
            let store = builder.open().await.expect(prefix);

            let again = leaselock::open(&format!("{}{keys}", store.url())).await.expect(prefix);

            assert_eq!((again.prefix(), again.url()), (store.prefix(), store.url()));
            assert!(!store.url().contains("secret"), "{store:?}");
        }
    }
}
