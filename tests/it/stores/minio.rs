//! Tests that a MinIO that can lose a write is refused (hazard H40), against a mock server.
//! `./test refused-servers` tests real servers with one and five drives.

use std::collections::HashMap;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use leaselock::clock::{Clock, SystemClock};
use leaselock::diagnosis::{Diagnosis, Verdict};
use leaselock::inspect::LockState;
use leaselock::once::Forget;
use leaselock::{Break, ErrorKind, Store};

const CACHE: &str = "/locks/.leaselock/checked-1";
const HEALTH: &str = "/minio/health/cluster";
/// The mark of a check that asked for the drives only if an update created a missing object.
const PROBED: &str = "minio-checked";
const HOUR: Duration = Duration::from_hours(1);

// Responses of the health endpoint: a status, and any headers.
const ONE_DRIVE: (u16, &str) = (200, "X-Minio-Write-Quorum: 1\r\n");
const FIVE_DRIVES: (u16, &str) = (200, "X-Minio-Write-Quorum: 3\r\n");
const DEGRADED: (u16, &str) = (503, "X-Minio-Write-Quorum: 3\r\n");
const STARTING: (u16, &str) = (503, "X-Minio-Server-Status: offline\r\n");
const HIDDEN: (u16, &str) = (404, "");
const REDIRECTED: (u16, &str) = (302, "Location: http://127.0.0.1:9/login\r\n");
const BAD_GATEWAY: (u16, &str) = (502, "");

#[tokio::test]
async fn old_minio_with_several_drives_is_refused_until_repaired() {
    for (name, health) in [("MinIO", FIVE_DRIVES), ("nginx", FIVE_DRIVES), ("", DEGRADED)] {
        let server = Server::start(name, health);

        let error = server.process().await.lock("x").acquire().await.expect_err("is refused");

        assert!(error.kind() == ErrorKind::UnfitStore && error.hint().is_some(), "{error:?}");
        assert!(server.take_requests_for("/") < 40, "a refusal needs no races");
        assert!(!server.state().objects.contains_key(CACHE), "no proof is saved");
    }

    let server = Server::start("MinIO", FIVE_DRIVES);
    assert_eq!(server.cycle().await, Err(ErrorKind::UnfitStore));
    assert!(!server.diagnose().await.is_fit());
    server.state().health = ONE_DRIVE;
    assert_eq!(server.cycle().await, Ok(()));
}

#[tokio::test]
async fn only_a_pass_that_could_be_minios_is_rechecked() {
    for (name, may_be_minio) in [("MinIO", true), ("nginx", true), ("SeaweedFS 4.48", false)] {
        let server = Server::start(name, FIVE_DRIVES);
        server.save_pass(&[]);

        let expected = if may_be_minio { Err(ErrorKind::UnfitStore) } else { Ok(()) };
        assert_eq!(server.cycle().await, expected, "{name}");

        assert_eq!(server.take_requests_for("/check-") > 0, may_be_minio, "{name}");
        assert_eq!(server.state().objects[CACHE].body.is_empty(), may_be_minio, "{name}");
    }
}

#[tokio::test]
async fn pass_of_a_minio_with_one_drive_is_rechecked_once() {
    for marks in [&[][..], &[PROBED]] {
        let server = Server::start("MinIO", ONE_DRIVE);
        server.save_pass(marks);

        for is_rechecked in [true, false] {
            assert_eq!(server.cycle().await, Ok(()));
            assert_eq!(server.take_requests_for("/check-") > 0, is_rechecked);
        }
        // Without this mark, older versions would keep replacing our pass, and we theirs.
        let cache = String::from_utf8(server.state().objects[CACHE].body.clone()).expect("is text");
        assert!(cache.contains(&format!("\n{PROBED}\t")), "{cache}");
    }
}

#[tokio::test]
async fn pass_that_only_probed_is_withdrawn_from_a_server_named_minio() {
    for (name, expected) in [("MinIO", Err(ErrorKind::UnfitStore)), ("Silo", Ok(()))] {
        let server = Server::start(name, FIVE_DRIVES);
        server.state().is_old = false;
        server.save_pass(&[PROBED]);

        assert_eq!(server.cycle().await, expected, "{name}");

        assert_eq!(server.take_requests_for("/check-") > 0, expected.is_err(), "{name}");
        assert_eq!(server.state().objects[CACHE].body.is_empty(), expected.is_err(), "{name}");
    }
}

#[tokio::test]
async fn operators_and_holders_can_still_use_a_refused_minio() {
    let server = Server::start("MinIO", FIVE_DRIVES);
    let unchecked = Store::builder(server.url()).check_preconditions(false);
    let unchecked = unchecked.open().await.expect("opens");
    let lock = unchecked.lock("held").ttl(HOUR).auto_renew(false);
    let guard = lock.acquire().await.expect("acquires");
    let holder = guard.detach().await.expect("detaches").holder;
    let _stuck = unchecked.lock("stuck").ttl(HOUR).acquire().await.expect("acquires");
    unchecked.once("done").run(async |_| Ok::<_, leaselock::Error>(())).await.expect("runs");
    assert_eq!(server.cycle().await, Err(ErrorKind::UnfitStore));

    let info = server.process().await.lock("held").inspect().await.expect("reads");
    assert_eq!(info.state, LockState::Held);
    let renewed = server.process().await.lock("held").resume(holder).await.expect("renews");
    renewed.release().await.expect("releases");
    server.process().await.lock("stuck").break_lease(Break::force()).await.expect("breaks");
    server.process().await.once("done").forget(Forget::force()).await.expect("forgets");
}

#[tokio::test]
async fn only_a_server_that_may_be_faulty_gets_the_warning() {
    for (name, health, is_old, warns) in [
        ("nginx", ONE_DRIVE, true, false),
        ("nginx", HIDDEN, true, true),
        ("MinIO", ONE_DRIVE, false, false),
        ("Silo", FIVE_DRIVES, false, false),
    ] {
        let server = Server::start(name, health);
        server.state().is_old = is_old;

        let diagnosis = server.diagnose().await;

        let has_warning = diagnosis.findings.iter().any(|finding| {
            finding.verdict == Verdict::Warning
                && finding.consequence.is_some_and(|text| text.contains("two holders"))
        });
        assert!(diagnosis.is_fit() && has_warning == warns, "{name}, {health:?}: {diagnosis:?}");
    }
}

#[tokio::test]
async fn newer_server_with_several_drives_is_refused_only_if_it_is_named_minio() {
    for (name, health, expected) in [
        ("MinIO", FIVE_DRIVES, Err(ErrorKind::UnfitStore)),
        ("MinIO", DEGRADED, Err(ErrorKind::UnfitStore)),
        ("MinIO", ONE_DRIVE, Ok(())),
        ("MinIO AIStor", FIVE_DRIVES, Ok(())),
        ("Silo", FIVE_DRIVES, Ok(())),
        ("nginx", FIVE_DRIVES, Ok(())),
    ] {
        let server = Server::start(name, health);
        server.state().is_old = false;

        assert_eq!(server.cycle().await, expected, "{name}, {health:?}");

        assert_eq!(server.take_requests_for(HEALTH) > 0, name == "MinIO", "{name}");
        assert_eq!(server.diagnose().await.is_fit(), expected.is_ok(), "{name}, {health:?}");
    }
}

#[tokio::test]
async fn proxy_that_hides_the_health_endpoint_stops_no_lock() {
    for (health, attempts) in [(REDIRECTED, 1), (BAD_GATEWAY, 3)] {
        let server = Server::start("nginx", health);

        assert_eq!(server.cycle().await, Ok(()), "{health:?}");

        assert_eq!(server.take_requests_for(HEALTH), attempts, "{health:?}");
    }
}

#[tokio::test]
async fn minio_that_is_starting_gets_no_pass() {
    let server = Server::start("MinIO", STARTING);

    let diagnosis = server.diagnose().await;

    assert!(diagnosis.findings.iter().any(|finding| finding.verdict == Verdict::Unclear));
    assert!(!server.state().objects.contains_key(CACHE));
}

/// A minimal S3 server with MinIO's health endpoint. Its listings are empty.
struct Server {
    address: SocketAddr,
    /// The `Server` header.
    name: &'static str,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    health: (u16, &'static str),
    /// Whether an update creates a missing object.
    is_old: bool,
    objects: HashMap<String, Stored>,
    writes: u64,
    requested: Vec<String>,
}

struct Stored {
    e_tag: String,
    body: Vec<u8>,
}

impl Server {
    fn start(name: &'static str, health: (u16, &'static str)) -> Arc<Self> {
        let listener = TcpListener::bind("127.0.0.1:0").expect("binds");
        let address = listener.local_addr().expect("is bound");
        let state = Mutex::new(State { health, is_old: true, ..State::default() });
        let server = Arc::new(Self { address, name, state });
        let accepting = Arc::clone(&server);
        std::thread::spawn(move || {
            for stream in listener.incoming().flatten() {
                let server = Arc::clone(&accepting);
                std::thread::spawn(move || {
                    let mut reader = BufReader::new(&stream);
                    while server.serve(&mut reader).is_some() {}
                });
            }
        });
        server
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("is not poisoned")
    }

    fn url(&self) -> String {
        format!(
            "s3://locks?aws_endpoint=http://{}&aws_region=us-east-1&aws_allow_http=true\
             &aws_access_key_id=test&aws_secret_access_key=test",
            self.address
        )
    }

    async fn process(&self) -> Store {
        leaselock::open(self.url()).await.expect("opens")
    }

    async fn cycle(&self) -> Result<(), ErrorKind> {
        let guard = self.process().await.lock("x").acquire().await.map_err(|it| it.kind())?;
        guard.release().await.expect("releases");
        Ok(())
    }

    async fn diagnose(&self) -> Diagnosis {
        self.process().await.diagnose().await.expect("is open")
    }

    /// Saves a fresh pass, with the `marks` that say how its check looked for a faulty MinIO.
    fn save_pass(&self, marks: &[&str]) {
        let seconds = SystemClock.now().wall.micros() / 1_000_000;
        let origin = format!("http://{}/locks/. {:?}", self.address, self.name);
        let mut body = format!("{seconds} false false true\t{origin}\n").into_bytes();
        for mark in marks {
            body.extend(format!("{mark}\t{origin}\n").bytes());
        }
        self.state().objects.insert(CACHE.into(), Stored { e_tag: "\"0\"".into(), body });
    }

    /// Returns how many requests since the last call had `text` in their path.
    fn take_requests_for(&self, text: &str) -> usize {
        self.state().requested.drain(..).filter(|path| path.contains(text)).count()
    }

    fn serve(&self, reader: &mut BufReader<&TcpStream>) -> Option<()> {
        let lines = reader.by_ref().lines().map_while(Result::ok);
        let head: Vec<_> = lines.take_while(|line| !line.is_empty()).collect();
        let header = |name: &str| head.iter().find_map(|line| line.strip_prefix(name));
        let mut body = vec![0; header("content-length: ").unwrap_or("0").parse().ok()?];
        reader.read_exact(&mut body).ok()?;
        let mut words = head.first()?.split(' ');
        let (method, path) = (words.next()?, words.next()?);

        let (status, headers, body) =
            self.state().respond(method, path, header("if-match: "), body);
        let date = httpdate::fmt_http_date(SystemClock.now().wall.into());
        let head = format!(
            "HTTP/1.1 {status} -\r\nServer: {}\r\nDate: {date}\r\nLast-Modified: {date}\r\n\
             Content-Length: {}\r\n{headers}\r\n",
            self.name,
            body.len()
        );
        reader.get_mut().write_all(&[head.as_bytes(), &body].concat()).ok()
    }
}

impl State {
    /// Returns the status, headers and body of the response.
    fn respond(
        &mut self,
        method: &str,
        path: &str,
        if_match: Option<&str>,
        body: Vec<u8>,
    ) -> (u16, String, Vec<u8>) {
        self.requested.push(path.to_owned());
        let error = |status, code| {
            (status, String::new(), format!("<Error><Code>{code}</Code></Error>").into_bytes())
        };
        match (method, self.objects.get(path)) {
            _ if path == HEALTH => (self.health.0, self.health.1.into(), Vec::new()),
            _ if path.contains("list-type") => (200, String::new(), "<ListBucketResult/>".into()),
            ("GET", Some(found)) => (200, format!("ETag: {}\r\n", found.e_tag), found.body.clone()),
            ("PUT", Some(found)) if if_match != Some(&found.e_tag) => {
                error(412, "PreconditionFailed")
            }
            ("PUT", None) if if_match.is_some() && !self.is_old => error(404, "NoSuchKey"),
            ("PUT", _) => {
                self.writes += 1;
                let e_tag = format!("\"{}\"", self.writes);
                let headers = format!("ETag: {e_tag}\r\n");
                self.objects.insert(path.to_owned(), Stored { e_tag, body });
                (200, headers, Vec::new())
            }
            ("DELETE", _) => {
                self.objects.remove(path);
                (204, String::new(), Vec::new())
            }
            _ => error(404, "NoSuchKey"),
        }
    }
}
