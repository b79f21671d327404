//! Tests the proxy in front of a minimal store.

use std::collections::HashMap;
use std::io;

use tokio::io::{AsyncWriteExt, BufReader};
use tokio::net::{TcpListener, TcpSocket, TcpStream};

use super::*;
use crate::proxy::http::{
    Headers, Request, Response, has_body, header, read_head, read_request, read_response,
};
use crate::timing::BEYOND_STALL;

/// A minimal store that supports S3's preconditions.
#[derive(Default)]
struct Upstream {
    objects: Mutex<HashMap<String, (u64, Vec<u8>)>>,
    /// The method, target and headers of each request received.
    seen: Mutex<Vec<(String, String, Headers)>>,
    connections: AtomicU64,
}

impl Upstream {
    async fn start() -> (Arc<Self>, SocketAddr) {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let addr = listener.local_addr().expect("an address");
        let this = Arc::new(Self::default());
        let serving = Arc::clone(&this);
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                serving.connections.fetch_add(1, Ordering::SeqCst);
                let this = Arc::clone(&serving);
                tokio::spawn(async move {
                    let mut client = BufReader::new(stream);
                    while let Ok(Some(request)) = read_request(&mut client).await {
                        let close = request.target.starts_with("/until-close");
                        let answer = this.answer(request);
                        if client.get_mut().write_all(&answer).await.is_err() || close {
                            return;
                        }
                    }
                });
            }
        });
        (this, addr)
    }

    fn answer(&self, request: Request) -> Vec<u8> {
        let (method, target) = (request.method.clone(), request.target.clone());
        lock(&self.seen).push((method.clone(), target.clone(), request.headers.clone()));
        if target == "/chunked" {
            return b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\nETag: \"c\"\r\n\r\n\
                     3\r\nabc\r\n4;x=y\r\ndefg\r\n0\r\nX-Trailer: 1\r\n\r\n"
                .to_vec();
        }
        if target == "/until-close" {
            return b"HTTP/1.1 200 OK\r\n\r\nto the end".to_vec();
        }
        let mut objects = lock(&self.objects);
        let found = objects.get(&target).cloned();
        let condition = |name| header(&request.headers, name).map(str::to_owned);
        let tag = found.as_ref().map(|(version, _)| format!("\"{version}\""));
        let (status, tag, body) = match method.as_str() {
            "PUT" => {
                let none = condition("if-none-match").is_none_or(|_| found.is_none());
                let same = condition("if-match").is_none_or(|want| Some(want) == tag);
                if none && same {
                    let version = found.map_or(0, |(version, _)| version) + 1;
                    objects.insert(target, (version, request.body));
                    (200, Some(format!("\"{version}\"")), Vec::new())
                } else {
                    (412, None, b"<Error/>".to_vec())
                }
            }
            "DELETE" => {
                objects.remove(&target);
                (204, None, Vec::new())
            }
            _ => match found {
                Some(_) if condition("if-none-match") == tag => (304, tag, Vec::new()),
                Some((_, body)) => (200, tag, body),
                None => (404, None, b"<Error/>".to_vec()),
            },
        };
        let mut out = format!("HTTP/1.1 {status} X\r\nDate: {}\r\n", http_date(now()));
        if let Some(tag) = tag {
            out.push_str(&format!("ETag: {tag}\r\n"));
        }
        if status != 304 && status != 204 {
            out.push_str(&format!("Content-Length: {}\r\n", body.len()));
        }
        out.push_str("\r\n");
        let mut out = out.into_bytes();
        if has_body(&method, status) {
            out.extend(body);
        }
        out
    }

    fn body(&self, target: &str) -> Option<Vec<u8>> {
        lock(&self.objects).get(target).map(|(_, body)| body.clone())
    }

    fn version(&self, target: &str) -> u64 {
        lock(&self.objects).get(target).map_or(0, |(version, _)| *version)
    }
}

/// A client with a single connection.
struct Client(BufReader<TcpStream>);

impl Client {
    async fn new(proxy: &FaultProxy) -> Self {
        Self(BufReader::new(TcpStream::connect(proxy.addr()).await.expect("the proxy")))
    }

    async fn send(&mut self, head: &str, body: &str) -> io::Result<Response> {
        let (line, headers) = head.split_once('\n').unwrap_or((head, ""));
        let method = line.split(' ').next().expect("a method");
        let mut text = format!("{line} HTTP/1.1\r\nHost: locks.example:1\r\n");
        for header in headers.lines() {
            text.push_str(&format!("{header}\r\n"));
        }
        if method == "PUT" {
            text.push_str(&format!("Content-Length: {}\r\n", body.len()));
        }
        let body = if method == "PUT" { body } else { "" };
        text.push_str(&format!("\r\n{body}"));
        self.0.get_mut().write_all(text.as_bytes()).await?;
        read_response(&mut self.0, method).await.map(|(response, _)| response)
    }

    async fn status(&mut self, head: &str, body: &str) -> u16 {
        self.send(head, body).await.expect("a response").status
    }
}

const CREATE: &str = "PUT /locks/a?x=1\nIf-None-Match: *";

fn fails_with<T>(result: io::Result<T>, kind: io::ErrorKind) {
    let error = result.err().expect("a failure");
    assert_eq!(error.kind(), kind, "{error}");
}

async fn eventually(what: &str, is: impl Fn() -> bool) {
    for _ in 0..500 {
        if is() {
            return;
        }
        pause(Duration::from_millis(10)).await;
    }
    panic!("{what}: not within five seconds");
}

#[tokio::test]
async fn requests_and_responses_pass_unchanged() {
    let (store, addr) = Upstream::start().await;
    let proxy = FaultProxy::start(addr);
    let mut client = Client::new(&proxy).await;
    let put = client.send(CREATE, "hello").await.expect("a response");
    assert_eq!((put.status, header(&put.headers, "etag")), (200, Some("\"1\"")));
    assert_eq!(client.status(CREATE, "again").await, 412);
    let get = client.send("GET /locks/a?x=1", "").await.expect("a response");
    assert_eq!((get.status, &*get.body), (200, &b"hello"[..]));
    let head = client.send("HEAD /locks/a?x=1", "").await.expect("a response");
    assert_eq!((head.status, header(&head.headers, "content-length")), (200, Some("5")));
    let same = "GET /locks/a?x=1\nIf-None-Match: \"1\"";
    assert_eq!(client.status(same, "").await, 304);
    assert_eq!(client.status("DELETE /locks/a?x=1", "").await, 204);
    let chunked = client.send("GET /chunked", "").await.expect("a response");
    assert_eq!((chunked.status, &*chunked.body), (200, &b"abcdefg"[..]));
    assert_eq!(header(&chunked.headers, "etag"), Some("\"c\""));
    let to_end = client.send("GET /until-close", "").await.expect("a response");
    assert_eq!(&*to_end.body, b"to the end");
    assert_eq!(client.status("GET /none", "").await, 404);

    let (_, target, headers) = lock(&store.seen)[0].clone();
    assert_eq!(target, "/locks/a?x=1");
    assert_eq!(header(&headers, "host"), Some("locks.example:1"));
    assert_eq!(proxy.connections(), 1);
    assert_eq!(store.connections.load(Ordering::SeqCst), 2, "reused until the store closed one");
    assert_eq!((proxy.requests("PUT"), proxy.requests("GET")), (2, 5));
    assert_eq!((proxy.total_requests(), proxy.in_flight()), (9, 0));
    let log = proxy.log();
    assert_eq!(log.len(), 9);
    let first = Entry {
        method: "PUT".into(),
        path: "/locks/a".into(),
        status: Some(200),
        upstream: Some(200),
        fault: "Pass",
        conditional: true,
    };
    assert_eq!(log[0], first);
    proxy.clear_log();
    assert!(proxy.log().is_empty());
}

#[tokio::test]
async fn chunked_request_with_expectation_is_forwarded() {
    let (store, addr) = Upstream::start().await;
    let proxy = FaultProxy::start(addr);
    let mut client = Client::new(&proxy).await;
    let text = "PUT /c HTTP/1.1\r\nHost: h\r\nTransfer-Encoding: chunked\r\n\
                Expect: 100-continue\r\n\r\n5\r\nhello\r\n6\r\n world\r\n0\r\n\r\n";
    client.0.get_mut().write_all(text.as_bytes()).await.expect("sent");
    let head = read_head(&mut client.0).await.expect("a head");
    assert_eq!(head, b"HTTP/1.1 100 Continue\r\n\r\n");
    let (response, _) = read_response(&mut client.0, "PUT").await.expect("a response");
    assert_eq!(response.status, 200);
    assert_eq!(store.body("/c").as_deref(), Some(&b"hello world"[..]));
    client.0.get_mut().write_all(b"nonsense\r\n\r\n").await.expect("sent");
    let (response, _) = read_response(&mut client.0, "GET").await.expect("a response");
    assert_eq!(response.status, 400);
}

#[tokio::test]
async fn commit_faults_fail_after_the_write() {
    use io::ErrorKind::{ConnectionReset, UnexpectedEof};
    let (store, addr) = Upstream::start().await;
    let proxy = FaultProxy::start(addr);
    let mut version = 0;
    for (fault, kind) in [
        (Fault::CommitThenClose, UnexpectedEof),
        (Fault::CommitThenHalfClose, UnexpectedEof),
        (Fault::CommitThenReset, ConnectionReset),
        (Fault::CommitThenHalfBody, UnexpectedEof),
        (Fault::CommitThenHalfHead, UnexpectedEof),
    ] {
        proxy.on_put(2, fault.clone());
        let mut client = Client::new(&proxy).await;
        let put = |v: u64| format!("PUT /k\nIf-Match: \"{v}\"");
        if version == 0 {
            assert_eq!(client.status("PUT /k", "0").await, 200);
            version = 1;
        }
        assert_eq!(client.status(&put(version), "1").await, 200);
        fails_with(client.send(&put(version + 1), "2").await, kind);
        version += 2;
        assert_eq!(store.version("/k"), version, "{fault:?} came after the write");
        let mut client = Client::new(&proxy).await;
        assert_eq!(client.status(&put(version), "3").await, 200, "passes again");
        version += 1;
        let log = proxy.log();
        let entry = log.iter().find(|entry| entry.fault == fault.name());
        assert_eq!(entry.expect("an entry").upstream, Some(200));
    }
    proxy.on_put(1, Fault::CommitThenStatus(500));
    let mut client = Client::new(&proxy).await;
    let answer = client.send(CREATE, "x").await.expect("a response");
    assert_eq!(answer.status, 500);
    assert!(String::from_utf8_lossy(&answer.body).contains("<Code>InternalError</Code>"));
    assert!(header(&answer.headers, "date").is_some());
    assert_eq!(client.status(CREATE, "x").await, 412, "the first one was written");

    // A response without a body is cut off in its head.
    proxy.on_gets(Fault::CommitThenHalfBody);
    let mut client = Client::new(&proxy).await;
    let same = "GET /locks/a?x=1\nIf-None-Match: \"1\"";
    fails_with(client.send(same, "").await, UnexpectedEof);

    proxy.on_all_puts(Fault::CommitThenDelay(Duration::from_millis(80)));
    let mut client = Client::new(&proxy).await;
    let began = now();
    assert_eq!(client.status(CREATE, "x").await, 412);
    assert!(began.elapsed().expect("time passes") >= Duration::from_millis(80));
}

#[tokio::test]
async fn other_faults_fail_without_forwarding() {
    use io::ErrorKind::{ConnectionReset, UnexpectedEof};
    let (store, addr) = Upstream::start().await;
    let proxy = FaultProxy::start(addr);
    proxy.on_all_puts(Fault::Status(409));
    let mut client = Client::new(&proxy).await;
    let answer = client.send(CREATE, "x").await.expect("a response");
    assert_eq!(answer.status, 409);
    assert!(String::from_utf8_lossy(&answer.body).contains("ConditionalRequestConflict"));
    assert_eq!(client.status("PUT /free", "x").await, 200, "has no condition");
    proxy.on_gets(Fault::Status(503));
    assert_eq!(client.status("GET /free", "").await, 503);
    assert_eq!(client.status("HEAD /free", "").await, 503);
    proxy.on_put(1, Fault::CloseBefore);
    fails_with(client.send(CREATE, "x").await, UnexpectedEof);
    proxy.on_put(1, Fault::ResetBefore);
    let mut client = Client::new(&proxy).await;
    fails_with(client.send(CREATE, "x").await, ConnectionReset);
    assert_eq!(store.version("/locks/a?x=1"), 0);
    assert_eq!(lock(&store.seen).len(), 1);
    let none = proxy.log().iter().filter(|entry| entry.upstream.is_none()).count();
    assert_eq!(none, 5);
}

#[tokio::test]
async fn delayed_write_is_applied_after_its_client_disconnects() {
    let (store, addr) = Upstream::start().await;
    let proxy = FaultProxy::start(addr);
    proxy.on_put(1, Fault::DelayBefore(BEYOND_STALL));
    let mut client = Client::new(&proxy).await;
    let text = "PUT /late HTTP/1.1\r\nIf-None-Match: *\r\nContent-Length: 1\r\n\r\nx";
    client.0.get_mut().write_all(text.as_bytes()).await.expect("sent");
    eventually("the request arrives", || proxy.in_flight() == 1).await;
    drop(client);
    proxy.cut_all();
    assert_eq!(store.version("/late"), 0);
    eventually("the write is applied", || store.version("/late") == 1).await;
    eventually("the request is over", || proxy.in_flight() == 0).await;
    assert_eq!(proxy.log()[0].fault, "DelayBefore");
}

#[tokio::test]
async fn strip_add_and_twice_change_requests_or_responses() {
    let (store, addr) = Upstream::start().await;
    let proxy = FaultProxy::start(addr);
    let mut client = Client::new(&proxy).await;
    proxy.on_put(1, Fault::Twice);
    assert_eq!(client.status(CREATE, "1").await, 412, "the second of two");
    assert_eq!(store.version("/locks/a?x=1"), 1);
    proxy.on_all_puts(Fault::StripPreconditions);
    assert_eq!(client.status(CREATE, "2").await, 200, "the condition is gone");
    let json = "POST /upload?name=a&ifGenerationMatch=0&b=c";
    client.send(json, "").await.expect("a response");
    let (_, target, _) = lock(&store.seen).last().expect("a request").clone();
    assert_eq!(target, "/upload?name=a&b=c");

    proxy.on_gets(Fault::StripResponseHeader("etag"));
    let answer = client.send("GET /locks/a?x=1", "").await.expect("a response");
    assert!(header(&answer.headers, "etag").is_none());
    assert!(header(&answer.headers, "date").is_some());
    let past = http_date(SystemTime::UNIX_EPOCH + Duration::from_secs(784_111_777));
    assert_eq!(past, "Sun, 06 Nov 1994 08:49:37 GMT");
    proxy.on_gets(Fault::AddResponseHeader("date", past.clone()));
    let answer = client.send("GET /locks/a?x=1", "").await.expect("a response");
    let dates: Vec<_> =
        answer.headers.iter().filter(|(name, _)| name.eq_ignore_ascii_case("date")).collect();
    assert_eq!(dates, [&("date".to_owned(), past)]);
}

#[tokio::test]
async fn store_gets_latency_and_limits_and_other_processes_get_the_counts() {
    let (store, addr) = Upstream::start().await;
    let proxy = FaultProxy::start(addr);
    let latency = Duration::from_millis(20);
    proxy.answer_after(latency);
    proxy.limit(Limits { write_interval: Duration::from_hours(1), ..Limits::S3 });
    let mut client = Client::new(&proxy).await;

    let began = now();
    let update = "PUT /locks/a?x=1";
    for (head, status) in [(CREATE, 200), (CREATE, 412), (update, 200), (update, 503)] {
        assert_eq!(client.status(head, "x").await, status);
    }

    assert!(began.elapsed().expect("time passes") >= 4 * latency);
    assert_eq!(store.version("/locks/a?x=1"), 2);
    assert_eq!(client.status("PUT /locks/b", "x").await, 200);
    let counts = client.send("GET /fault-proxy/requests", "").await.expect("a response");
    assert_eq!(counts.body, br#"{"PUT 200":3,"PUT 412":1,"PUT 503":1}"#);
}

#[tokio::test]
async fn s3_dates_an_error_up_to_two_seconds_before_the_success_that_preceded_it() {
    let (_store, addr) = Upstream::start().await;
    let proxy = FaultProxy::start(addr);
    proxy.imitate(Cloud::S3);
    let mut client = Client::new(&proxy).await;
    assert_eq!(client.status(CREATE, "x").await, 200);
    let mut date_of = async |head| {
        let response = client.send(head, "").await.expect("a response");
        httpdate::parse_http_date(header(&response.headers, "date").unwrap()).unwrap()
    };

    // The gap is 1 or 2 s depending on the current fraction of a second, so loop until we see
    // both.
    let (began, mut gaps) = (now(), std::collections::BTreeSet::new());
    while !(gaps.contains(&1) && gaps.contains(&2)) {
        assert!(began.elapsed().unwrap() < 6 * BEYOND_STALL, "{gaps:?}");
        let success = date_of("GET /locks/a?x=1").await;
        let error = date_of("GET /locks/missing").await;
        gaps.insert(success.duration_since(error).unwrap_or_default().as_secs());
    }
    assert_eq!(gaps.last(), Some(&2));
}

#[tokio::test]
async fn plan_sees_numbered_requests() {
    let (_store, addr) = Upstream::start().await;
    let proxy = FaultProxy::start(addr);
    let seen = Arc::new(Mutex::new(Vec::new()));
    let plan = Arc::clone(&seen);
    proxy.plan(move |request| {
        let numbers = (request.seq, request.put_seq, request.is_conditional_put);
        lock(&plan).push((request.path.clone(), request.query.clone(), numbers));
        assert_eq!(request.header("HOST"), Some("locks.example:1"));
        Fault::Pass
    });
    let mut client = Client::new(&proxy).await;
    for head in [CREATE, "GET /locks/a", "PUT /b", CREATE] {
        client.send(head, "x").await.expect("a response");
    }
    let of = |path: &str, query: &str, numbers| (path.to_owned(), query.to_owned(), numbers);
    let expected = [
        of("/locks/a", "x=1", (1, 1, true)),
        of("/locks/a", "", (2, 0, false)),
        of("/b", "", (3, 1, false)),
        of("/locks/a", "x=1", (4, 2, true)),
    ];
    assert_eq!(*lock(&seen), expected);
}

#[tokio::test]
async fn random_faults_repeat_with_the_same_seed() {
    let (_store, addr) = Upstream::start().await;
    let mut rounds = Vec::new();
    for seed in [7, 7, 8] {
        let proxy = FaultProxy::start(addr);
        proxy.random(seed, 300, &[Fault::Status(500), Fault::Status(503)]);
        let mut client = Client::new(&proxy).await;
        let mut round = Vec::new();
        for _ in 0..200 {
            round.push(client.status("GET /none", "").await);
        }
        rounds.push(round);
    }
    assert_eq!(rounds[0], rounds[1]);
    assert_ne!(rounds[0], rounds[2]);
    let passed = rounds[0].iter().filter(|status| **status == 404).count();
    assert!((110..=170).contains(&passed), "{passed} of 200 passed");
    assert!(rounds[0].contains(&500) && rounds[0].contains(&503));
}

#[tokio::test]
async fn cut_and_refused_connections_fail() {
    let (store, addr) = Upstream::start().await;
    let proxy = FaultProxy::start(addr);
    let mut client = Client::new(&proxy).await;
    assert_eq!(client.status("GET /none", "").await, 404);
    proxy.cut_all();
    assert!(client.send("GET /none", "").await.is_err());
    let mut client = Client::new(&proxy).await;
    assert_eq!(client.status("GET /none", "").await, 404);

    proxy.refuse(true);
    assert!(client.send("GET /none", "").await.is_err());
    // The reset can arrive before `connect` returns.
    if let Ok(stream) = TcpStream::connect(proxy.addr()).await {
        let mut refused = Client(BufReader::new(stream));
        assert!(refused.send("GET /none", "").await.is_err());
    }
    assert_eq!((proxy.connections(), lock(&store.seen).len()), (2, 2));
    proxy.refuse(false);
    let mut client = Client::new(&proxy).await;
    assert_eq!(client.status("GET /none", "").await, 404);

    let gone = proxy.addr();
    drop(proxy);
    assert!(client.send("GET /none", "").await.is_err());
    assert!(TcpStream::connect(gone).await.is_err());
}

#[tokio::test]
async fn unreachable_store_closes_the_connection() {
    // The socket reserves the port but doesn't listen on it.
    let unused = TcpSocket::new_v4().expect("a socket");
    unused.bind(([127, 0, 0, 1], 0).into()).expect("a port");
    let addr = unused.local_addr().expect("an address");
    let proxy = FaultProxy::start(addr);
    let mut client = Client::new(&proxy).await;
    fails_with(client.send("GET /none", "").await, io::ErrorKind::UnexpectedEof);
}

#[tokio::test]
async fn concurrent_clients_reuse_connections() {
    let (store, addr) = Upstream::start().await;
    let proxy = Arc::new(FaultProxy::start(addr));
    let tasks: Vec<_> = (0..16)
        .map(|task| {
            let proxy = Arc::clone(&proxy);
            tokio::spawn(async move {
                let mut client = Client::new(&proxy).await;
                for _ in 0..50 {
                    assert_eq!(client.status(&format!("PUT /{task}"), "x").await, 200);
                }
            })
        })
        .collect();
    for task in tasks {
        task.await.expect("no panic");
    }
    assert_eq!((0..16).map(|task| store.version(&format!("/{task}"))).sum::<u64>(), 800);
    assert!(store.connections.load(Ordering::SeqCst) <= 32, "connections are reused");
}

#[test]
fn rewritten_urls_contain_only_the_proxy() {
    for (url, port) in [
        ("s3://locks/t?aws_endpoint=http://127.0.0.1:4566&aws_region=us-east-1", 4566),
        ("s3://locks?aws_endpoint=http%3a%2f%2flocalhost%3a4566", 4566),
        ("az://locks?azure_storage_endpoint=http%3A%2F%2F127.0.0.1%3A10000%2Fdev", 10_000),
        (
            "gs://locks?google_service_account_key=%7B%22gcs_base_url%22%3A%22http%3A%2F%2F\
             127.0.0.1%3A4443%22%2C%22disable_oauth%22%3Atrue%7D",
            4443,
        ),
    ] {
        let upstream = FaultProxy::upstream_of(url).expect("an address");
        assert_eq!(upstream, SocketAddr::from(([127, 0, 0, 1], port)), "{url}");
        let (proxy, through) = FaultProxy::in_front_of(url);
        assert_eq!(proxy.upstream(), upstream);
        assert_eq!(FaultProxy::upstream_of(&through), Some(proxy.addr()), "{through}");
        assert!(!through.contains(&port.to_string()), "{through}");
        let back = through
            .replace(&proxy.addr().port().to_string(), &port.to_string())
            .replace("127.0.0.1", "localhost");
        assert_eq!(back, url.replace("127.0.0.1", "localhost"));
    }
    assert_eq!(FaultProxy::upstream_of("memory:///"), None);
    assert_eq!(FaultProxy::upstream_of("s3://locks?aws_endpoint=http://127.0.0.1/"), None);
}

#[test]
fn proxy_starts_and_stops_without_a_runtime() {
    let proxy = FaultProxy::start(SocketAddr::from(([127, 0, 0, 1], 9)));
    let began = now();
    drop(proxy);
    assert!(began.elapsed().expect("time passes") < BEYOND_STALL);
}
