//! How many writes a second one object takes, and whether refused writes count against that.
//!
//! One writer updates one object as a holder does: each write is conditional on the version of the
//! one before. It doubles its rate from stage to stage, until the store throttles it. To write as
//! fast as possible would not do, because a store that counts throttled writes would then accept
//! next to none. Each write waits for the one before, so a distant store may never show its limit.
//!
//! Then the writer returns to its slowest rate, while rivals send many writes with an outdated
//! version, as the losers of a race do. These can never succeed. So if the writer is throttled now,
//! refused writes use up the object's allowance.

use std::time::{Duration, Instant};

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use leaselock_test_support::bucket::Cloud;
use object_store::path::Path;
use object_store::{Error, ObjectStoreExt, PutMode, UpdateVersion};
use tokio::time::{Interval, MissedTickBehavior};

use crate::prefix::{Result, TestPrefix, in_time};

/// The rates of the stages, in writes a second. The first is just below the limit of Google and R2.
const RATES: [f64; 7] = [0.8, 2.0, 4.0, 8.0, 16.0, 32.0, 64.0];
/// A stage lasts for this time, and for at least this many writes.
const STAGE: Duration = Duration::from_secs(5);
const STAGE_WRITES: u32 = 5;
/// The number of writes beside the rivals.
const CONTESTED_WRITES: u32 = 12;
/// The rivals write this many times faster than the first stage that was throttled, but at most
/// twice as fast as the last stage.
const RIVALS_FACTOR: f64 = 8.0;
const MAX_RIVALS_RATE: f64 = 128.0;
/// Keeps a slow store from being sent ever more requests at once.
const MAX_RIVALS_IN_FLIGHT: usize = 64;
/// The time in which a store is to forget the writes of the stages.
const REST: Duration = Duration::from_secs(5);

/// Returns a table of the stages, and the two answers.
///
/// # Errors
/// The object cannot be created, or most writes of a stage have failed for another reason.
pub(crate) async fn measure(prefix: &TestPrefix, cloud: Cloud) -> Result<String> {
    let key = prefix.key("write-limit");
    let outdated = prefix.write(&key, PutMode::Create).await?;
    let mut writer = Writer { prefix, key: &key, version: outdated.clone() };

    let mut stages = Vec::new();
    for rate in RATES {
        stages.push(writer.run(rate, STAGE_WRITES).await?);
        // The second throttled stage shows whether more attempts get fewer writes through.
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

/// What became of the writes at one rate.
#[derive(Debug, Default)]
struct Stage {
    /// The intended writes a second.
    rate: f64,
    time: Duration,
    accepted: u32,
    throttled: u32,
    /// How many of the throttled writes have met another write, instead of a limit on the rate.
    collided: u32,
    failed: u32,
}

impl Stage {
    fn answered(&self) -> u32 {
        self.accepted + self.throttled
    }

    /// Whether the store has throttled more than a tenth. A single 503 may have any cause.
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

    /// A failed write may have been applied. If this read fails too, the next write leads here again.
    async fn read_version(&mut self) {
        if let Ok(object) = in_time(self.prefix.objects.head(self.key)).await {
            self.version = UpdateVersion { e_tag: object.e_tag, version: object.version };
        }
    }
}

/// Sends writes with an outdated version, and counts the refused ones. It only returns if the store
/// accepts one.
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

/// Ticks `rate` times a second, first after one period. It does not catch up after a slow write,
/// because that burst could be throttled.
fn ticks(rate: f64) -> Interval {
    let period = Duration::from_secs_f64(1.0 / rate);
    let mut ticks = tokio::time::interval_at(tokio::time::Instant::now() + period, period);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    ticks
}

/// Whether the store has turned a write away because of other writes. `object_store` has the status
/// only in its text.
fn is_throttling(error: &Error) -> bool {
    let text = error.to_string();
    let statuses = ["429 Too Many Requests", "503 Service Unavailable"];
    statuses.iter().any(|status| text.contains(status)) || is_collision(error)
}

/// S3 answers 409 to conditional writes that are in flight together, at any rate.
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

/// The most writes a second that the object has taken before it was throttled.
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
    // A burst can carry a short stage at up to twice the limit.
    let takes_more = unthrottled_rate(stages) > 2.0 * limit;
    let takes_fewer = stages.iter().any(|stage| stage.is_throttled() && stage.sent_rate() < limit);
    let verdict = if takes_more || takes_fewer { "**differs**" } else { "fits" };
    format!("That {verdict}: the profile of {cloud:?} has {limit:.0}.")
}

/// Whether refused writes count. `limit` is the first stage that was throttled.
fn answer(contested: &Stage, refused_rate: f64, limit: Option<&Stage>) -> &'static str {
    let limited = contested.throttled - contested.collided;
    if limited * 2 >= contested.answered() {
        return "Yes.";
    }
    match limit {
        // Something has hindered the writer, but it need not have been the limit.
        _ if contested.is_throttled() || contested.failed > 1 => "Unclear.",
        None => "Unknown, because no limit was reached.",
        // Rivals that stay within the limit prove nothing.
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
