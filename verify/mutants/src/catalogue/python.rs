//! Mutants of the Python package.

use super::Mutant;
use crate::check::Check::Python;
use crate::edit::replace;

pub(super) const MUTANTS: &[Mutant] = &[
    // Reintroduces the bug fixed in 2c5c9cfe.
    Mutant {
        name: "work-outlives-shutdown",
        mistake: "a coroutine goes on after a shutdown has released its lock",
        caught_by: Python(
            "test_async.py",
            "test_work_is_cancelled_when_a_shutdown_releases_the_lock",
        ),
        edits: &[replace(
            "python/leaselock/_asyncio.py",
            "lost.result() is None and may_outlive_release and leased._is_given_up()",
            "lost.result() in (None, 'the store was shut down')",
        )],
    },
    // Reintroduces the bug fixed in fdc966ac.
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
    Mutant {
        name: "stopped-function-is-done",
        mistake: "work counts as done although its guard told it to stop",
        caught_by: Python(
            "test_unfinished.py",
            "test_work_that_its_guard_told_to_stop_is_not_done",
        ),
        edits: &[replace(
            "python/leaselock/_run.py",
            "self._worker:\n            self._was_told_to_stop = «True»",
            "False",
        )],
    },
    Mutant {
        name: "listener-repeats-payment",
        mistake: "finished work is repeated because another thread has asked its guard",
        caught_by: Python(
            "test_unfinished.py",
            "test_question_by_a_listener_or_the_library_does_not_repeat_a_payment",
        ),
        edits: &[replace("python/leaselock/_run.py", "Caller().thread == self._worker", "True")],
    },
    Mutant {
        name: "work-stopped-from-outside-is-done",
        mistake: "work counts as done although an enclosing guard told it to stop",
        caught_by: Python(
            "test_unfinished.py",
            "test_work_that_an_enclosing_guard_told_to_stop_is_not_done",
        ),
        edits: &[replace("python/leaselock/_run.py", "self._stopped_by = «enclosing»", "None")],
    },
    Mutant {
        name: "refused-job-is-done",
        mistake: "a broken job counts as done although it caught the refusal of a step",
        caught_by: Python("test_lost_job.py", "test_job_starts_no_step_and_is_not_recorded"),
        edits: &[replace(
            "python/leaselock/_run.py",
            "thread.\n        self._was_told_to_stop = «True»",
            "False",
        )],
    },
    Mutant {
        name: "exit-zero-is-failure",
        mistake: "work that sys.exit(0) has cut short is recorded as failed",
        caught_by: Python("test_outcomes.py", "test_request_to_stop_is_no_failure"),
        edits: &[replace(
            "python/leaselock/_outcomes.py",
            "exception.code is None or exception.code == 0",
            "False",
        )],
    },
    // Reintroduces the bug fixed in e00a6581.
    Mutant {
        name: "undelivered-guard-hides-failure",
        mistake: "a thread that is cancelled at its grant hides the last holder's failure",
        caught_by: Python(
            "test_cancel.py",
            "test_exception_during_an_acquisition_does_not_hide_the_failure_before_it",
        ),
        edits: &[replace(
            "python/src/handles/guard.rs",
            "drop(guard.release_unused())",
            "drop(guard.release_shared())",
        )],
    },
    // Reintroduces the bug fixed in db7b8a10.
    Mutant {
        name: "undelivered-run-is-attempt",
        mistake: "a task that is cancelled at its grant uses up an attempt",
        caught_by: Python(
            "test_cancel.py",
            "test_task_that_is_cancelled_after_its_grant_has_made_no_attempt",
        ),
        edits: &[replace("python/src/handles/run.rs", "drop(run.release_unused())", "drop(run)")],
    },
    // Reintroduces the bug fixed in ca3eda88.
    Mutant {
        name: "memory-store-copied",
        mistake: "a copy of a store in memory has locks of its own, which exclude nobody",
        caught_by: Python("test_pickle.py", "test_store_in_memory_is_not_copied"),
        edits: &[replace(
            "python/leaselock/_store.py",
            "url.lower().startswith(\"memory:\")",
            "False",
        )],
    },
    Mutant {
        name: "interrupted-exit-keeps-lock",
        mistake: "a Ctrl-C at the start of __exit__ leaves the lock held",
        caught_by: Python(
            "test_signals.py",
            "test_signal_during_the_last_operation_of_a_block_leaves_no_lock",
        ),
        edits: &[replace(
            "python/leaselock/_guard.py",
            "self._handle.release(quietly=True).cancel()",
            "None",
        )],
    },
    Mutant {
        name: "interrupted-exit-ends-two-blocks",
        mistake: "a Ctrl-C in __exit__ also releases the permit of the block around it",
        caught_by: Python("test_cancel.py", "test_exception_in_a_release_ends_no_other_hold"),
        edits: &[replace(
            "python/leaselock/_lock.py",
            "self._guards.take_guard_of_block(«progress»)._exit_cut_short",
            "[]",
        )],
    },
    Mutant {
        name: "interrupted-claim-keeps-key",
        mistake: "the traceback of a Ctrl-C keeps a key that was granted just before it",
        caught_by: Python("test_cancel.py", "test_exception_at_any_point_of_once_leaves_no_run"),
        edits: &[replace(
            "python/src/handles/run.rs",
            "move || «shared.discard()»",
            "drop(shared)",
        )],
    },
    Mutant {
        name: "interrupted-reader-loses-item",
        mistake: "a listing skips the item whose reader was cancelled",
        caught_by: Python(
            "test_cancel.py",
            "test_exception_at_any_point_of_a_listing_loses_no_item",
        ),
        edits: &[replace("python/src/handles/items.rs", "drop(return_to.send(item))", "()")],
    },
    Mutant {
        name: "closed-loop-keeps-lock",
        mistake: "a task whose event loop was closed keeps the lock that it was granted",
        caught_by: Python("test_cancel.py", "test_grant_for_a_closed_loop_is_released"),
        edits: &[replace("python/leaselock/_calls.py", "lambda _: «call.cancel()»", "None")],
    },
    Mutant {
        name: "dropped-guard-releases-lock",
        mistake: "a lock is released under its caller, because its guard was dropped",
        caught_by: Python("test_release.py", "test_dropped_lock_stays_held_until_its_thread_ends"),
        edits: &[replace("python/leaselock/_dropped.py", "if «caller.has_ended()»:", "True")],
    },
];
