//! Tests `Date` headers. Only the library's HTTP client reads them, so these tests run a loopback
//! server that shares the manual clock.

use std::collections::HashMap;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::{Arc, Mutex};

use leaselock::clock::{Clock, WallTime};
use leaselock::inspect::LockState;
use leaselock::once::Outcome;
use leaselock::{LockGuard, Store};
use leaselock_test_support::busy::BusyResult;
use leaselock_test_support::clock::ManualClock;
use leaselock_test_support::timing::seconds;

/// Pairs of clock errors in seconds, for `Last-Modified` and `Date`.
const ERRORS: [(i64, i64); 3] = [(0, 60), (-60, 0), (-86_400, 86_400)];

#[tokio::test]
async fn date_ahead_of_last_modified_ends_no_lease() {
    for errors in ERRORS {
        let site = Site::new(errors, "");
        let held = site.holder().await;
        site.clock.advance(seconds(4));
        let lock = site.process().await.lock("x");
        let second = lock.try_acquire().await.acquired();
        assert!(held.is_held());
        assert!(second.is_none(), "two holders with the errors {errors:?}");
        let state = lock.inspect().await.expect("reads").state;
        assert!(state == LockState::Held, "a live lease is shown as {state:?}");
        // Check that the library does use these dates.
        site.clock.advance(seconds(31));
        site.newcomer_enters().await;
    }
}

#[tokio::test]
async fn date_ahead_of_last_modified_ends_no_result() {
    for errors in ERRORS {
        let (site, mut results) = (Site::new(errors, ""), Vec::new());
        for call in 0..3_u32 {
            let once = site.process().await.once("x").retention(seconds(30));
            let work = once.run(async |_| Ok::<_, leaselock::Error>(call)).await;
            results.push(matches!(work.expect("is answered"), Outcome::Ran(_)));
            site.clock.advance(seconds(20));
        }
        assert!(results == [true, false, true], "ran: {results:?} with the errors {errors:?}");
    }
}

#[tokio::test]
async fn newcomer_enters_the_morning_after_a_crash_behind_a_proxy() {
    for headers in ["", "Via: 1.1 proxy\r\n", "Via: 1.1 proxy\r\nAge: 0\r\n"] {
        let site = Site::new((0, 0), headers);
        let _dead = site.holder().await;
        site.clock.advance(seconds(8 * 3600));
        site.newcomer_enters().await;
    }
}

#[tokio::test]
async fn errors_with_earlier_dates_delay_no_takeover() {
    let site = Site::with_lagging_errors(2);
    let _dead = site.holder().await;
    site.clock.advance(seconds(3600));

    let store = site.process().await;
    // Acquiring a new lock gets a 404 first, and then a success.
    let _other = store.lock("new").auto_renew(false).acquire().await.expect("acquires");
    let attempt = store.lock("x").try_acquire().await;
    assert!(attempt.acquired().is_some(), "the lease of an hour ago still holds");
}

#[tokio::test]
async fn first_token_is_not_below_the_stores_time_although_its_date_lags() {
    let site = Site::with_lagging_errors(3);
    let (token, time) = (site.holder().await.token().get(), site.clock.now().wall.micros());
    assert!(token > time as u64, "the token {token} at the time {time}");
}

/// A minimal S3 server, with just enough for a lock without a queue.
struct Site {
    clock: ManualClock,
    listener: TcpListener,
    errors: (i64, i64),
    /// How many seconds the `Date` of an error response lags behind that of a successful one.
    lag_of_errors: i64,
    headers: &'static str,
    objects: Mutex<HashMap<String, Stored>>,
}

#[derive(Clone, Default)]
struct Stored {
    version: u64,
    stamp: String,
    body: Vec<u8>,
}

impl Site {
    fn new(errors: (i64, i64), headers: &'static str) -> Arc<Self> {
        Self::start(errors, 0, headers)
    }

    fn with_lagging_errors(seconds: i64) -> Arc<Self> {
        Self::start((0, 0), seconds, "")
    }

    fn start(errors: (i64, i64), lag_of_errors: i64, headers: &'static str) -> Arc<Self> {
        let listener = TcpListener::bind("127.0.0.1:0").expect("binds");
        let (clock, objects) = (ManualClock::new(), Mutex::default());
        let site = Arc::new(Self { clock, listener, errors, lag_of_errors, headers, objects });
        let server = Arc::clone(&site);
        std::thread::spawn(move || {
            for stream in server.listener.incoming().flatten() {
                let server = Arc::clone(&server);
                std::thread::spawn(move || server.serve(&stream));
            }
        });
        site
    }

    async fn process(&self) -> Store {
        let url = format!(
            "s3://locks?aws_endpoint=http://{}&aws_region=us-east-1&aws_allow_http=true\
             &aws_access_key_id=test&aws_secret_access_key=test",
            self.listener.local_addr().expect("is bound")
        );
        let builder = Store::builder(url).clock(Arc::new(self.clock.clone()));
        builder.check_preconditions(false).open().await.expect("opens")
    }

    async fn holder(&self) -> LockGuard {
        self.process().await.lock("x").auto_renew(false).acquire().await.expect("acquires")
    }

    async fn newcomer_enters(&self) {
        let attempt = self.process().await.lock("x").try_acquire().await;
        let guard =
            attempt.acquired().unwrap_or_else(|| panic!("still held, with {:?}", self.headers));
        assert_eq!(guard.previous().expect("there was a holder").ended.as_str(), "expired");
    }

    fn date(&self, error: i64) -> String {
        let time = WallTime::from_micros(self.clock.now().wall.micros() + error * 1_000_000);
        httpdate::fmt_http_date(time.into())
    }

    fn serve(&self, mut stream: &TcpStream) -> Option<()> {
        let mut reader = BufReader::new(stream);
        let lines = (&mut reader).lines().map_while(Result::ok);
        let head: Vec<_> = lines.take_while(|line| !line.is_empty()).collect();
        let header = |name: &str| head.iter().find_map(|line| line.strip_prefix(name));
        let mut body = vec![0; header("content-length: ").unwrap_or("0").parse().ok()?];
        reader.read_exact(&mut body).ok()?;
        let (method, key) = head.first()?.split_once(' ')?;
        let mut objects = self.objects.lock().ok()?;
        let found = objects.get(key).cloned();
        let e_tag = found.as_ref().map(|found| format!("\"{}\"", found.version));
        let (status, shown) = match (method, found) {
            ("GET", Some(found)) => (200, found),
            ("PUT", found) if header("if-match: ") == e_tag.as_deref() => {
                let version = found.unwrap_or_default().version + 1;
                let stored = Stored { version, stamp: self.date(self.errors.0), body };
                objects.insert(key.to_owned(), stored.clone());
                (200, Stored { body: Vec::new(), ..stored })
            }
            ("PUT", _) => (412, Stored::default()),
            _ => (404, Stored::default()),
        };
        let Stored { version, stamp, body } = shown;
        let lag = if status >= 400 { self.lag_of_errors } else { 0 };
        let date = self.date(self.errors.1 - lag);
        let head = format!(
            "HTTP/1.1 {status} -\r\nDate: {date}\r\nLast-Modified: {stamp}\r\nETag: \"{version}\"\r\n\
             Content-Length: {}\r\nConnection: close\r\n{}\r\n",
            body.len(),
            self.headers
        );
        stream.write_all(&[head.as_bytes(), &body].concat()).ok()
    }
}
