//! Tests that rewriting a user's object keeps its KMS key. Proxies add the key to the emulators'
//! responses.

use std::sync::{Arc, Mutex};

use leaselock::{Error, Store};
use leaselock_test_support::emulators::Backend;
use leaselock_test_support::proxy::{Fault, FaultProxy};

const TYPE: &str = "x-amz-server-side-encryption";
const KEY: &str = "x-amz-server-side-encryption-aws-kms-key-id";
const BUCKET_KEY: &str = "x-amz-server-side-encryption-bucket-key-enabled";
const SCOPE: &str = "x-ms-encryption-scope";
const KEY_NAME: &str = "x-goog-encryption-kms-key-name";

type Headers<'a> = &'a [(&'static str, &'static str)];
/// Sorted by name.
type SentHeaders = Vec<(String, String)>;

/// A store in which every read of the object `state` has some extra headers.
struct Encrypted {
    store: Store,
    /// The path and the encryption headers of each write.
    writes: Arc<Mutex<Vec<(String, SentHeaders)>>>,
    proxies: Vec<FaultProxy>,
}

impl Encrypted {
    async fn open(backend: Backend, options: &str, of_reads: Headers<'_>) -> Self {
        let mut url = backend.fresh_url().to_string();
        let plain = Store::builder(&url).check_preconditions(false).open().await.expect("opens");
        plain.objects().put_new("state", "[0]").await.expect("creates");

        let mut proxies = Vec::new();
        for &(name, value) in of_reads {
            let proxy;
            (proxy, url) = FaultProxy::in_front_of(&url);
            proxy.plan(move |request| match request.is_get() && request.path.ends_with("state") {
                true => Fault::AddResponseHeader(name, value.to_owned()),
                false => Fault::Pass,
            });
            proxies.push(proxy);
        }
        let (recorder, url) = FaultProxy::in_front_of(&url);
        let writes = Arc::<Mutex<Vec<_>>>::default();
        let recorded = Arc::clone(&writes);
        recorder.plan(move |request| {
            let mut headers = request.headers.clone();
            headers.retain(|(name, _)| name.contains("encryption"));
            headers.sort();
            if request.is_put() {
                recorded.lock().expect("is not poisoned").push((request.path.clone(), headers));
            }
            Fault::Pass
        });
        proxies.push(recorder);

        let store = Store::builder(url + options).check_preconditions(false);
        Self { store: store.open().await.expect("opens"), writes, proxies }
    }

    /// Rewrites `state` in every way, and checks that each write has exactly the `expected` headers.
    async fn assert_rewritten_with(&self, expected: Headers<'_>) {
        let objects = self.store.objects();
        objects.update("state", |_| Ok::<_, Error>(Some("[1]"))).await.expect("updates");
        let locks = leaselock::open("memory:///").await.expect("opens");
        let guard = locks.lock("writers").acquire().await.expect("acquires");
        let fence = guard.fence(&objects);
        let mut claimed = fence.claim("state").await.expect("claims");
        claimed.put("[2]").await.expect("writes");
        claimed.put("[3]").await.expect("writes again");
        let mut claimed = fence.claim("state").await.expect("is claimed already");
        claimed.put("[4]").await.expect("writes");
        fence.put_fenced("state", "[5]").await.expect("writes");

        let writes = self.writes_of("state");
        assert!(writes.len() >= 6, "{writes:?}");
        let expected: Vec<_> =
            expected.iter().map(|&(name, value)| (name.to_owned(), value.to_owned())).collect();
        assert!(writes.iter().all(|headers| *headers == expected), "{writes:?}, not {expected:?}");
    }

    fn writes_of(&self, name: &str) -> Vec<SentHeaders> {
        let writes = self.writes.lock().expect("is not poisoned");
        writes.iter().filter(|(path, _)| path.ends_with(name)).map(|it| it.1.clone()).collect()
    }
}

#[tokio::test]
#[ignore = "needs an emulator"]
async fn object_keeps_its_key_and_gives_it_to_no_other() {
    let kms = &[(TYPE, "aws:kms"), (KEY, "theirs"), (BUCKET_KEY, "true")];
    let version = "projects/p/locations/l/keyRings/r/cryptoKeys/k/cryptoKeyVersions/3";
    let key_name = "projects/p/locations/l/keyRings/r/cryptoKeys/k";
    let cases: [(Backend, Headers<'_>, Headers<'_>); 5] = [
        (Backend::Ministack, kms, kms),
        // Repeating this type would override a bucket's newer default key.
        (Backend::Ministack, &[(TYPE, "AES256")], &[]),
        // Google's server for S3 clients refuses a mix of both clouds' headers.
        (Backend::Ministack, &[(KEY_NAME, version)], &[]),
        // Azurite verifies the signature.
        (Backend::Azurite, &[(SCOPE, "theirs")], &[(SCOPE, "theirs")]),
        (Backend::Gcs, &[(KEY_NAME, version)], &[(KEY_NAME, key_name)]),
    ];
    for (backend, of_reads, expected) in cases {
        let bucket = Encrypted::open(backend, "", of_reads).await;

        bucket.assert_rewritten_with(expected).await;

        bucket.store.objects().put_new("other", "[]").await.expect("creates");
        assert_eq!(bucket.writes_of("other"), [[]]);
    }
}

#[tokio::test]
#[ignore = "needs an emulator"]
async fn only_an_option_that_names_a_key_replaces_it() {
    for (options, key) in [
        ("&aws_server_side_encryption=aws:kms&aws_sse_kms_key_id=ours", "ours"),
        ("&aws_sse_kms_key_id=ours", "ours"),
        ("&aws_server_side_encryption=aws:kms", "theirs"),
        ("&aws_server_side_encryption=AES256", "theirs"),
        ("&aws_acl=private", "theirs"),
    ] {
        let of_reads = &[(TYPE, "aws:kms"), (KEY, "theirs")];
        let bucket = Encrypted::open(Backend::Ministack, options, of_reads).await;

        bucket.assert_rewritten_with(&[(TYPE, "aws:kms"), (KEY, key)]).await;
    }
}

#[tokio::test]
#[ignore = "needs an emulator"]
async fn option_that_names_a_key_encrypts_new_objects_without_a_type() {
    let bucket = Encrypted::open(Backend::Ministack, "&aws_sse_kms_key_id=ours", &[]).await;

    bucket.store.objects().put_new("other", "[]").await.expect("creates");

    let expected = [(TYPE, "aws:kms"), (KEY, "ours")];
    assert_eq!(
        bucket.writes_of("other"),
        [expected.map(|(name, value)| (name.into(), value.into()))]
    );
}

#[tokio::test]
#[ignore = "needs an emulator"]
async fn object_keeps_both_layers_of_encryption() {
    let dsse = [(TYPE, "aws:kms:dsse"), (KEY, "theirs")];
    let bucket = Encrypted::open(Backend::Ministack, "", &dsse).await;

    // The emulator doesn't know this type.
    let _ = bucket.store.objects().update("state", |_| Ok::<_, Error>(Some("[1]"))).await;

    assert_eq!(bucket.writes_of("state")[0], dsse.map(|(name, value)| (name.into(), value.into())));
}

/// Our MinIO has no KMS. It says so with 501, but only after it has verified the signature.
#[tokio::test]
#[ignore = "needs an emulator"]
async fn write_with_a_key_has_a_valid_signature() {
    for options in ["", "&aws_unsigned_payload=true"] {
        let of_reads = &[(TYPE, "aws:kms"), (KEY, "theirs")];
        let bucket = Encrypted::open(Backend::Minio, options, of_reads).await;

        let objects = bucket.store.objects();
        objects.update("state", |_| Ok::<_, Error>(Some("[1]"))).await.expect_err("has no KMS");

        let write = bucket.proxies[0].log().into_iter().find(|entry| entry.method == "PUT");
        assert_eq!(write.and_then(|entry| entry.upstream), Some(501), "{options}");
    }
}
