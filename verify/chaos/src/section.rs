//! The critical section that one lock protects, and the checks on it.
//!
//! A worker enters with its fencing token, works, and then leaves or dies. The checker refuses
//! tokens below the largest it has seen. Such a refusal is fencing working as intended, not a bug
//! in the lock. Each run of the CLI is identified by a number, `user`. In this module, an *entry*
//! is a worker entering the section, and a run's *guards* are its wrapper and watchdog.
//!
//! **Overlaps.** An overlap occurs when a worker enters with a larger token while an earlier worker
//! is still inside, and that earlier worker is both:
//!
//! - *alive*: the kernel hasn't reported it as exited or stopped
//! - *guarded*: at every instant of the run, the wrapper or the watchdog was able to run
//!
//! `leaselock run` promises that either guard on its own stops the child before the lease ends. It
//! promises nothing while both are frozen or killed. The worker may then live on, and the checker
//! refuses its work because of its token.
//!
//! A late entry, whose token is no longer the largest, is also an overlap if no fault hit the run.
//!
//! **Shared sections** allow several readers or permit holders. There, an overlap means that the
//! live, guarded workers exceed the capacity. Only an exclusive holder's token invalidates smaller
//! tokens, so a worker that was displaced to free capacity is refused by its `user` number instead.
//!
//! **Elections.** A run that loses its lease campaigns again. Its successive workers must have
//! increasing tokens.
//!
//! **Two locks at once.** No run holds the second lock on its own, so exclusion in this section
//! covers both. The second lock's tokens must also increase.
//!
//! **Work that runs once** records a result. Entering during the result's retention period is a
//! violation.
//!
//! **Lost records.** A killed emulator may restart empty. Exclusion isn't promised if a held record
//! is deleted, so runs that acquired before the loss don't count towards overlaps. Tokens must
//! still increase.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::{Duration, Instant};

use leaselock_history::{History, NotLinearizable};

use crate::lock_kind::LockKind;

/// Facts about a run that its worker can't report itself.
pub(crate) trait RunFacts {
    /// Whether the worker process has exited or is stopped.
    fn is_dead(&self, user: usize) -> bool;
    /// Whether there was ever an instant when neither the wrapper nor the watchdog could run.
    fn was_unguarded(&self, user: usize) -> bool;
    /// Whether a fault hit any of the run's processes.
    fn was_disturbed(&self, user: usize) -> bool;
}

/// The checker's reply to a worker.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Verdict {
    Accepted,
    /// The token is invalid, or the run has ended.
    Refused,
}

/// What the checker observed in one section.
#[derive(Clone, Debug, Default)]
pub(crate) struct SectionResults {
    pub(crate) acquisitions: u64,
    /// Accepted pieces of work.
    pub(crate) work: u64,
    /// Entries and pieces of work that were refused because of their tokens.
    pub(crate) stale: u64,
    /// Unguarded workers that were still alive when a successor entered.
    pub(crate) outlived: u64,
    /// Workers that were still alive after the store lost their record.
    pub(crate) after_loss: u64,
    pub(crate) overlaps: u64,
    /// Entries by a run that had already entered before.
    pub(crate) again: u64,
    /// Entries by runs that also hold the second lock.
    pub(crate) both: u64,
    /// Entries into a shared section that was already occupied.
    pub(crate) together: u64,
    /// Results recorded by work that runs once.
    pub(crate) recorded: u64,
    /// Runs that found an existing result and skipped the work.
    pub(crate) already_done: u64,
    pub(crate) violations: Vec<String>,
    pub(crate) crashes: u64,
    /// The longest time from a crash to the next entry.
    pub(crate) longest_wait: Duration,
    /// The calm wait that came closest to its bound, or exceeded it the most.
    pub(crate) calm_wait: Option<CalmWait>,
}

/// The wait from a crash to the next entry, during a period without network faults.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct CalmWait {
    pub(crate) waited: Duration,
    pub(crate) bound: Duration,
}

impl CalmWait {
    /// Returns how far the wait exceeded the bound, in microseconds. Negative if it was shorter.
    pub(crate) fn beyond(&self) -> i128 {
        let micros = |time: Duration| i128::try_from(time.as_micros()).unwrap_or(i128::MAX);
        micros(self.waited) - micros(self.bound)
    }
}

/// How many recent entries to remember. No more than this fit in one retention period.
const ENTRIES: usize = 16;

/// A holder that was killed, remembered until the next worker enters.
#[derive(Clone, Copy, Debug)]
struct Crash {
    token: u64,
    at: Instant,
    bound: Duration,
    /// The calm period in which the crash happened, from `StoreRun::calm`.
    calm: Option<u64>,
}

#[derive(Debug)]
struct Inside {
    token: u64,
    permits: u32,
    /// Whether a successor has entered, in which case this worker can't be holding the lock.
    replaced: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Request {
    /// The run is waiting for this many permits.
    Waiting(u32),
    Answered,
}

/// The state of one critical section.
#[derive(Debug, Default)]
pub(crate) struct Section {
    name: String,
    kind: LockKind,
    largest: u64,
    /// The largest token of an exclusive holder. Smaller tokens are invalid.
    exclusive: u64,
    /// The number of permits held with each token.
    permits: BTreeMap<u64, u32>,
    requests: BTreeMap<usize, Request>,
    /// The runs that were in progress when the store last lost its records.
    before_loss: BTreeSet<usize>,
    /// When that loss happened, in microseconds since 1970.
    lost_at: u64,
    inside: BTreeMap<usize, Inside>,
    /// The latest token of each run whose wrapper is still running.
    entered: BTreeMap<usize, u64>,
    /// The largest token seen for the second lock.
    second: u64,
    crash: Option<Crash>,
    /// When each run's worker finished its work. Removed when the wrapper exits with 0.
    finished: BTreeMap<usize, Instant>,
    /// The token and time of the most recent entries.
    entries: VecDeque<(u64, Instant)>,
    /// The run that most recently recorded a result, and when its work finished.
    recorded: Option<(usize, Instant)>,
    history: History,
    pub(crate) results: SectionResults,
}

impl Section {
    pub(crate) fn new(name: &str, kind: LockKind) -> Self {
        Self { name: name.to_owned(), kind, ..Self::default() }
    }

    pub(crate) fn kind(&self) -> LockKind {
        self.kind
    }

    pub(crate) fn name(&self) -> &str {
        &self.name
    }

    /// Records that a run is asking for `permits` permits. Called just before its wrapper starts.
    pub(crate) fn request(&mut self, user: usize, permits: u32) {
        self.requests.insert(user, Request::Waiting(permits));
        self.history.acquiring(user);
    }

    /// Called when `user`'s wrapper has exited. Its worker can no longer enter.
    pub(crate) fn wrapper_ended(&mut self, user: usize) {
        if let Some(Request::Waiting(_)) = self.requests.remove(&user) {
            self.history.acquired(user, None);
        }
        self.entered.remove(&user);
    }

    /// Called when `user`'s worker has exited and its wrapper campaigns again.
    pub(crate) fn request_again(&mut self, user: usize) {
        self.leave(user);
        let request = self.requests.get_mut(&user);
        if let Some(request) = request.filter(|request| **request == Request::Answered) {
            *request = Request::Waiting(1);
            self.history.acquiring(user);
        }
    }

    pub(crate) fn enter(
        &mut self,
        user: usize,
        token: u64,
        facts: &impl RunFacts,
        calm: Option<u64>,
        now: Instant,
    ) -> Verdict {
        let Some(&Request::Waiting(permits)) = self.requests.get(&user) else {
            // The wrapper was killed, so the watchdog will soon stop this worker.
            return Verdict::Refused;
        };
        self.requests.insert(user, Request::Answered);
        let before = self.entered.get(&user).copied();
        if let Some(before) = before.filter(|before| token <= *before) {
            self.violation(format!("{user} got token {token} after its own token {before}"));
        }
        let is_exclusive = self.is_exclusive(permits);
        let is_invalid = token <= self.exclusive || (is_exclusive && token <= self.largest);
        let is_new = self.permits.insert(token, permits).is_none();
        if is_invalid || !is_new {
            self.refuse_entry(user, (token, is_new), facts);
            return Verdict::Refused;
        }
        if !self.free_capacity(user, (token, permits), facts) {
            self.history.acquired(user, None);
            self.results.stale += 1;
            return Verdict::Refused;
        }
        self.measure_wait(token, calm, now);
        self.largest = self.largest.max(token);
        if is_exclusive {
            self.exclusive = token;
        }
        self.entries.push_back((token, now));
        if self.entries.len() > ENTRIES {
            self.entries.pop_front();
        }
        self.check_retention();
        self.history.acquired(user, Some(token));
        let is_shared = self.current().next().is_some();
        self.results.together += u64::from(is_shared);
        self.inside.insert(user, Inside { token, permits, replaced: false });
        self.results.acquisitions += 1;
        self.results.again += u64::from(before.is_some());
        self.entered.insert(user, token);
        Verdict::Accepted
    }

    /// Checks the second lock's token, for a worker that has just entered holding both locks.
    pub(crate) fn check_second(&mut self, user: usize, token: u64, facts: &impl RunFacts) {
        self.results.both += 1;
        let largest = self.second;
        if token <= largest && !facts.was_disturbed(user) {
            self.violation(format!("{user} has token {token} of the second lock after {largest}"));
        }
        self.second = largest.max(token);
    }

    /// Whether holding this many permits excludes all other holders.
    fn is_exclusive(&self, permits: u32) -> bool {
        permits >= self.kind.limit()
    }

    fn refuse_entry(&mut self, user: usize, (token, is_new): (u64, bool), facts: &impl RunFacts) {
        self.history.acquired(user, None);
        self.results.stale += 1;
        let largest = self.largest;
        if !is_new {
            self.violation(format!("{user} got token {token}, which another run got before"));
        } else if self.is_before_loss(user, token) {
            self.results.after_loss += 1;
        } else if !facts.was_disturbed(user) {
            self.results.overlaps += 1;
            self.violation(format!(
                "{user} entered with token {token} after {largest}, and no fault had hit it"
            ));
        }
    }

    /// Frees capacity for a new worker by removing the earliest workers, and reports an overlap if
    /// they should have been gone by now but aren't. Returns false if the new worker is itself too
    /// late.
    fn free_capacity(
        &mut self,
        user: usize,
        (token, permits): (u64, u32),
        facts: &impl RunFacts,
    ) -> bool {
        let mut others: Vec<_> =
            self.current().map(|(other, inside)| (inside.token, other)).collect();
        others.sort_unstable();
        for (_, other) in &others {
            if facts.is_dead(*other) {
                self.leave(*other);
            }
        }
        for (its_token, other) in others {
            if self.has_capacity(permits) {
                return true;
            }
            if its_token > token && facts.was_disturbed(user) {
                self.results.outlived += 1;
                return false;
            }
            if self.is_before_loss(other, its_token) {
                self.results.after_loss += 1;
                self.replace(other);
            } else if facts.was_unguarded(other) {
                self.results.outlived += 1;
                self.replace(other);
            }
        }
        if !self.has_capacity(permits) {
            let inside = self.current();
            let inside =
                inside.map(|(other, inside)| format!("{other} with token {}", inside.token));
            let inside = inside.collect::<Vec<_>>().join(", ");
            self.results.overlaps += 1;
            self.violation(format!(
                "token {token} entered while another was inside, alive and guarded: {inside}"
            ));
        }
        true
    }

    /// Returns the workers inside that may still hold the lock.
    fn current(&self) -> impl Iterator<Item = (usize, &Inside)> {
        let inside = self.inside.iter().map(|(user, inside)| (*user, inside));
        inside.filter(|(_, inside)| !inside.replaced)
    }

    /// Whether this many permits are free.
    fn has_capacity(&self, permits: u32) -> bool {
        let held: u64 = self.current().map(|(_, inside)| u64::from(inside.permits)).sum();
        held + u64::from(permits) <= u64::from(self.kind.limit())
    }

    /// Whether the run got its token before the store lost its records. After a loss, tokens
    /// restart at the store's time in microseconds, so a smaller token held by an earlier run
    /// predates the loss.
    fn is_before_loss(&self, user: usize, token: u64) -> bool {
        self.before_loss.contains(&user) && token < self.lost_at
    }

    pub(crate) fn work(&mut self, user: usize, facts: &impl RunFacts) -> Verdict {
        let Some(inside) = self.inside.get(&user) else { return Verdict::Refused };
        let (token, replaced) = (inside.token, inside.replaced);
        if !replaced && token >= self.exclusive {
            self.history.trusted(user, token);
            self.results.work += 1;
            return Verdict::Accepted;
        }
        self.results.stale += 1;
        // There's nothing to report. Any overlap was already reported on entry, and a dead worker
        // sent this request before it died.
        if replaced || facts.is_dead(user) {
            self.leave(user);
        }
        Verdict::Refused
    }

    /// Called when a worker leaves or its connection closes.
    pub(crate) fn leave(&mut self, user: usize) {
        let Some(inside) = self.inside.remove(&user) else { return };
        if !inside.replaced {
            self.history.ending(user, inside.token);
        }
        self.history.ended(user);
    }

    /// Called when a worker leaves after finishing all its work.
    pub(crate) fn finish(&mut self, user: usize, now: Instant) {
        if self.inside.contains_key(&user) {
            self.finished.insert(user, now);
        }
        self.leave(user);
    }

    /// Called when `user`'s wrapper exits with 0, which means that the work is done. Returns true
    /// if this run's worker did it, and false if it had been done earlier.
    pub(crate) fn wrapper_succeeded(&mut self, user: usize) -> bool {
        let Some(finished) = self.finished.remove(&user) else {
            self.results.already_done += 1;
            return false;
        };
        if self.kind.retention().is_some() {
            self.results.recorded += 1;
            self.recorded = Some((user, finished));
            self.check_retention();
        }
        true
    }

    /// Reports a violation if a worker entered during the latest result's retention period.
    fn check_retention(&mut self) {
        let (Some(retention), Some((user, finished))) = (self.kind.retention(), self.recorded)
        else {
            return;
        };
        let entries = self.entries.iter();
        let mut after = entries.map(|(token, at)| (*token, at.saturating_duration_since(finished)));
        let early = after.find(|(_, after)| !after.is_zero() && *after < retention);
        if let Some((token, after)) = early.filter(|_| !self.before_loss.contains(&user)) {
            self.violation(format!(
                "token {token} entered {after:?} after the work of {user}, whose result is kept for \
                 {retention:?}"
            ));
            self.recorded = None;
        }
    }

    /// Marks a live worker as replaced by a successor.
    fn replace(&mut self, user: usize) {
        if let Some(inside) = self.inside.get_mut(&user) {
            inside.replaced = true;
            self.history.ending(user, inside.token);
        }
    }

    /// Called when `user`'s wrapper is killed, and so can't release the lock. The next worker
    /// should enter within `bound`.
    pub(crate) fn crash(&mut self, user: usize, bound: Duration, calm: Option<u64>, at: Instant) {
        // A killed waiter blocks the queue for as long as a killed holder does.
        if let Some(crash) = &mut self.crash
            && !self.inside.contains_key(&user)
        {
            crash.bound += bound;
        }

        // Measure the wait only after an exclusive holder's crash. While there's spare capacity, no
        // other worker waits for this one.
        let inside = self.inside.get(&user).filter(|inside| inside.token == self.largest);
        if let Some(inside) = inside.filter(|inside| self.is_exclusive(inside.permits)) {
            self.crash = Some(Crash { token: inside.token, at, bound, calm });
            self.results.crashes += 1;
        }
    }

    fn measure_wait(&mut self, token: u64, calm: Option<u64>, now: Instant) {
        let Some(crash) = self.crash.take().filter(|crash| crash.token < token) else { return };
        let waited = now.saturating_duration_since(crash.at);
        self.results.longest_wait = self.results.longest_wait.max(waited);
        if crash.calm.is_some() && crash.calm == calm {
            let this = CalmWait { waited, bound: crash.bound };
            if self.results.calm_wait.is_none_or(|before| this.beyond() > before.beyond()) {
                self.results.calm_wait = Some(this);
            }
        }
    }

    /// Called when the store has lost its records. `wall_micros` must be a time between the loss
    /// and the store's next use.
    pub(crate) fn lose_records(&mut self, wall_micros: u64) {
        self.lost_at = wall_micros;
        self.before_loss = self.requests.keys().chain(self.inside.keys()).copied().collect();
    }

    /// Whether `user` is inside with this token.
    pub(crate) fn is_inside(&self, user: usize, token: u64) -> bool {
        self.inside.get(&user).is_some_and(|inside| inside.token == token)
    }

    /// Returns the runs that may hold the lock.
    pub(crate) fn holders(&self) -> Vec<usize> {
        let holders = self.current().filter(|(_, inside)| inside.token >= self.exclusive);
        holders.map(|(user, _)| user).collect()
    }

    /// Whether a worker with a larger token has entered since `user` did.
    pub(crate) fn has_successor(&self, user: usize) -> bool {
        self.inside.get(&user).is_some_and(|inside| inside.token < self.largest)
    }

    /// Returns the number of events in the history.
    pub(crate) fn events(&self) -> usize {
        self.history.len()
    }

    /// Returns a closure that checks whether the history is linearizable.
    pub(crate) fn check(&self) -> impl FnOnce() -> Result<(), NotLinearizable> + Send + 'static {
        let (history, limit) = (self.history.clone(), self.kind.limit());
        let permits = self.permits.clone();
        move || match limit {
            1 => history.check(),
            _ => history.check_shared(limit, |token| permits.get(&token).copied().unwrap_or(limit)),
        }
    }

    pub(crate) fn violation(&mut self, text: String) {
        self.results.violations.push(format!("{}: {text}", self.name));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::clock;

    /// Lists the dead, unguarded and disturbed runs. All others are alive, guarded and undisturbed.
    #[derive(Default)]
    struct Known {
        dead: Vec<usize>,
        unguarded: Vec<usize>,
        disturbed: Vec<usize>,
    }

    impl RunFacts for Known {
        fn is_dead(&self, user: usize) -> bool {
            self.dead.contains(&user)
        }

        fn was_unguarded(&self, user: usize) -> bool {
            self.unguarded.contains(&user)
        }

        fn was_disturbed(&self, user: usize) -> bool {
            self.disturbed.contains(&user)
        }
    }

    fn two_runs() -> Section {
        runs(LockKind::Lock, &[1, 1])
    }

    /// Returns a section with one waiting run per element of `permits`. Runs are numbered from 1.
    fn runs(kind: LockKind, permits: &[u32]) -> Section {
        let mut section = Section::new("test", kind);
        for (number, permits) in permits.iter().enumerate() {
            section.request(number + 1, *permits);
        }
        section
    }

    fn enter(section: &mut Section, user: usize, token: u64, known: &Known) -> Verdict {
        section.enter(user, token, known, None, clock::now())
    }

    fn faults(section: &Section) -> (u64, usize, bool) {
        let results = &section.results;
        (results.overlaps, results.violations.len(), section.check()().is_err())
    }

    #[test]
    fn entry_while_a_result_is_kept_is_a_violation() {
        let second = Duration::from_secs(1);
        for (after, reported_late, violations) in
            [(second, false, 1), (second, true, 1), (second * 3, false, 0), (second * 3, true, 0)]
        {
            let mut section = runs(LockKind::Once, &[1, 1]);
            assert_eq!(enter(&mut section, 1, 10, &Known::default()), Verdict::Accepted);
            let left = clock::now() + second;
            section.finish(1, left);
            let enter_next = |section: &mut Section| {
                section.enter(2, 11, &Known::default(), None, left + after);
            };
            if reported_late {
                enter_next(&mut section);
            }
            assert!(section.wrapper_succeeded(1));
            if !reported_late {
                enter_next(&mut section);
            }
            assert!(!section.wrapper_succeeded(1), "the work was done before");
            assert_eq!(section.results.violations.len(), violations, "{after:?}");
            assert_eq!((section.results.recorded, section.results.already_done), (1, 1));
        }
    }

    #[test]
    fn consecutive_workers_are_no_violation() {
        let (mut section, known) = (two_runs(), Known::default());
        assert_eq!(enter(&mut section, 1, 7, &known), Verdict::Accepted);
        assert_eq!(section.work(1, &known), Verdict::Accepted);
        section.leave(1);
        section.wrapper_ended(1);
        assert_eq!(enter(&mut section, 2, 8, &known), Verdict::Accepted);
        assert_eq!(section.work(2, &known), Verdict::Accepted);
        assert_eq!(faults(&section), (0, 0, false));
    }

    #[test]
    fn two_live_guarded_workers_are_an_overlap() {
        let (mut section, known) = (two_runs(), Known::default());
        enter(&mut section, 1, 7, &known);
        section.work(1, &known);
        enter(&mut section, 2, 8, &known);
        assert_eq!(faults(&section), (1, 1, true));
        assert_eq!(section.work(1, &known), Verdict::Refused);
        assert_eq!(section.results.stale, 1);
    }

    #[test]
    fn dead_and_unguarded_workers_do_not_overlap() {
        let mut section = two_runs();
        enter(&mut section, 1, 7, &Known::default());
        let known = Known { dead: vec![1], ..Known::default() };
        enter(&mut section, 2, 8, &known);
        assert_eq!(faults(&section), (0, 0, false));

        let mut section = two_runs();
        enter(&mut section, 1, 7, &Known::default());
        section.work(1, &Known::default());
        let known = Known { unguarded: vec![1], ..Known::default() };
        enter(&mut section, 2, 8, &known);
        assert_eq!(section.work(1, &known), Verdict::Refused, "its token is invalid");
        assert_eq!(section.work(2, &known), Verdict::Accepted);
        assert_eq!(faults(&section), (0, 0, false));
        assert_eq!((section.results.outlived, section.results.stale), (1, 1));
    }

    #[test]
    fn late_entry_of_an_undisturbed_run_is_an_overlap() {
        for disturbed in [true, false] {
            let mut section = two_runs();
            let known =
                Known { disturbed: if disturbed { vec![1] } else { vec![] }, ..Known::default() };
            enter(&mut section, 2, 8, &known);
            section.leave(2);
            assert_eq!(enter(&mut section, 1, 7, &known), Verdict::Refused);
            let count = u64::from(!disturbed);
            assert_eq!(faults(&section), (count, usize::from(!disturbed), false));
        }
    }

    #[test]
    fn repeated_token_is_a_violation() {
        let mut section = two_runs();
        let known = Known { dead: vec![1], disturbed: vec![1, 2], ..Known::default() };
        enter(&mut section, 1, 7, &known);
        section.leave(1);
        assert_eq!(enter(&mut section, 2, 7, &known), Verdict::Refused);
        assert_eq!(section.results.violations.len(), 1);
    }

    #[test]
    fn only_runs_from_before_a_loss_of_records_may_overlap() {
        let known = Known::default();
        let mut section = two_runs();
        enter(&mut section, 1, 700, &known);
        section.lose_records(1_000);
        enter(&mut section, 2, 1_001, &known);
        assert_eq!(faults(&section), (0, 0, false));
        assert_eq!(section.results.after_loss, 1);
        section.request(3, 1);
        enter(&mut section, 3, 1_002, &known);
        assert_eq!(section.results.overlaps, 1, "token 1,001 is newer than the loss");

        let mut section = two_runs();
        enter(&mut section, 1, 2_000, &known);
        section.leave(1);
        section.lose_records(2_100);
        section.request(3, 1);
        assert_eq!(enter(&mut section, 3, 1_500, &known), Verdict::Refused);
        assert_eq!(section.results.violations.len(), 1, "tokens must rise");
    }

    #[test]
    fn worker_without_a_wrapper_is_refused() {
        let (mut section, known) = (two_runs(), Known::default());
        section.wrapper_ended(1);
        assert_eq!(enter(&mut section, 1, 7, &known), Verdict::Refused);
        assert_eq!(faults(&section), (0, 0, false));
    }

    #[test]
    fn wait_after_a_crash_is_measured_in_one_calm_period() {
        let (mut section, known) = (two_runs(), Known { dead: vec![1], ..Known::default() });
        let start = clock::now();
        let bound = Duration::from_secs(5);
        section.enter(1, 7, &known, Some(3), start);
        section.crash(1, bound, Some(3), start);
        section.enter(2, 8, &known, Some(3), start + Duration::from_secs(2));
        let calm = CalmWait { waited: Duration::from_secs(2), bound };
        assert_eq!(section.results.calm_wait, Some(calm));
        section.crash(2, bound, Some(3), start);
        section.request(3, 1);
        section.enter(3, 9, &Known { dead: vec![2], ..known }, Some(4), start + bound * 2);
        assert_eq!(
            (section.results.calm_wait, section.results.longest_wait),
            (Some(calm), bound * 2)
        );
        assert_eq!(section.results.crashes, 2);
    }

    #[test]
    fn readers_share_a_section_and_writers_do_not() {
        let (all, known) = (LockKind::RwLock.limit(), Known::default());
        let mut section = runs(LockKind::RwLock, &[1, 1, all]);
        assert_eq!(enter(&mut section, 2, 8, &known), Verdict::Accepted);
        // This reader has the smaller token, but was slower to start.
        assert_eq!(enter(&mut section, 1, 7, &known), Verdict::Accepted);
        assert_eq!((section.work(1, &known), section.results.together), (Verdict::Accepted, 1));
        assert_eq!(section.holders(), [1, 2]);
        section.leave(1);
        assert_eq!(faults(&section), (0, 0, false));
        let gone = Known { unguarded: vec![2], ..Known::default() };
        let mut late = runs(LockKind::RwLock, &[1, 1, all]);
        enter(&mut late, 2, 8, &known);
        enter(&mut late, 3, 9, &gone);
        assert_eq!(late.work(2, &known), Verdict::Refused, "its token is invalid");
        assert_eq!((faults(&late), late.results.outlived), ((0, 0, false), 1));
        enter(&mut section, 3, 9, &known);
        assert_eq!(faults(&section), (1, 1, true));
        section.request(4, 1);
        enter(&mut section, 4, 6, &known);
        assert_eq!(section.results.overlaps, 2, "the reader is older than the writer");
    }

    #[test]
    fn semaphore_admits_as_many_workers_as_permits() {
        let known = Known::default();
        let mut section = runs(LockKind::Semaphore, &[1, 1, 1, 2]);
        enter(&mut section, 2, 8, &known);
        enter(&mut section, 1, 7, &known);
        assert_eq!(faults(&section), (0, 0, false));
        let gone = Known { unguarded: vec![1], ..Known::default() };
        assert_eq!(enter(&mut section, 3, 9, &gone), Verdict::Accepted);
        assert_eq!(section.work(1, &gone), Verdict::Refused, "it had to leave");
        assert_eq!((faults(&section), section.results.outlived), ((0, 0, false), 1));
        enter(&mut section, 4, 10, &known);
        assert_eq!(faults(&section), (1, 1, true));
        let mut section = runs(LockKind::Semaphore, &[1, 1, 1]);
        for user in 1..=3 {
            enter(&mut section, user, user as u64, &known);
        }
        assert_eq!(faults(&section), (1, 1, true));
    }

    #[test]
    fn deposed_leader_leads_again_with_a_larger_token() {
        let mut section = runs(LockKind::Election, &[1, 1]);
        let known = Known { dead: vec![2], disturbed: vec![1], ..Known::default() };
        enter(&mut section, 1, 7, &known);
        assert_eq!(
            enter(&mut section, 1, 8, &known),
            Verdict::Refused,
            "it has not campaigned again"
        );
        section.request_again(1);
        enter(&mut section, 2, 9, &known);
        assert_eq!(enter(&mut section, 1, 10, &known), Verdict::Accepted);
        assert!(section.is_inside(1, 10) && !section.is_inside(1, 7), "its first worker has left");
        assert_eq!((faults(&section), section.results.again), ((0, 0, false), 1));
        section.request_again(1);
        assert_eq!(enter(&mut section, 1, 6, &known), Verdict::Refused);
        assert_eq!(section.results.violations.len(), 1, "its tokens must rise");
        section.wrapper_ended(1);
        section.request_again(1);
        assert_eq!(enter(&mut section, 1, 11, &known), Verdict::Refused, "its wrapper has ended");
    }

    #[test]
    fn second_term_beside_another_leader_is_an_overlap() {
        let (mut section, known) = (runs(LockKind::Election, &[1, 1]), Known::default());
        enter(&mut section, 1, 7, &known);
        section.request_again(1);
        enter(&mut section, 2, 8, &known);
        enter(&mut section, 1, 9, &known);
        assert_eq!(faults(&section), (1, 1, true));
    }

    #[test]
    fn tokens_of_the_second_lock_must_rise() {
        for (disturbed, violations) in [(vec![], 1), (vec![3], 0)] {
            let known = Known { disturbed, ..Known::default() };
            let mut section = runs(LockKind::TwoLocks, &[1, 1, 1]);
            for (user, token, other) in [(1, 7, Some(4)), (2, 8, None), (3, 9, Some(3))] {
                enter(&mut section, user, token, &known);
                if let Some(other) = other {
                    section.check_second(user, other, &known);
                }
                section.leave(user);
            }
            assert_eq!(faults(&section), (0, violations, false));
            assert_eq!(section.results.both, 2);
        }
    }

    #[test]
    fn late_entry_without_room_is_an_overlap_unless_disturbed() {
        for disturbed in [true, false] {
            let mut section = runs(LockKind::Semaphore, &[1, 1, 1]);
            let known =
                Known { disturbed: if disturbed { vec![1] } else { vec![] }, ..Known::default() };
            enter(&mut section, 2, 8, &known);
            enter(&mut section, 3, 9, &known);
            let refused = enter(&mut section, 1, 7, &known) == Verdict::Refused;
            assert_eq!(refused, disturbed);
            assert_eq!(
                faults(&section),
                (u64::from(!disturbed), usize::from(!disturbed), !disturbed)
            );
        }
    }
}
