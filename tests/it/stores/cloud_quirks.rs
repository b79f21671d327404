//! Tests behaviour that is peculiar to one cloud, and requests or responses that can never work.
//!
//! We check "at once" by the error's kind, which would be `Unavailable` after retries.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpListener;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};

use futures::TryStreamExt;
use leaselock::testing::FakeStore;
use leaselock::{ErrorKind, Store};
use leaselock_test_support::emulators::Backend;
use leaselock_test_support::test_store::TestStore;
use object_store::{Attribute, Attributes};

const ABSENT: &str = "<Error><Code>BlobNotFound</Code></Error>";
const TOKEN: &str = r#"{"access_token":"issued","expires_in":3600,"expires_on":"4000000000"}"#;
const MODIFIED: &str = "last-modified: Thu, 01 Jan 2026 00:00:00 GMT";

/// A server that responds to each request with `answer(head)`, where the head is in lower case.
struct Stub {
    url: String,
    heads: Arc<Mutex<Vec<String>>>,
}

impl Stub {
    fn start(answer: impl Fn(&str) -> String + Send + 'static) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
        let url = format!("http://{}", listener.local_addr().expect("has an address"));
        let heads = Arc::<Mutex<Vec<String>>>::default();
        let seen = Arc::clone(&heads);
        std::thread::spawn(move || {
            for client in listener.incoming().map_while(Result::ok) {
                let mut reader = BufReader::new(&client);
                let lines = reader.by_ref().lines().map_while(Result::ok);
                let lines: Vec<_> = lines.take_while(|line| !line.is_empty()).collect();
                let head = lines.join("\n").to_lowercase();
                let length = head.lines().find_map(|line| line.strip_prefix("content-length: "));
                let mut body = vec![0; length.map_or(0, |it| it.parse().expect("is a number"))];
                let _ = reader.read_exact(&mut body);

                let response = answer(&head);
                seen.lock().expect("is not poisoned").push(head);
                let _ = (&client).write_all(response.as_bytes());
            }
        });
        Self { url, heads }
    }

    fn heads(&self) -> Vec<String> {
        self.heads.lock().expect("is not poisoned").clone()
    }

    async fn as_s3(&self) -> Store {
        open(&format!("s3://lake?aws_endpoint={}&aws_skip_signature=true", self.url), &[]).await
    }

    async fn as_google(&self) -> Store {
        open(&format!("gs://lake?google_base_url={}&google_bearer_token=a", self.url), &[]).await
    }

    /// Returns an Azure store that gets its tokens from `service`.
    async fn as_azure(&self, service: &Self) -> Store {
        let url = format!("az://lake?account_name=team&endpoint={}", self.url);
        open(&url, &[("IDENTITY_ENDPOINT", &service.url)]).await
    }
}

async fn open(url: &str, variables: &[(&str, &str)]) -> Store {
    let builder = Store::builder(format!("{url}&allow_http=true")).check_preconditions(false);
    let variables = variables.iter().copied().chain([("HOME", "/nonexistent")]);
    builder.environment(variables).open().await.expect("opens")
}

fn response(status: u16, headers: &[&str], rest: &str) -> String {
    let headers: String = headers.iter().flat_map(|header| [header, "\r\n"]).collect();
    format!("HTTP/1.1 {status} X\r\nconnection: close\r\n{headers}{rest}")
}

fn with_length(status: u16, headers: &[&str], body: &str) -> String {
    response(status, headers, &format!("content-length: {}\r\n\r\n{body}", body.len()))
}

fn in_chunks(headers: &[&str], body: &str) -> String {
    let chunks = format!("{:x}\r\n{body}\r\n0\r\n\r\n", body.len());
    response(200, headers, &format!("transfer-encoding: chunked\r\n\r\n{chunks}"))
}

fn accepts_gzip(head: &str) -> bool {
    head.contains("accept-encoding: gzip")
}

fn metadata(name: &str, value: &str) -> Attributes {
    Attributes::from_iter([(Attribute::Metadata(name.to_owned().into()), value.to_owned())])
}

// Azure's metadata service

#[tokio::test]
async fn update_of_azures_metadata_service_is_waited_out() {
    let requests = AtomicUsize::new(0);
    let service = Stub::start(move |_| match requests.fetch_add(1, Ordering::Relaxed) {
        0..3 => with_length(404, &[], ""),
        _ => with_length(200, &[], TOKEN),
    });
    let store = Stub::start(|_| with_length(404, &[], ABSENT)).as_azure(&service).await;

    store.lock("x").inspect().await.expect("gets a token");

    assert_eq!(service.heads().len(), 4);
}

#[tokio::test]
async fn service_that_only_ever_returns_404_has_no_credentials() {
    let service = Stub::start(|_| with_length(404, &[], ""));
    let store = Stub::start(|_| with_length(404, &[], ABSENT)).as_azure(&service).await;

    let at_first = store.lock("x").try_inspect().await.expect_err("gets no token");
    let in_the_end = store.lock("x").inspect().await.expect_err("gets no token");

    assert_eq!(at_first.kind(), ErrorKind::Unavailable, "{at_first:?}");
    assert_eq!(in_the_end.kind(), ErrorKind::MissingCredentials, "{in_the_end:?}");
}

#[tokio::test]
async fn service_that_has_issued_a_token_has_an_outage_if_it_returns_404() {
    let requests = AtomicUsize::new(0);
    let service = Stub::start(move |_| match requests.fetch_add(1, Ordering::Relaxed) {
        0 => with_length(200, &[], TOKEN),
        _ => with_length(404, &[], ""),
    });
    let has_expired = "HTTP/1.1 401 Unauthorized\r\nconnection: close\r\n\r\n";
    let store = Stub::start(|_| has_expired.to_owned()).as_azure(&service).await;

    let error = store.lock("x").try_inspect().await.expect_err("gets no new token");

    assert_eq!(error.kind(), ErrorKind::Unavailable, "{error:?}");
}

// Requests that can't be sent

#[tokio::test]
async fn attributes_that_no_cloud_accepts_are_refused_on_every_path() {
    let fake = FakeStore::new();
    let memory = leaselock::open("memory:///").await.expect("opens");
    for store in [fake.store(), &memory] {
        assert_attributes_are_refused(store).await;
    }
}

#[tokio::test]
#[ignore = "needs an emulator"]
async fn attributes_that_no_cloud_accepts_are_not_sent() {
    for backend in [Backend::Ministack, Backend::Azurite, Backend::Gcs] {
        let url = backend.fresh_url();
        let store = Store::builder(url).check_preconditions(false).open().await.expect("opens");
        assert_attributes_are_refused(&store).await;
    }
}

async fn assert_attributes_are_refused(store: &Store) {
    let guard = store.lock("x").acquire().await.expect("acquires");
    let objects = store.objects();
    let mut claimed = guard.fence(&objects).claim("old").await.expect("claims");
    for attributes in [
        metadata("city", "Köln"),
        metadata("city", "a\nb"),
        metadata("Köln", "1"),
        metadata("a b", "1"),
        metadata("", "1"),
        metadata("a", &"1".repeat(8192)),
        Attributes::from_iter([(Attribute::ContentDisposition, "attachment; filename=Köln")]),
        Attributes::from_iter([(Attribute::ContentType, "1".repeat(70_000))]),
        Attributes::from_iter([(Attribute::StorageClass, "Kühl")]),
    ] {
        let fence = guard.fence(&objects).attributes(attributes.clone());
        *claimed.attributes_mut() = attributes;
        for result in [
            fence.put_new("new", "{}").await,
            fence.put_fenced("new", "{}").await,
            fence.claim("new").await.map(drop),
            claimed.put("{}").await,
        ] {
            assert_eq!(result.expect_err("is refused").kind(), ErrorKind::InvalidOptions);
        }
    }

    *claimed.attributes_mut() = metadata("city", "K%C3%B6ln");
    claimed.put("{}").await.expect("the claim is still usable");
    assert!(objects.read("new").await.expect("reads").is_none());
}

#[tokio::test]
#[cfg(unix)]
async fn object_in_a_directory_keeps_metadata_that_no_cloud_accepts() {
    let test_store = TestStore::on(Backend::File);
    let attributes = metadata("city", &"Köln".repeat(2000));
    let (client, key) = (test_store.object_store(), test_store.path("old"));
    client.put_opts(&key, "{}".into(), attributes.clone().into()).await.expect("writes");
    let store = test_store.open().await;
    let guard = store.lock("x").acquire().await.expect("acquires");
    let fence = guard.fence(&store.objects());

    fence.claim("old").await.expect("claims").put("[1]").await.expect("writes");
    fence.put_fenced("old", "[2]").await.expect("writes");

    let object = store.objects().read("old").await.expect("reads").expect("exists");
    assert_eq!(*object.attributes(), attributes);
}

#[tokio::test]
async fn metadata_cannot_pose_as_the_librarys_own() {
    let store = leaselock::open("memory:///").await.expect("opens");
    let guard = store.lock("x").acquire().await.expect("acquires");
    for (name, value) in [("LeaselockToken", "1"), ("leaselockempty", "true")] {
        let fence = guard.fence(&store.objects()).attributes(metadata(name, value));

        fence.put_new(name, "{}").await.expect("writes");

        let object = store.objects().read(name).await.expect("reads").expect("exists");
        assert!(object.attributes().is_empty());
        assert_eq!(object.token(), Some(guard.token()));
    }
}

#[tokio::test]
async fn key_that_no_cloud_accepts_is_refused() {
    let server = Stub::start(|_| with_length(500, &[], ""));
    let memory = leaselock::open("memory:///").await.expect("opens");
    memory.objects().put_new("ö".repeat(1024), "{}").await.expect("Azure accepts this");

    let fake = FakeStore::new();
    for store in [fake.store(), &memory, &server.as_s3().await] {
        let (objects, path) = (store.objects(), "a".repeat(1025));
        for result in [objects.put_new(&path, "{}").await, objects.read(&path).await.map(drop)] {
            assert_eq!(result.expect_err("is too long").kind(), ErrorKind::InvalidName);
        }
    }
    assert!(server.heads().is_empty());
}

#[tokio::test]
async fn option_that_makes_an_invalid_header_fails_at_once() {
    let server = Stub::start(|_| with_length(500, &[], ""));
    for url in [
        format!("s3://lake?aws_endpoint={}&access_key_id=a&secret_access_key=b", server.url),
        format!("az://lake?account_name=team&endpoint={}&azure_storage_token=a", server.url),
        format!("gs://lake?google_base_url={}&google_bearer_token=a", server.url),
    ] {
        let store = open(&format!("{url}&default_content_type=text/k%C3%B6ln"), &[]).await;

        let error = store.objects().put_new("new", "{}").await.expect_err("cannot be sent");

        assert_eq!(error.kind(), ErrorKind::InvalidUrl, "{error:?}");
    }
    assert!(server.heads().is_empty());
}

#[tokio::test]
async fn token_that_makes_an_invalid_header_fails_at_once() {
    let server = Stub::start(|_| with_length(500, &[], ""));
    let service = Stub::start(|_| with_length(200, &[], &TOKEN.replace("issued", "a\\nb")));
    let store = server.as_azure(&service).await;
    for result in [
        store.lock("x").acquire().await.map(drop),
        store.objects().read("x").await.map(drop),
        store.listing("").records().try_next().await.map(drop),
    ] {
        let error = result.expect_err("cannot be sent");
        assert_eq!(error.kind(), ErrorKind::InvalidUrl, "{error:?}");
    }
    assert!(server.heads().is_empty());
}

// Responses that can't be read

#[tokio::test]
async fn response_that_cannot_be_parsed_fails_at_once() {
    use ErrorKind::{UnfitStore, UnreadableRecord};

    const E_TAG: &str = "etag: \"1\"";
    for (headers, kind) in [
        ([E_TAG, MODIFIED, "x-goog-meta-city: Köln"], UnreadableRecord),
        ([E_TAG, MODIFIED, "content-disposition: attachment; filename=Köln"], UnreadableRecord),
        ([E_TAG, MODIFIED, "cache-control: Köln"], UnreadableRecord),
        ([E_TAG, MODIFIED, "x-goog-generation: ö"], UnfitStore),
        ([E_TAG, "last-modified: yesterday", "x-goog-generation: 1"], UnfitStore),
    ] {
        let store = Stub::start(move |_| with_length(200, &headers, "{}")).as_google().await;
        let memory = leaselock::open("memory:///").await.expect("opens");
        let guard = memory.lock("x").acquire().await.expect("acquires");

        for result in [
            store.objects().read("x").await.map(drop),
            guard.fence(&store.objects()).claim("x").await.map(drop),
            store.lock("x").acquire().await.map(drop),
        ] {
            let error = result.expect_err("cannot be read");
            assert_eq!(error.kind(), kind, "{error:?}");
        }
    }
}

#[tokio::test]
async fn write_with_an_unreadable_response_is_unconfirmed() {
    let server = Stub::start(|_| with_length(200, &["etag: \"ö\""], ""));

    let error = server.as_s3().await.objects().put_new("x", "{}").await.expect_err("has no ETag");

    assert_eq!(error.kind(), ErrorKind::Unconfirmed, "{error:?}");
}

#[tokio::test]
async fn login_page_with_odd_headers_is_an_outage() {
    const PAGE: [&str; 2] = ["content-type: text/html", "etag: \"1\""];
    for server in [
        Stub::start(|_| in_chunks(&PAGE, "<h1>Log in</h1>")),
        Stub::start(|_| with_length(200, &[PAGE[0], "last-modified: now"], "<h1>Log in</h1>")),
    ] {
        let error = server.as_s3().await.lock("x").try_inspect().await.expect_err("is a page");

        assert_eq!(error.kind(), ErrorKind::Unavailable, "{error:?}");
    }
}

// Compressed objects

/// A size above which responses aren't buffered.
const LARGE: usize = 9 << 20;

#[tokio::test]
async fn object_that_r2_unpacks_is_read_as_it_is_stored() {
    for (size, content_type) in [(3, "content-type: text/html"), (LARGE, "content-type: a/b")] {
        let server = Stub::start(move |head| match accepts_gzip(head) {
            true => with_length(200, &["etag: \"1\"", "content-encoding: gzip"], "packed"),
            false => in_chunks(&["etag: W/\"1\"", content_type], &"1".repeat(size)),
        });

        let object = server.as_s3().await.objects().read("x").await.expect("reads");

        assert_eq!(object.expect("exists").bytes(), "packed");
        assert!(!accepts_gzip(&server.heads()[0]));
    }
}

#[tokio::test]
async fn object_that_never_arrives_as_it_is_stored_is_refused_at_once() {
    const GZIP: &str = "content-encoding: gzip";
    for second in [
        in_chunks(&["etag: \"1\""], "plain"),
        in_chunks(&["etag: \"1\"", GZIP], &"1".repeat(LARGE)),
        with_length(200, &["etag: W/\"1\"", GZIP], "packed by a proxy"),
    ] {
        let server = Stub::start(move |head| match accepts_gzip(head) {
            true => second.clone(),
            false => in_chunks(&["etag: \"1\""], "plain"),
        });

        let error = server.as_s3().await.objects().read("x").await.expect_err("is refused");

        assert_eq!(error.kind(), ErrorKind::UnfitStore, "{error:?}");
    }
}

/// Starts a server that sends a compressed object of `size` bytes in chunks, as Google does.
fn google_with_packed_object(size: usize, is_always_unpacked: bool) -> Stub {
    Stub::start(move |head| {
        let length = format!("x-goog-stored-content-length: {size}");
        let mut headers = vec![MODIFIED, "etag: \"1\"", "x-goog-generation: 7", &length];
        headers.extend(["x-guploader-uploadid: 1", "x-goog-stored-content-encoding: gzip"]);
        if is_always_unpacked || !accepts_gzip(head) {
            return in_chunks(&headers, "plain");
        }
        headers.push("content-encoding: gzip");
        in_chunks(&headers, &"p".repeat(size))
    })
}

#[tokio::test]
async fn packed_object_that_google_sends_in_chunks_is_read() {
    for size in [6, LARGE] {
        let store = google_with_packed_object(size, false).as_google().await;

        let object = store.objects().read("x").await.expect("reads").expect("exists");

        assert!(*object.bytes() == "p".repeat(size));
    }
}

#[tokio::test]
async fn stored_length_is_not_taken_for_that_of_an_unpacked_body() {
    let store = google_with_packed_object(6, true).as_google().await;

    let error = store.objects().read("x").await.expect_err("is refused");

    assert_eq!(error.kind(), ErrorKind::UnfitStore, "{error:?}");
}

// Azure's endpoints

#[tokio::test]
async fn data_lake_endpoint_is_replaced_only_in_azures_domains() {
    for (given, used) in [
        ("team.dfs.core.windows.net", "team.blob.core.windows.net"),
        ("Team.DFS.core.chinacloudapi.cn", "team.blob.core.chinacloudapi.cn"),
        ("team.z01.dfs.storage.azure.net", "team.z01.blob.storage.azure.net"),
        ("team.dfs.example", "team.dfs.example"),
    ] {
        let string = format!("AccountName=team;BlobEndpoint=http://{given}");
        let endpoint = format!("http://{given}");
        for variable in
            [("AZURE_STORAGE_CONNECTION_STRING", &*string), ("AZURE_STORAGE_ENDPOINT", &*endpoint)]
        {
            // The proxy responds itself, so nothing is sent to these hosts.
            let proxy = Stub::start(|_| with_length(404, &[], ABSENT));
            let url = format!("az://lake?account_name=team&token=a&proxy_url={}", proxy.url);

            open(&url, &[variable]).await.lock("x").inspect().await.expect("reads");

            let head = &proxy.heads()[0];
            assert!(head.starts_with(&format!("get http://{used}/lake/")), "{head}");
        }
    }
}
