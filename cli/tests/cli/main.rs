//! End-to-end tests of the CLI, with real processes, real signals and real time.
//!
//! Tests wait for conditions, with generous timeouts. In these tests, the *wrapper* is the
//! `leaselock` process that the user started, and a *stall* is a delay caused by a busy host.

// Nearly all of these tests use `run` or a shell. `tests/interop/test_windows.py` covers Windows.
#![cfg(unix)]
#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

/// Runs each function as a test on every store, in a module named after the store.
macro_rules! on_every_store {
    ($($body:ident),* $(,)?) => {
        on_store!(file File: $($body),*);
        on_every_emulator!($(#[ignore = "needs an emulator"] $body),*);
    };
}

macro_rules! on_every_emulator {
    ($($(#[$attribute:meta])+ $body:ident),* $(,)?) => {
        on_store!(ministack Ministack: $($(#[$attribute])+ $body),*);
        on_store!(minio Minio: $($(#[$attribute])+ $body),*);
        on_store!(azurite Azurite: $($(#[$attribute])+ $body),*);
        on_store!(gcs Gcs: $($(#[$attribute])+ $body),*);
    };
}

macro_rules! on_store {
    ($module:ident $backend:ident: $($(#[$attribute:meta])* $body:ident),* $(,)?) => {
        mod $module {
            $(
                #[test]
                $(#[$attribute])*
                fn $body() {
                    super::$body(leaselock_test_support::emulators::Backend::$backend);
                }
            )*
        }
    };
}

mod admin;
mod architecture;
mod certificates;
mod children;
mod config;
mod container;
mod credentials;
mod cursor;
mod daemons;
mod dead_if;
mod deleted;
mod detached;
mod doctor;
mod done_file;
mod each;
mod each_watching;
mod early_call;
mod elect;
mod events;
mod exclusion;
mod exit_codes;
mod forget;
mod forget_cursor;
mod forget_expired;
mod given_up;
mod hints;
mod history;
mod hold;
mod idempotency_key;
mod keep_stderr;
mod lease;
mod ls;
#[cfg(target_os = "linux")]
mod macos;
mod multi_lock_and_quorum;
mod nested;
mod once;
mod one_host;
mod one_name;
mod outcomes;
mod pasted_hints;
mod pause;
mod periods;
mod previous_hold;
mod process_limit;
mod prometheus;
mod prompt;
mod prune;
mod quiet;
mod read_progress;
mod restart;
mod rwlock_and_semaphore;
mod schema;
mod screen;
mod signals;
mod status;
mod status_of_locks;
mod stored_text;
mod support;
mod tables;
mod terminal;
mod text_files;
mod tree;
mod unexpanded;
mod unread_log;
mod values;
mod waiting;
mod work_page;
mod wrappers;
