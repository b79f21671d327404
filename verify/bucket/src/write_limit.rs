//! Measures how many writes per second one object accepts, and whether rejected writes count
//! against that limit.
//!
//! A single writer updates one object as a holder would, with each write conditional on the
//! previous version. The writer doubles its rate at each stage until the store throttles it. Simply
//! writing flat out wouldn't work, because a store that counts throttled writes would then accept
//! almost none. The writes are sequential, so a distant store may never reveal its limit.
//!
//! The writer then returns to its slowest rate, while *rivals* send many writes with an outdated
//! version, as the losers of a race would. These writes can never succeed, so if the writer is now
//! throttled, rejected writes must count against the limit.

use std::time::{Duration, Instant};

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use leaselock_test_support::bucket::Cloud;
use object_store::path::Path;
use object_store::{Error, ObjectStoreExt, PutMode, UpdateVersion};
use tokio::time::{Interval, MissedTickBehavior};

use crate::prefix::{Result, TestPrefix, in_time};

/// The rate of each stage, in writes per second. The first is just below Google's and R2's limit.
const RATES: [f64; 7] = [0.8, 2.0, 4.0, 8.0, 16.0, 32.0, 64.0];
/// A stage runs until it has lasted `STAGE` and sent at least `STAGE_WRITES` writes.
const STAGE: Duration = Duration::from_secs(5);
const STAGE_WRITES: u32 = 5;
/// How many writes the writer sends while the rivals are active.
const CONTESTED_WRITES: u32 = 12;
/// The rivals write at this multiple of the first throttled stage's rate, up to `MAX_RIVALS_RATE`,
/// which is twice the last of `RATES`.
const RIVALS_FACTOR: f64 = 8.0;
const MAX_RIVALS_RATE: f64 = 128.0;
/// Keeps requests from piling up on a slow store.
const MAX_RIVALS_IN_FLIGHT: usize = 64;
/// Pause after the stages, to let the store's rate limiter recover.
const REST: Duration = Duration::from_secs(5);

/// Returns a table of the stages, followed by the limit and whether rejected writes count against
/// it.
///
/// # Errors
/// Fails if the object can't be created, if most writes in a stage fail for a reason other than
/// throttling, or if the store accepts an outdated write.
pub(crate) async fn measure(prefix: &TestPrefix, cloud: Cloud) -> Result<String> {
    let key = prefix.key("write-limit");
    let outdated = prefix.write(&key, PutMode::Create).await?;
    let mut writer = Writer { prefix, key: &key, version: outdated.clone() };

    let mut stages = Vec::new();
    for rate in RATES {
        stages.push(writer.run(rate, STAGE_WRITES).await?);
        // Run a second throttled stage, to show whether more attempts get fewer writes through.
        if stages.iter().filter(|stage| stage.is_throttled()).count() == 2 {
            break;
        }
    }
    let mut text = format!("{}\n{} ", table(&stages), describe_limit(&stages));
    text += &format!("{}\n\n", compare_limit(&stages, cloud));

    text += "**Do refused writes count against the limit?** ";
    if stages[0].is_throttled() {
        return Ok(text + "Unknown, because the writer was throttled even without rivals.");
    }
    let limit = stages.iter().find(|stage| stage.is_throttled());
    let rivals_rate = limit.map_or(MAX_RIVALS_RATE, |stage| stage.rate * RIVALS_FACTOR);
    tokio::time::sleep(REST).await;
    let mut refused = 0;
    let rivals = send_outdated(prefix, &key, &outdated, rivals_rate, &mut refused);
    let contested = tokio::select! {
        contested = writer.run(RATES[0], CONTESTED_WRITES) => contested?,
        error = rivals => return Err(error.into()),
    };
    let refused_rate = f64::from(refused) / contested.time.as_secs_f64();

    text += &format!(
        "{} Beside {refused_rate:.0} writes a second with an outdated version, {} of the writer's \
         {} slow writes were throttled ({} of them by a collision), and {} failed otherwise.",
        answer(&contested, refused_rate, limit),
        contested.throttled,
        contested.answered() + contested.failed,
        contested.collided,
        contested.failed,
    );
    Ok(text)
}

/// The outcomes of the writes sent at one rate.
#[derive(Debug, Default)]
struct Stage {
    /// The target rate, in writes per second.
    rate: f64,
    time: Duration,
    accepted: u32,
    throttled: u32,
    /// How many of the `throttled` writes collided with another write, rather than hitting a rate
    /// limit.
    collided: u32,
    failed: u32,
}

impl Stage {
    fn answered(&self) -> u32 {
        self.accepted + self.throttled
    }

    /// Whether more than a tenth of the writes were throttled. A single 503 doesn't count, since it
    /// could have any cause.
    fn is_throttled(&self) -> bool {
        self.throttled > 1 && self.throttled * 10 > self.answered()
    }

    fn per_second(&self, writes: u32) -> f64 {
        f64::from(writes) / self.time.as_secs_f64()
    }

    fn sent_rate(&self) -> f64 {
        self.per_second(self.answered() + self.failed)
    }
}

struct Writer<'a> {
    prefix: &'a TestPrefix,
    key: &'a Path,
    version: UpdateVersion,
}

impl Writer<'_> {
    async fn run(&mut self, rate: f64, least_writes: u32) -> Result<Stage> {
        let mut stage = Stage { rate, ..Stage::default() };
        let mut last_error = String::new();
        let mut ticks = ticks(rate);
        let began = Instant::now();
        while began.elapsed() < STAGE || stage.answered() + stage.failed < least_writes {
            ticks.tick().await;
            match self.prefix.write(self.key, PutMode::Update(self.version.clone())).await {
                Ok(version) => {
                    self.version = version;
                    stage.accepted += 1;
                }
                Err(error) if is_throttling(&error) => {
                    stage.throttled += 1;
                    stage.collided += u32::from(is_collision(&error));
                }
                Err(error) => {
                    stage.failed += 1;
                    last_error = error.to_string();
                    self.read_version().await;
                }
            }
        }
        stage.time = began.elapsed();

        if stage.failed > stage.answered() {
            return Err(format!("{} writes failed: {last_error}", stage.failed).into());
        }
        Ok(stage)
    }

    /// Rereads the version after a failed write, which may have been applied. If this read fails
    /// too, the next write's failure triggers another.
    async fn read_version(&mut self) {
        if let Ok(object) = in_time(self.prefix.objects.head(self.key)).await {
            self.version = UpdateVersion { e_tag: object.e_tag, version: object.version };
        }
    }
}

/// Sends writes with an outdated version, counting the rejections in `refused`. Returns only if the
/// store accepts one.
async fn send_outdated(
    prefix: &TestPrefix,
    key: &Path,
    outdated: &UpdateVersion,
    rate: f64,
    refused: &mut u32,
) -> &'static str {
    let mut ticks = ticks(rate.min(MAX_RIVALS_RATE));
    let mut in_flight = FuturesUnordered::new();
    loop {
        tokio::select! {
            _ = ticks.tick(), if in_flight.len() < MAX_RIVALS_IN_FLIGHT => {
                in_flight.push(prefix.write(key, PutMode::Update(outdated.clone())));
            }
            Some(result) = in_flight.next() => match result {
                Ok(_) => return "the store has accepted a write with an outdated version",
                Err(Error::Precondition { .. }) => *refused += 1,
                Err(error) if is_throttling(&error) => *refused += 1,
                Err(_) => {}
            },
        }
    }
}

/// Returns an interval that ticks `rate` times per second, starting after one period. It doesn't
/// catch up after a slow write, because the resulting burst could be throttled.
fn ticks(rate: f64) -> Interval {
    let period = Duration::from_secs_f64(1.0 / rate);
    let mut ticks = tokio::time::interval_at(tokio::time::Instant::now() + period, period);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    ticks
}

/// Whether the store rejected a write because of other writes. We match on the message, because
/// that's the only place where `object_store` exposes the status.
fn is_throttling(error: &Error) -> bool {
    let text = error.to_string();
    let statuses = ["429 Too Many Requests", "503 Service Unavailable"];
    statuses.iter().any(|status| text.contains(status)) || is_collision(error)
}

/// Whether the error is a 409, which S3 returns for concurrent conditional writes regardless of the
/// write rate.
fn is_collision(error: &Error) -> bool {
    error.to_string().contains("409 Conflict")
}

fn table(stages: &[Stage]) -> String {
    let mut table =
        "| writes a second: intended | sent | accepted | throttled | failed |\n".to_owned();
    table += "| ---: | ---: | ---: | ---: | ---: |\n";
    for stage in stages {
        let cells = [stage.accepted, stage.throttled, stage.failed]
            .map(|writes| format!("{:.1}", stage.per_second(writes)));
        table +=
            &format!("| {} | {:.1} | {} |\n", stage.rate, stage.sent_rate(), cells.join(" | "));
    }
    table
}

/// Returns the highest rate of accepted writes before the first throttled stage.
fn unthrottled_rate(stages: &[Stage]) -> f64 {
    let unthrottled = stages.iter().take_while(|stage| !stage.is_throttled());
    unthrottled.map(|stage| stage.per_second(stage.accepted)).fold(0.0, f64::max)
}

fn describe_limit(stages: &[Stage]) -> String {
    let taken = unthrottled_rate(stages);
    let answer = match stages.iter().position(Stage::is_throttled) {
        Some(0) => format!("Fewer than {:.1}.", stages[0].sent_rate()),
        Some(first) => format!("Between {taken:.1} and {:.1}.", stages[first].sent_rate()),
        None => format!(
            "At least {taken:.1}. No limit was reached by a writer that waits for each answer."
        ),
    };
    format!("**How many writes a second does one object take?** {answer}")
}

fn compare_limit(stages: &[Stage], cloud: Cloud) -> String {
    let limit = 1.0 / cloud.profile().limits.write_interval.as_secs_f64();
    // A burst allowance can let a short stage run at up to twice the limit.
    let takes_more = unthrottled_rate(stages) > 2.0 * limit;
    let takes_fewer = stages.iter().any(|stage| stage.is_throttled() && stage.sent_rate() < limit);
    let verdict = if takes_more || takes_fewer { "**differs**" } else { "fits" };
    format!("That {verdict}: the profile of {cloud:?} has {limit:.0}.")
}

/// Decides whether rejected writes count against the limit. `limit` is the first throttled stage.
fn answer(contested: &Stage, refused_rate: f64, limit: Option<&Stage>) -> &'static str {
    let limited = contested.throttled - contested.collided;
    if limited * 2 >= contested.answered() {
        return "Yes.";
    }
    match limit {
        // The writer had trouble, but not necessarily because of the limit.
        _ if contested.is_throttled() || contested.failed > 1 => "Unclear.",
        None => "Unknown, because no limit was reached.",
        // The result proves nothing if the rivals stayed within the limit.
        Some(limit) if refused_rate < limit.sent_rate() => "Unknown: the rivals were too slow.",
        Some(_) => "No.",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn stage(accepted: u32, throttled: u32) -> Stage {
        Stage { accepted, throttled, time: STAGE, ..Stage::default() }
    }

    #[test]
    fn limit_lies_between_two_stages() {
        let limit = |stages: &[Stage]| describe_limit(stages);
        assert!(limit(&[stage(4, 0), stage(6, 4), stage(5, 15)]).ends_with("Between 0.8 and 2.0."));
        assert!(limit(&[stage(4, 1), stage(50, 0), stage(45, 0)]).contains("At least 10.0."));
        assert!(limit(&[stage(2, 2)]).ends_with("Fewer than 0.8."));
    }

    #[test]
    fn limit_is_compared_with_the_profile() {
        let fits = |stages: &[Stage]| {
            Cloud::ALL.map(|cloud| compare_limit(stages, cloud).starts_with("That fits"))
        };
        assert_eq!(fits(&[stage(4, 0), stage(6, 4)]), [false, false, true]);
        assert_eq!(fits(&[stage(75, 0), stage(80, 80)]), [true, false, false]);
        assert_eq!(fits(&[stage(320, 0)]), [false, true, false]);
    }

    #[test]
    fn refused_writes_are_only_cleared_if_they_exceeded_a_limit() {
        let limit = stage(6, 4);
        assert_eq!(answer(&stage(12, 0), 16.0, Some(&limit)), "No.");
        assert!(answer(&stage(12, 0), 1.0, Some(&limit)).starts_with("Unknown"));
        assert!(answer(&stage(12, 0), 128.0, None).starts_with("Unknown"));
        assert_eq!(answer(&stage(1, 11), 128.0, None), "Yes.");
    }

    #[test]
    fn other_troubles_of_the_writer_leave_the_answer_unclear() {
        let limit = stage(6, 4);
        let timeouts = Stage { failed: 6, ..stage(6, 0) };
        let collisions = Stage { collided: 11, ..stage(1, 11) };
        for contested in [stage(9, 3), timeouts, collisions] {
            assert_eq!(answer(&contested, 16.0, Some(&limit)), "Unclear.", "{contested:?}");
        }
    }
}
