//! Tests `Date` headers. Only the library's HTTP client reads them, so these tests run a loopback
//! server that shares the manual clock.

use std::collections::HashMap;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};

use leaselock::clock::{Clock, WallTime};
use leaselock::inspect::LockState;
use leaselock::once::Outcome;
use leaselock::{Break, LockGuard, Store};
use leaselock_test_support::busy::BusyResult;
use leaselock_test_support::clock::{HookedClock, ManualClock};
use leaselock_test_support::timing::seconds;

/// Pairs of clock errors in seconds, for `Last-Modified` and `Date`.
const ERRORS: [(i64, i64); 3] = [(0, 60), (-60, 0), (-86_400, 86_400)];
/// How many seconds the clock of the proxy's host is ahead.
const AHEAD: i64 = 60;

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
async fn wrong_clock_of_proxy_and_contender_ends_no_lease() {
    let site = Site::new((0, AHEAD), "");
    let held = site.holder().await;
    let lock = site.process_beside_the_proxy().await.lock("x");
    site.take_requests();

    assert!(lock.try_acquire().await.acquired().is_none(), "two holders");

    assert!(held.is_held());
    assert_eq!(site.take_requests(), ["GET", "PUT probe", "GET probe", "DELETE probe"]);
    // The probe's result serves later attempts too.
    assert!(lock.try_acquire().await.acquired().is_none(), "two holders");
    assert_eq!(site.take_requests(), ["GET"]);
}

#[tokio::test]
async fn wrong_clock_of_proxy_and_operator_frees_no_lock() {
    let site = Site::new((0, AHEAD), "");
    let held = site.holder().await;
    held.renew().await.expect("renews");

    let operator = site.process_beside_the_proxy().await;
    operator.lock("x").break_lease(Break::force()).await.expect("breaks");

    let attempt = site.process().await.lock("x").try_acquire().await;
    assert!(attempt.acquired().is_none(), "two holders");
}

#[tokio::test]
async fn wrong_clock_of_proxy_and_caller_ends_no_result() {
    let (site, mut results) = (Site::new((0, AHEAD), ""), Vec::new());
    for store in [site.process().await, site.process_beside_the_proxy().await] {
        results.push(runs(&store).await);
    }
    site.clock.advance(seconds(AHEAD as u64 + 31));
    results.push(runs(&site.process_beside_the_proxy().await).await);

    assert_eq!(results, [true, false, true]);
}

async fn runs(store: &Store) -> bool {
    let once = store.once("x").retention(seconds(30));
    let outcome = once.run(async |_| Ok::<_, leaselock::Error>(())).await;
    matches!(outcome.expect("is answered"), Outcome::Ran(_))
}

#[tokio::test]
async fn only_an_expired_lease_costs_a_probe() {
    let site = Site::new((0, 0), "");
    let _dead = site.holder().await;
    site.clock.advance(seconds(30));
    site.take_requests();

    // The dates show that the lease is live, even to a host whose own clock is ahead.
    for store in [site.process().await, site.process_beside_the_proxy().await] {
        assert!(store.lock("x").try_acquire().await.acquired().is_none());
        assert_eq!(site.take_requests(), ["GET"]);
    }

    site.clock.advance(seconds(5));
    let guard = site.process().await.lock("x").try_acquire().await.acquired();
    assert!(guard.is_some());
    assert_eq!(site.take_requests(), ["GET", "PUT probe", "GET probe", "DELETE probe", "PUT"]);
}

#[tokio::test]
async fn date_that_cannot_be_confirmed_is_only_displayed() {
    let site = Site::new((0, 0), "");
    let _dead = site.holder().await;
    site.clock.advance(seconds(3600));
    site.denies_probes.store(true, Ordering::SeqCst);
    let lock = site.process().await.lock("x");
    site.take_requests();

    assert_eq!(lock.inspect().await.expect("reads").state, LockState::Expired);
    assert_eq!(site.take_requests(), ["GET"]);

    assert!(lock.try_acquire().await.acquired().is_none());
    // Watching the lease for a whole TTL still works.
    site.clock.advance(seconds(31));
    assert!(lock.try_acquire().await.acquired().is_some());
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
    /// The method of each request, followed by `probe` if it was for a probe of the store's time.
    requests: Mutex<Vec<String>>,
    denies_probes: AtomicBool,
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
        let site = Arc::new(Self {
            clock,
            listener,
            errors,
            lag_of_errors,
            headers,
            objects,
            requests: Mutex::default(),
            denies_probes: AtomicBool::new(false),
        });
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
        self.open(Arc::new(self.clock.clone())).await
    }

    async fn process_beside_the_proxy(&self) -> Store {
        self.open(Arc::new(HookedClock::skewed(&self.clock, AHEAD))).await
    }

    fn take_requests(&self) -> Vec<String> {
        std::mem::take(&mut self.requests.lock().expect("is not poisoned"))
    }

    async fn open(&self, clock: Arc<dyn Clock>) -> Store {
        let url = format!(
            "s3://locks?aws_endpoint=http://{}&aws_region=us-east-1&aws_allow_http=true\
             &aws_access_key_id=test&aws_secret_access_key=test",
            self.listener.local_addr().expect("is bound")
        );
        let builder = Store::builder(url).clock(clock);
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
        let is_probe = key.contains("/.leaselock/time-");
        let kind = if is_probe { " probe" } else { "" };
        self.requests.lock().ok()?.push(format!("{method}{kind}"));
        let mut objects = self.objects.lock().ok()?;
        let found = objects.get(key).cloned();
        let e_tag = found.as_ref().map(|found| format!("\"{}\"", found.version));
        let (status, shown) = match (method, found) {
            _ if is_probe && self.denies_probes.load(Ordering::SeqCst) => (403, Stored::default()),
            ("DELETE", _) => (204, Stored::default()),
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
