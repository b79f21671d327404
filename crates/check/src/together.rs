//! Races two processes that access the same store from different hosts, mounts, endpoints or
//! regions.
//!
//! With some network shares and endpoints, each side evaluates write conditions on its own, so a
//! writer can win on both sides. A check that runs on only one side can't detect this.

use std::fmt::Display;
use std::time::Duration;

use object_store::UpdateVersion;
use object_store::path::Path;

use crate::Verdict::Unclear;
use crate::racing_time::RacingTime;
use crate::steps::version;
use crate::{Check, Diagnosis, Finding};

const LOST_UPDATES: &str = "two concurrent holders of one lock, one at each end";
const STOPPED: &str = "the other process has stopped";

/// How often to poll an object that the other process writes.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
const RACING_TIME: Duration = Duration::from_secs(2);
/// After each write in the race, we back off for up to this many times as long as the attempt took.
const MAX_BACKOFF_FACTOR: f64 = 4.0;

impl<E: Display> Check<'_, E> {
    /// Races against another process that calls this with the same prefix and `name`.
    ///
    /// Waits up to `limit` for that process to appear, then races for two seconds. Store faults are
    /// reported as findings.
    ///
    /// # Cancel safety
    /// Dropping the future may leave scratch objects behind. The next check with the same `name`
    /// then has an unclear result.
    pub async fn run_together(mut self, name: &str, limit: Duration) -> Diagnosis<E> {
        const MEET: &str = "find the other process";
        // The processes find each other through two objects, the seats. Each writes its id into one
        // of them, and `meet` moves ours to `seats[0]`.
        let mut seats = ["a", "b"].map(|seat| self.key(&format!("{name}-{seat}")));
        let id = format!("{:016x}", self.store.random());
        match self.meet(&mut seats, &id, limit).await {
            Ok(other) => {
                self.add(MEET, Ok(Finding::passed("it sees the same store")));
                self.add("race against it", Ok(self.race_against(&id, &other, limit).await));
                self.store.remove(&seats[1]).await;
            }
            Err(finding) => {
                self.add(MEET, Ok(finding));
                self.store.remove(&seats[0]).await;
            }
        }
        self.diagnosis
    }

    /// Takes a free seat, waits for the other process to take the other, and returns its id.
    async fn meet(
        &self,
        seats: &mut [Path; 2],
        id: &str,
        limit: Duration,
    ) -> Result<String, Finding<E>> {
        if !self.create(&seats[0], id).await {
            seats.reverse();
            if !self.create(&seats[0], id).await {
                // Both seats may be leftovers from a killed process.
                self.store.remove(&seats[1]).await;
                let seen = "two other processes use this name, or the store accepts no writes";
                return Err(Finding::new(Unclear, format!("{seen}: try again")));
            }
        }
        let end = self.store.now().0.saturating_add(limit);
        loop {
            // If our seat holds another id, both creates succeeded and the other overwrote ours.
            if self.text(&seats[0]).await.is_some_and(|(text, _)| text != id) {
                return Err(Finding::failed("both created the same object", LOST_UPDATES));
            }
            if let Some(other) = self.await_text(&seats[1], POLL_INTERVAL).await {
                return Ok(other);
            }
            if self.store.now().0 >= end {
                let advice = "If the other process reports this too, the two see different stores";
                return Err(Finding::new(Unclear, format!("no other process appeared. {advice}")));
            }
        }
    }

    /// Increments a shared counter from both sides, and looks for lost updates.
    ///
    /// An increment is lost if both sides replace the same version. An update with an unknown
    /// outcome can't be mistaken for a loss, since it can only make the counter larger than
    /// expected.
    async fn race_against(&self, id: &str, other: &str, limit: Duration) -> Finding<E> {
        // Keys include a process id, so leftovers from an earlier race can't interfere.
        let counter = self.key(&format!("{}-count", id.min(other)));
        if id < other {
            self.create(&counter, "0").await;
        }
        if self.await_text(&counter, limit).await.is_none() {
            return Finding::new(Unclear, STOPPED);
        }
        let now = || self.store.now().0;
        let mut won = 0;
        let mut time = RacingTime::new(RACING_TIME, now());
        while time.end_round(now()) {
            let began = now();
            let Some((text, version)) = self.text(&counter).await else { continue };
            let next = format!("{} {}", count(&text) + 1, self.store.random());
            won += u64::from(self.put_once(&counter, Some(&version), next.into()).await.is_ok());
            // Back off randomly, so that the side closer to the store doesn't win every time.
            let factor = MAX_BACKOFF_FACTOR * self.store.random() as f64 / u64::MAX as f64;
            self.store.sleep(now().saturating_sub(began).mul_f64(factor)).await;
        }
        self.create(&self.key(id), &won.to_string()).await;
        let theirs = self.await_text(&self.key(other), limit).await.as_deref().map(count);
        let counted = self.text(&counter).await.map_or(0, |(text, _)| count(&text));
        // Each side deletes the other's objects once it has read them. The last to finish also
        // deletes the counter.
        self.store.remove(&self.key(other)).await;
        if self.text(&self.key(id)).await.is_none() {
            self.store.remove(&counter).await;
        }
        let Some(theirs) = theirs else { return Finding::new(Unclear, STOPPED) };
        let text = format!("it won {theirs} updates, this process {won}");
        match (won + theirs).saturating_sub(counted) {
            0 if won > 0 && theirs > 0 => Finding::passed(format!("{text}, and none was lost")),
            0 => Finding::new(Unclear, "one process never won: try again"),
            lost => Finding::failed(format!("{text}, and {lost} were lost"), LOST_UPDATES),
        }
    }

    fn key(&self, name: &str) -> Path {
        self.folder.clone().join(format!("meet-{name}"))
    }

    async fn create(&self, key: &Path, text: &str) -> bool {
        self.put(key, None, text.to_owned().into()).await.is_ok()
    }

    async fn text(&self, key: &Path) -> Option<(String, UpdateVersion)> {
        let object = self.store.read(key, None).await.ok()?;
        Some((String::from_utf8(object.body.into()).ok()?, version(object.meta)))
    }

    async fn await_text(&self, key: &Path, limit: Duration) -> Option<String> {
        let end = self.store.now().0.saturating_add(limit);
        loop {
            match self.text(key).await {
                None if self.store.now().0 < end => self.store.sleep(POLL_INTERVAL).await,
                found => return found.map(|(text, _)| text),
            }
        }
    }
}

fn count(text: &str) -> u64 {
    text.split(' ').next().and_then(|number| number.parse().ok()).unwrap_or_default()
}
