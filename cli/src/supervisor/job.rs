//! CMD and its surroundings: environment, status file, terminal and watchdog.

use std::ffi::OsString;
use std::time::Duration;

use futures::future::{BoxFuture, join_all};
use leaselock::{HolderId, Store};

use crate::acquire::guard::{AnyGuard, Tokens};
use crate::acquire::nested;
use crate::acquire::request::AcquireRequest;
use crate::args::{GlobalArgs, RunArgs};
use crate::clock::{self, Timestamp};
use crate::output::exit::{self, CliError};
use crate::output::format;
use crate::output::redact;
use crate::supervisor::status_file::{StatusDirectory, StatusFile};
use crate::supervisor::{Outcome, Supervisor, SupervisorState};
use crate::sys::signals::Signals;
use crate::sys::terminal::Terminal;
use crate::watchdog::deadlines::StopPolicy;
use crate::watchdog::{self, WatchdogHandle};

/// Completes when another process waits for the lock, but not before `after`.
fn yields(after: Duration, wanted: BoxFuture<'static, ()>) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        clock::sleep(after).await;
        wanted.await;
    })
}

/// How the hold before this one ended.
fn previous(held: &AnyGuard) -> [(&'static str, Option<OsString>); 3] {
    let past = held.previous();
    let ended = past.as_ref().map_or("none", |past| past.ended.as_str());
    [
        ("LEASELOCK_PREVIOUS", Some(ended.into())),
        ("LEASELOCK_PREVIOUS_TOKEN", past.as_ref().map(|past| past.token.to_string().into())),
        ("LEASELOCK_PREVIOUS_OWNER", past.as_ref().map(|past| format::owner(&past.owner).into())),
    ]
}

/// A call of `run` or `elect`.
pub(crate) struct Job<'a> {
    pub(crate) global: &'a GlobalArgs,
    pub(crate) args: &'a RunArgs,
    /// Sorted and without duplicates.
    pub(crate) locks: Vec<String>,
    /// All locks, for messages.
    pub(crate) name: String,
    pub(crate) policy: StopPolicy,
    pub(crate) directory: &'a StatusDirectory,
    pub(crate) is_election: bool,
}

impl Job<'_> {
    pub(crate) fn say(&self, text: &str) {
        if !self.global.quiet {
            format::print_status(&format!("{}: {text}", self.name));
        }
    }

    /// Runs CMD under a lock that is held.
    ///
    /// # Errors
    /// CMD was not started.
    pub(crate) async fn run(
        &self,
        stores: &[Store],
        request: &AcquireRequest,
        held: &AnyGuard,
        signals: &mut Signals,
        watchdog: &WatchdogHandle,
    ) -> Result<Outcome, CliError> {
        if !self.policy.max_pause.is_zero() {
            held.watch().allow_late_renewals();
        }
        let watch = held.watch();
        let (status, now) = (watch.status(), Timestamp::now());
        let times = self.policy.times(&status, now);
        if !held.is_held() {
            return Err(CliError::new(exit::LOST, watchdog::TOO_LATE));
        }
        let yield_after = self.args.yield_after.or(self.args.shards.map(|_| Duration::ZERO));
        let tokens = held.tokens(&self.name);
        let status_file = StatusFile::create(self.directory, &self.name, &tokens, &status, times)
            .inspect_err(|error| {
                format::print_status(&format!(
                    "{}: CMD has no status file ({error}); hint: set TMPDIR to a writable directory",
                    self.name
                ));
            })
            .ok();
        let mut environment = self.environment(stores, request, &tokens, status_file.as_ref());
        environment.extend(previous(held));
        environment.push(("LEASELOCK_SHARDS", held.shards().map(Into::into)));
        let supervisor = Supervisor {
            name: &self.name,
            policy: self.policy,
            terminal: Terminal::find(),
            watch,
            times,
            kept_until: now.plus(self.args.min_hold.unwrap_or_default()),
            watchdog,
            signals,
            yields: yield_after.map(|after| yields(after, held.wanted())),
            max_hold: self.args.max_hold,
            is_shard_worker: self.args.shards.is_some(),
            status_file,
            quiet: self.global.quiet,
            state: SupervisorState::default(),
        };
        let environment = environment.into_iter().map(|(name, value)| (name.to_owned(), value));
        tokio::select! {
            biased;
            outcome = supervisor.run(environment.collect()) => outcome,
            never = held.confirm_at_each_renewal() => match never {},
        }
    }

    /// Frees the entries of `holders` after a crash. All processes of CMD have ended.
    pub(crate) async fn expire(&self, stores: &[Store], holders: &[HolderId]) {
        let expire = async |store: &Store, name: &String| match self.args.once {
            true => store.once(name).expire(holders).await,
            false => store.lock(name).expire(holders).await,
        };
        let each =
            stores.iter().flat_map(|store| self.locks.iter().map(|name| expire(store, name)));
        let all = clock::timeout(self.args.ttl, join_all(each)).await;
        if let Some(error) = all.into_iter().flatten().find_map(Result::err) {
            let cause = redact::redact(&format!("{error:#}"));
            self.say(&format!(
                "cannot free the lock after a crash: it expires by itself ({cause})"
            ));
        }
    }

    /// `None` removes a variable that an outer `run` has set for its own CMD.
    fn environment(
        &self,
        stores: &[Store],
        request: &AcquireRequest,
        tokens: &Tokens,
        status_file: Option<&StatusFile>,
    ) -> Vec<(&'static str, Option<OsString>)> {
        let lines = |lines: Vec<String>| Some(lines.join("\n").into());
        let given = self.global.stores();
        let address = |(number, store): (usize, &Store)| {
            let url = given.get(number).copied().unwrap_or_default();
            self.global.store_settings.address(url, store.url())
        };
        let token = tokens.one().map(|token| OsString::from(token.to_string()));
        let all_tokens = if token.is_none() { lines(tokens.lines()) } else { None };
        let mut environment = vec![
            ("LEASELOCK_NAME", lines(self.locks.clone())),
            ("LEASELOCK_TOKEN", token.clone()),
            ("LEASELOCK_TOKENS", all_tokens),
            ("LEASELOCK_HOLDER", tokens.holder.as_ref().map(Into::into)),
            ("LEASELOCK_STORE", lines(stores.iter().enumerate().map(address).collect())),
            ("LEASELOCK_STATUS_FILE", status_file.map(|file| file.path().into())),
            (nested::HELD, Some(nested::held_with(tokens))),
            ("LEASELOCK_PERMITS", request.permits().map(|permits| permits.to_string().into())),
        ];
        // Inside the CMD of an election, `run` keeps the term of that election.
        if self.is_election {
            environment.push(("LEASELOCK_TERM", token));
        }
        environment
    }
}
