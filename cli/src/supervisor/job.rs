//! A *job* is one invocation of `run` or `elect`: which command runs under which locks, and how.
//! `each` has a job for its whole list, and derives one from it for each item.
//!
//! It is made before the fork, so the supervisor and the watchdog each have a copy, and it never
//! changes. The supervisor uses it to run the child each time it has acquired the lock. Whichever
//! of the two survives the other uses it to free the lock.

use std::slice;

use futures::future::join_all;
use leaselock::{HolderId, Store};

use crate::acquire::guard::{AnyGuard, Tokens};
use crate::acquire::nested;
use crate::args::{GlobalArgs, RunArgs};
use crate::clock::{self, Timestamp};
use crate::config::open;
use crate::output::exit::{self, CliError};
use crate::output::{format, redact};
use crate::supervisor::done_file::{DoneDirectory, DoneFile};
use crate::supervisor::environment::ChildEnvironment;
use crate::supervisor::outcome::Outcome;
use crate::supervisor::{Supervisor, SupervisorConfig, not_found};
use crate::sys::process::Environment;
use crate::sys::signals::Signals;
use crate::watchdog;
use crate::watchdog::deadlines::StopPolicy;
use crate::watchdog::handle::WatchdogHandle;
use crate::watchdog::protocol::Item;

/// What stands for the item in the command of `each`, as for `find -exec` and GNU parallel.
pub(crate) const PLACEHOLDER: &str = "{}";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum JobKind {
    /// `leaselock run`, which ends when its lease is lost.
    Run,
    /// `leaselock elect`, which then waits for the lock again.
    Election,
}

pub(crate) struct Job<'a> {
    pub(crate) kind: JobKind,
    pub(crate) global: &'a GlobalArgs,
    pub(crate) args: &'a RunArgs,
    /// The names of the locks, sorted and without duplicates.
    pub(crate) locks: Vec<String>,
    /// The same as one text, for messages. For an item of `each` it is its key.
    pub(crate) name: String,
    pub(crate) policy: StopPolicy,
    pub(crate) done_directory: DoneDirectory,
    /// Whether `--keep-stderr` has an effect.
    pub(crate) keeps_stderr: bool,
    /// Set in the job for one item of `each`.
    pub(crate) item: Option<String>,
}

impl Job<'_> {
    /// The `run --once` that `each` makes for `item`.
    pub(crate) fn for_item(&self, item: &Item) -> Self {
        Self {
            locks: vec![item.key.clone()],
            name: item.key.clone(),
            done_directory: self.done_directory.numbered(item.number),
            item: Some(item.text.clone()),
            ..*self
        }
    }

    /// Whether this is an item of `each` whose child has not started for a reason that has nothing
    /// to do with the item, such as a misspelt program.
    pub(crate) fn would_fail_for_every_item(&self, error: &CliError) -> bool {
        if self.item.is_none() || error.code == exit::LOST {
            return false;
        }
        // With a blank, it is more likely a line for a shell, such as 'gzip {}', than a path.
        let program = self.args.command.first().map(|word| word.to_string_lossy());
        let does_item_name_program =
            program.is_some_and(|word| word.contains(PLACEHOLDER) && !word.contains(' '));
        !(does_item_name_program && matches!(error.code, exit::NOT_FOUND | exit::NOT_EXECUTABLE))
    }

    /// The reason for the history, if the child has not started because of `error`.
    pub(crate) fn why_not_started(&self, error: &CliError) -> String {
        let word = self.args.command.first().map(|word| word.to_string_lossy()).unwrap_or_default();
        format!("cannot start {}: exit {}", redact::shown_program(&word), error.code)
    }

    /// Adds advice to the `error` of a child that has not started, if we can guess the mistake.
    pub(crate) fn advise_on_start(&self, mut error: CliError) -> CliError {
        // The system takes the shell's command `.` for a directory, which it cannot execute.
        if let Some(program) = self.args.command.first()
            && (error.code == exit::NOT_FOUND || program == ".")
            && let Some(advice) = not_found::advice(&program.to_string_lossy(), self.item.is_some())
        {
            error.message += &format!("; {advice}");
        }
        error
    }

    /// The fencing tokens of `guard`, by the names of its locks.
    pub(crate) fn tokens(&self, guard: &AnyGuard) -> Tokens {
        guard.tokens(&self.locks.join(", "))
    }

    /// The first step of a supervisor: it begins to handle signals, and to pass stderr on.
    pub(crate) fn listen(&self, watchdog: &WatchdogHandle) -> Result<Signals, CliError> {
        // We listen before any thread starts, in which an early signal could be lost.
        let mut signals = Signals::listen()?;
        signals.reap_children(watchdog.pid());
        if let Some(capture) = watchdog.capture() {
            capture.start().map_err(|error| {
                CliError::new(exit::INTERNAL, format!("cannot capture stderr: {error}"))
            })?;
        }
        Ok(signals)
    }

    /// Opens the stores for the supervisor.
    pub(crate) async fn open_stores(&self) -> Result<Vec<Store>, CliError> {
        // The library normally gives a lease up at its deadline. It may go on renewing if the work
        // is stopped meanwhile, which the watchdog's pause sees to. Without pauses (`--max-pause 0`
        // or `--on-lost warn`) it must not, since it would then not report a loss at the deadline.
        let may_pause = !self.policy.max_pause().is_zero();
        open::open_all_with(self.global, |store| store.late_renewals(may_pause)).await
    }

    /// Prints a line about this job, except with `-q`.
    pub(crate) fn inform(&self, text: &str) {
        if !self.global.quiet {
            self.alert(text);
        }
    }

    /// Prints a line about this job, even with `-q`.
    pub(crate) fn alert(&self, text: &str) {
        format::print_status(&format!("{}: {text}", self.shown_name()));
    }

    fn shown_name(&self) -> String {
        format::key_with_item(&self.name, self.item.as_deref())
    }

    /// Whether a `--once` depends on how the child ends. That is our own, or that of an outer run.
    pub(crate) fn is_under_once(&self) -> bool {
        self.args.once || nested::is_under_outer_once()
    }

    /// Runs the child once under `guard`, and waits for its end. It does not release the lock.
    ///
    /// # Errors
    /// The child was not started.
    pub(crate) async fn run_child(
        &self,
        stores: &[Store],
        permits: Option<u32>,
        guard: &AnyGuard,
        signals: &mut Signals,
        watchdog: &WatchdogHandle,
    ) -> Result<Outcome, CliError> {
        let lease = guard.watch();
        let status = lease.status();
        let now = Timestamp::now();
        let deadlines = self.policy.deadlines(&status, now);

        // The lease may have been lost or run out since the acquisition. The watchdog would refuse
        // to start the child only once KILL is due, and with `--on-lost warn` not at all, so the
        // child could start without the lock.
        if !guard.is_held() {
            return Err(watchdog::lost_before_start());
        }

        let tokens = self.tokens(guard);
        let done_file = if self.args.once { self.done_directory.create() } else { None };
        let environment = self.environment(stores, permits, guard, &tokens, done_file.as_ref());
        let config = SupervisorConfig {
            name: &self.shown_name(),
            policy: self.policy,
            max_hold: self.args.max_hold,
            is_under_once: self.is_under_once(),
            quiet: self.global.quiet,
        };
        let supervisor = Supervisor::new(config, watchdog, signals, lease, deadlines, done_file);

        tokio::select! {
            biased;
            outcome = supervisor.run(environment) => outcome,
            // Under a ticket, renewals do not touch the lock's own record. Without these reads, the
            // child would work on after that record was deleted or replaced. This never completes:
            // a loss that it finds reaches the supervisor through `lease`.
            never = guard.confirm_at_each_renewal() => match never {},
        }
    }

    /// The `LEASELOCK_*` variables to set or remove for the child, which tell it its locks, tokens
    /// and stores. It inherits all other variables from us.
    fn environment(
        &self,
        stores: &[Store],
        permits: Option<u32>,
        guard: &AnyGuard,
        tokens: &Tokens,
        done_file: Option<&DoneFile>,
    ) -> Environment {
        let mut environment = ChildEnvironment::default();
        // Work may use this name to recognise a repetition, so the items of a group must not share it.
        let names = if self.item.is_some() { slice::from_ref(&self.name) } else { &self.locks };
        environment.set_locks(names, tokens);
        environment.set_stores(self.global, stores);
        environment.set_settings(self.global);
        if self.args.once {
            environment.set_done_file(done_file.map(DoneFile::path));
        }
        environment.set_held_locks(tokens);
        environment.set_permits(permits);
        if let Some(item) = &self.item {
            environment.set_item(item);
        }
        // Only an election sets `LEASELOCK_TERM`. A `run` inside the child of an election would
        // otherwise replace the term of that election by the token of an unrelated lock.
        if self.kind == JobKind::Election {
            environment.set_election_term(tokens);
        }
        environment.set_previous_holder(guard);
        environment.set_attempt(guard);
        environment.set_period(guard);
        environment.into_changes()
    }

    /// Removes `holders` from every lock of this job, in every store, as if their leases had
    /// expired. The next holder then need not wait for that.
    ///
    /// Call it only after a crash, and with no holders unless all processes of the child have
    /// ended. They would otherwise work alongside the next holder (hazard H42).
    pub(crate) async fn free_after_crash(&self, stores: &[Store], holders: &[HolderId]) {
        let expire = async |store: &Store, name: &String| store.lock(name).expire(holders).await;
        let expiries =
            stores.iter().flat_map(|store| self.locks.iter().map(|name| expire(store, name)));

        // After one TTL the lease has expired by itself, so there is no point in trying for longer.
        let Some(results) = clock::timeout(self.args.ttl, join_all(expiries)).await else { return };
        // A failure only delays the next holder, so one line about the first is enough.
        if let Some(error) = results.into_iter().find_map(Result::err) {
            let cause = redact::redact(&error.without_hint());
            self.inform(&format!(
                "cannot free the lock after a crash: it expires by itself ({cause})"
            ));
        }
    }
}
