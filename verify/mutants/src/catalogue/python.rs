//! Mistakes in the Python package.

use super::Mutant;
use crate::check::Check::Python;
use crate::edit::{replace, skip};

pub(super) const MUTANTS: &[Mutant] = &[
    // Undoes 2c5c9cfe.
    Mutant {
        name: "work-outlives-shutdown",
        mistake: "a coroutine goes on after a shutdown has released its lock",
        caught_by: Python(
            "test_async.py",
            "test_work_is_cancelled_when_a_shutdown_releases_the_lock",
        ),
        edits: &[replace(
            "python/leaselock/_asyncio.py",
            "lost.result() is None and getattr(self, \"_is_given_up\", False)",
            "lost.result() in (None, 'the store was shut down')",
        )],
    },
    // Undoes fdc966ac.
    Mutant {
        name: "nested-future-is-done",
        mistake: "work counts as done although a future deep in its result is pending",
        caught_by: Python("test_recording.py", "test_future_is_found_wherever_the_result_has_it"),
        edits: &[replace(
            "python/leaselock/_unfinished.py",
            "id(part) not in entered",
            "not entered",
        )],
    },
    // Undoes eaf17fdc.
    Mutant {
        name: "exit-zero-is-release",
        mistake: "work that sys.exit(0) has cut short is recorded as ended in good order",
        caught_by: Python("test_outcomes.py", "test_request_to_stop_is_no_failure"),
        edits: &[replace(
            "python/src/convert/marks.rs",
            "0 => «Self::Interrupted(name)»",
            "return None",
        )],
    },
    // Undoes e00a6581.
    Mutant {
        name: "undelivered-guard-hides-failure",
        mistake: "a thread that is cancelled at its grant hides the last holder's failure",
        caught_by: Python(
            "test_cancel.py",
            "test_exception_during_an_acquisition_does_not_hide_the_failure_before_it",
        ),
        edits: &[skip("python/src/state/any_guard.rs", "«guard.release_unused()»;")],
    },
    // Undoes db7b8a10.
    Mutant {
        name: "undelivered-run-is-attempt",
        mistake: "a task that is cancelled at its grant uses up an attempt",
        caught_by: Python(
            "test_cancel.py",
            "test_task_that_is_cancelled_after_its_grant_has_made_no_attempt",
        ),
        edits: &[replace("python/src/classes/run.rs", "drop(run.release_unused())", "drop(run)")],
    },
    // Undoes ca3eda88.
    Mutant {
        name: "memory-store-copied",
        mistake: "a copy of a store in memory has locks of its own, which exclude nobody",
        caught_by: Python("test_pickle.py", "test_store_in_memory_is_not_copied"),
        edits: &[replace(
            "python/src/classes/store.rs",
            "url.to_ascii_lowercase().starts_with(\"memory:\")",
            "false",
        )],
    },
];
