//! Measures how often a request stalls, and whether a copy of it is answered sooner.
//!
//! Our benchmarks assume that one request in a hundred takes at least a second longer than usual,
//! independently of all other requests. Hedging helps only if stalls are independent: if a stall
//! blocks every request for the object, the copy just waits along with the original.
//!
//! Each worker reads and updates its own object, as a waiter and a holder would. It awaits both a
//! slow request and its copy, to find out which returns first.

use std::cell::{Cell, RefCell};
use std::pin::pin;
use std::time::{Duration, Instant};

use futures::future::{join, try_join_all};
use leaselock_test_support::emulators::random_hex;
use object_store::path::Path;
use object_store::{Error, ObjectStoreExt, PutMode, UpdateVersion};

use crate::prefix::{Result, TestPrefix, in_time};

const WORKERS: usize = 32;
/// Each worker sends this many updates, each preceded by three reads, for 2,048 requests in total.
const ROUNDS: usize = 16;
const READS_PER_ROUND: usize = 3;
/// Pause between rounds. Google allows one write per second to an object.
const REST: Duration = Duration::from_millis(1_100);
/// A request counts as stalled if it takes this much longer than the median.
const STALL: Duration = Duration::from_secs(1);
/// We send a copy once a request has taken this much longer than the median. The copy counts as
/// having helped if it beats the original by this margin.
const MARGIN: Duration = Duration::from_millis(250);
/// Caps the cost on a store whose latency varies widely.
const MAX_COPIES: usize = 200;
/// The minimum number of stalled requests with a copy needed to judge whether stalls are
/// independent.
const MIN_EVIDENCE: usize = 5;

/// Returns a table of the stalls, followed by how often they occur and whether they're independent.
///
/// # Errors
/// Fails if an object can't be created, or if at least half of the requests of one kind fail.
pub(crate) async fn measure(prefix: &TestPrefix) -> Result<String> {
    let copies_left = Cell::new(MAX_COPIES);
    let (reads, writes) = (Samples::new("read"), Samples::new("conditional update"));

    let work = async |number: usize| -> Result<()> {
        // Stagger the workers, like independent processes.
        tokio::time::sleep(REST.mul_f64(number as f64 / WORKERS as f64)).await;
        let key = &prefix.key("stalls").join(number.to_string());
        let mut version = prefix.write(key, PutMode::Create).await?;
        for _ in 0..ROUNDS {
            tokio::time::sleep(REST).await;
            for _ in 0..READS_PER_ROUND {
                let read = reads.time(|| read_version(prefix, key), &copies_left).await;
                version = read.unwrap_or(version);
            }
            // As with the library's hedges, the copy has the same body and precondition.
            let body = format!("{:1024}", random_hex());
            let update = || {
                let options = PutMode::Update(version.clone()).into();
                prefix.objects.put_opts(key, body.clone().into(), options)
            };
            writes.time(update, &copies_left).await;
        }
        Ok(())
    };
    try_join_all((0..WORKERS).map(work)).await?;

    Ok(report(&[reads.summary()?, writes.summary()?]))
}

async fn read_version(prefix: &TestPrefix, key: &Path) -> object_store::Result<UpdateVersion> {
    let object = prefix.objects.get(key).await?;
    let (e_tag, version) = (object.meta.e_tag.clone(), object.meta.version.clone());
    object.bytes().await?;
    Ok(UpdateVersion { e_tag, version })
}

/// The outcome of one request.
#[derive(Clone, Copy, Debug)]
struct Sample {
    /// Time until the response, error or timeout.
    took: Duration,
    is_answered: bool,
    /// Whether the copy beat the original by `MARGIN`. `None` if no copy was sent.
    was_overtaken: Option<bool>,
}

/// The samples for one kind of request.
struct Samples {
    name: &'static str,
    all: RefCell<Vec<Sample>>,
}

impl Samples {
    fn new(name: &'static str) -> Self {
        Self { name, all: RefCell::default() }
    }

    /// Sends a request, plus a copy if it's slow, and records a sample. Returns the original's
    /// result.
    async fn time<T, F: Future<Output = object_store::Result<T>>>(
        &self,
        request: impl Fn() -> F,
        copies_left: &Cell<usize>,
    ) -> Option<T> {
        let sent = Instant::now();
        let attempt = async || (in_time(request()).await, sent.elapsed());

        let mut original = pin!(attempt());
        let hedge_after = self.median().unwrap_or(STALL) + MARGIN;
        let ((result, took), copy) = match tokio::time::timeout(hedge_after, &mut original).await {
            Ok(finished) => (finished, None),
            Err(_) if copies_left.get() == 0 => (original.await, None),
            Err(_) => {
                copies_left.set(copies_left.get() - 1);
                let (original, copy) = join(original, attempt()).await;
                (original, Some(copy))
            }
        };

        let was_overtaken = copy.map(|(copy, ended)| is_answer(&copy) && ended + MARGIN < took);
        self.all.borrow_mut().push(Sample { took, is_answered: is_answer(&result), was_overtaken });
        result.ok()
    }

    fn median(&self) -> Option<Duration> {
        let all = self.all.borrow();
        let mut times: Vec<_> = all.iter().filter(|it| it.is_answered).map(|it| it.took).collect();
        times.sort_unstable();
        times.get(times.len() / 2).copied()
    }

    fn summary(&self) -> Result<Summary> {
        let all = self.all.borrow();
        let failed = all.iter().filter(|it| !it.is_answered).count();
        let median = match self.median() {
            Some(median) if failed < all.len() / 2 => median,
            _ => {
                let (sent, name) = (all.len(), self.name);
                return Err(format!("{failed} of {sent} requests to {name} failed").into());
            }
        };

        let stalls = || all.iter().filter(|it| it.took >= median + STALL);
        Ok(Summary {
            name: self.name,
            sent: all.len(),
            median,
            stalled: stalls().count(),
            copied: stalls().filter(|it| it.was_overtaken.is_some()).count(),
            overtaken: stalls().filter(|it| it.was_overtaken == Some(true)).count(),
        })
    }
}

/// Whether the store answered. A 412 counts, because one of two identical writes is bound to get
/// it.
fn is_answer<T>(result: &object_store::Result<T>) -> bool {
    matches!(result, Ok(_) | Err(Error::Precondition { .. }))
}

struct Summary {
    name: &'static str,
    sent: usize,
    median: Duration,
    stalled: usize,
    /// How many stalled requests had a copy, and how many of those copies returned first.
    copied: usize,
    overtaken: usize,
}

fn report(kinds: &[Summary]) -> String {
    let mut text = "| request | sent | median | stalled | their copy was sooner |\n".to_owned();
    text += "| --- | ---: | ---: | ---: | ---: |\n";
    for Summary { name, sent, median, stalled, copied, overtaken } in kinds {
        let median = median.as_secs_f64() * 1000.0;
        text += &format!(
            "| {name} | {sent} | {median:.1} ms | {stalled} | {overtaken} of {copied} |\n"
        );
    }

    let total = |count: fn(&Summary) -> usize| kinds.iter().map(count).sum::<usize>();
    let percent = total(|it| it.stalled) as f64 * 100.0 / total(|it| it.sent) as f64;
    let (copied, overtaken) = (total(|it| it.copied), total(|it| it.overtaken));
    let independence = if copied < MIN_EVIDENCE {
        "Unknown, because too few requests have stalled."
    } else if overtaken * 2 > copied {
        "Yes. Most copies came back sooner than their originals, so hedging helps here."
    } else {
        "No. Most copies waited with their originals, so hedging gains little here."
    };
    text + &format!(
        "\n**How many requests stall?** {percent:.1} % took a second or more longer than the median. \
         Our benchmarks assume 1 %.\n\n**Are stalls independent?** {independence}"
    )
}
