//! The `LEASELOCK_*` variables that tell the child about its locks and stores. They are documented
//! for users in `docs/reference/run.md`.
//!
//! Unless noted otherwise, a variable that doesn't apply is removed rather than left alone. We may
//! be nested in another `leaselock run`, and our child would mistake the outer values for its own.

use std::ffi::OsString;
use std::path::PathBuf;

use leaselock::Store;

use crate::acquire::guard::{AnyGuard, Tokens};
use crate::acquire::nested;
use crate::args::GlobalArgs;
use crate::output::{format, summary};
use crate::sys::process::Environment;

const STORE: &str = "LEASELOCK_STORE";

/// Collects the changes to the child's environment.
#[derive(Debug, Default)]
pub(super) struct ChildEnvironment {
    changes: Environment,
}

impl ChildEnvironment {
    /// Sets the lock names and fencing tokens.
    ///
    /// A single lock gets `LEASELOCK_TOKEN`, and several get `NAME=TOKEN` lines in
    /// `LEASELOCK_TOKENS`. Each lock has its own token counter, so a child that used one token for
    /// all of them would fence with the wrong number. Likewise, `LEASELOCK_HOLDER`, our entry's id,
    /// is set only for a single lock.
    pub(super) fn set_locks(&mut self, locks: &[String], tokens: &Tokens) {
        let only_token = tokens.one().map(|token| token.to_string());
        let all_tokens = match only_token {
            Some(_) => None,
            None => Some(tokens.lines().join("\n")),
        };
        self.set("LEASELOCK_NAME", locks.join("\n"));
        self.set_or_remove("LEASELOCK_TOKEN", only_token);
        self.set_or_remove("LEASELOCK_TOKENS", all_tokens);
        self.set_or_remove("LEASELOCK_HOLDER", tokens.holder.as_ref());
    }

    /// Passes on the stores and their options, so that a nested `leaselock` locks in the same
    /// place. The URL alone could resolve to a different endpoint. A quorum gets one line per
    /// store.
    pub(super) fn set_stores(&mut self, global: &GlobalArgs, stores: &[Store]) {
        let inherited = std::env::var(STORE).unwrap_or_default();
        let mut addresses = Vec::new();
        for (given_url, store) in global.store.iter().zip(stores) {
            let is_inherited = inherited.lines().any(|line| line.trim() == given_url);
            addresses.push(global.store_settings.address(given_url, store.url(), is_inherited));
        }
        self.set(STORE, addresses.join("\n"));
    }

    /// Passes on the config file and profile that the user chose. Otherwise a nested `leaselock`
    /// would use the default ones, and could act with another identity's credentials.
    pub(super) fn set_settings(&mut self, global: &GlobalArgs) {
        if let Some(file) = &global.config {
            // The path has to work for the child, which may change directory and has its own
            // `/dev/stdin`.
            let file = std::path::absolute(file).ok();
            let Some(file) = file.filter(|file| file.is_file() && !file.starts_with("/dev")) else {
                // There is no file, or it's a pipe that we've already drained.
                self.set("LEASELOCK_CONFIG", "");
                self.set("LEASELOCK_PROFILE", "");
                return;
            };
            self.set("LEASELOCK_CONFIG", file);
        }
        if let Some(profile) = &global.profile {
            self.set("LEASELOCK_PROFILE", profile);
        }
    }

    /// Sets the path of the done file, which the child of `--once` can create to declare its work
    /// complete.
    ///
    /// If `path` is `None` the variable is empty, which still tells a nested command that it's
    /// under `--once`. A plain `run` doesn't remove the variable, so that work under an inner lock
    /// can create the file too.
    pub(super) fn set_done_file(&mut self, path: Option<PathBuf>) {
        self.set(nested::DONE_FILE, path.unwrap_or_default());
    }

    /// Sets the path of the cursor file for `--once-per`, or removes the variable for any other
    /// `--once`, because parallel items would overwrite each other's cursors. A plain `run` keeps
    /// it.
    pub(super) fn set_cursor_file(&mut self, path: Option<PathBuf>) {
        self.set_or_remove("LEASELOCK_CURSOR_FILE", path);
    }

    /// Adds our locks to those of outer runs, so that a nested `leaselock` can detect that it would
    /// deadlock on one of them.
    pub(super) fn set_held_locks(&mut self, tokens: &Tokens) {
        self.set(nested::HELD, nested::held_with(tokens));
    }

    /// Sets the number of semaphore permits that the child holds, or removes the variable for other
    /// kinds of lock.
    pub(super) fn set_permits(&mut self, permits: Option<u32>) {
        self.set_or_remove("LEASELOCK_PERMITS", permits.map(|permits| permits.to_string()));
    }

    /// Sets the current item of `each`. A `run` doesn't remove the variable, so that work on the
    /// item still sees it under an inner lock.
    pub(super) fn set_item(&mut self, item: &str) {
        self.set("LEASELOCK_ITEM", item);
    }

    /// Sets the election's term, which is its fencing token. A plain `run` doesn't remove the
    /// variable, so that it stays valid anywhere inside a leader.
    pub(super) fn set_election_term(&mut self, tokens: &Tokens) {
        self.set_or_remove("LEASELOCK_TERM", tokens.one().map(|token| token.to_string()));
    }

    /// Describes how the previous hold ended, so that the child can tell whether it has to recover
    /// from failed or interrupted work. `LEASELOCK_PREVIOUS` is `none` if the lock's history has no
    /// previous hold.
    pub(super) fn set_previous_holder(&mut self, guard: &AnyGuard) {
        let previous = guard.previous();
        let previous = previous.as_ref();

        // Sanitise these strings: any client of the store can write them, and an environment
        // variable can't contain a NUL.
        let ended = previous.map_or("none", |past| past.ended.as_str());
        self.set("LEASELOCK_PREVIOUS", format::printable(ended));
        let reason = previous.and_then(|past| past.reason.as_deref()).map(format::printable);
        self.set_or_remove("LEASELOCK_PREVIOUS_REASON", reason);
        self.set_or_remove("LEASELOCK_PREVIOUS_TOKEN", previous.map(|past| past.token.to_string()));
        let owner = previous.map(|past| summary::owner(&past.owner));
        self.set_or_remove("LEASELOCK_PREVIOUS_OWNER", owner);
    }

    /// Sets the attempt number for `--once`, or removes the variable for any other guard.
    pub(super) fn set_attempt(&mut self, guard: &AnyGuard) {
        self.set_or_remove("LEASELOCK_ATTEMPT", guard.attempt().map(|number| number.to_string()));
    }

    /// Sets the idempotency key for `--once`. Other runs don't remove the variable, so that it
    /// stays valid under an inner lock.
    pub(super) fn set_key(&mut self, guard: &AnyGuard) {
        if let Some(key) = guard.key() {
            self.set("LEASELOCK_KEY", key);
        }
    }

    /// Sets the period for `--once-per`. Other runs don't remove these variables, so that they stay
    /// valid under an inner lock.
    pub(super) fn set_period(&mut self, guard: &AnyGuard) {
        let Some((period, missed)) = guard.period() else { return };
        self.set("LEASELOCK_PERIOD", period.start_text());
        self.set("LEASELOCK_PERIOD_END", period.end_text());
        self.set("LEASELOCK_MISSED_PERIODS", missed.to_string());
    }

    pub(super) fn into_changes(self) -> Environment {
        self.changes
    }

    fn set(&mut self, name: &str, value: impl Into<OsString>) {
        self.set_or_remove(name, Some(value));
    }

    /// Sets `name` to `value` for the child or, for `None`, keeps the child from inheriting it. Our
    /// own environment is unaffected: the changes are applied in the child, just before exec.
    fn set_or_remove(&mut self, name: &str, value: Option<impl Into<OsString>>) {
        self.changes.push((name.to_owned(), value.map(Into::into)));
    }
}
