//! Mutants of the Node.js package.

use super::Mutant;
use crate::check::Check::Node;
use crate::edit::{replace, skip};

pub(super) const MUTANTS: &[Mutant] = &[
    // Reintroduces the bug fixed in 9f35daf5.
    Mutant {
        name: "promises-outlive-lock",
        mistake: "the lock is released while the promises that the work has returned are pending",
        caught_by: Node(
            "work.test.mjs",
            "run holds the lock until an array of promises has settled",
        ),
        edits: &[replace("node/ts/work.ts", "await settle(members.filter(isPromise))", "[]")],
    },
    // Reintroduces the bug fixed in 8c8141a4.
    Mutant {
        name: "running-child-is-done",
        mistake: "work counts as done although the child process that it has returned still runs",
        caught_by: Node(
            "work.test.mjs",
            "an item is not done while a child runs, however deep it is in the result",
        ),
        edits: &[replace("node/ts/unfinished.ts", "isUnfinishedChild(child)", "false")],
    },
    Mutant {
        name: "stopped-promise-is-done",
        mistake: "work counts as done although its guard told it to stop",
        caught_by: Node("unfinished.test.mjs", "once: work that isHeld told to stop is not done"),
        edits: &[replace("node/ts/attempt.ts", "this.#questions.wasToldToStop", "false")],
    },
    Mutant {
        name: "outer-job-stops-payment",
        mistake: "a payment is repeated because the job around it was broken",
        caught_by: Node("lost-job.test.mjs", "a key that has begun finishes its own steps"),
        edits: &[replace(
            "node/ts/nesting.ts",
            "workingOrRefused().findLast(({ target }) => target.kind === \"key\")",
            "workingOrRefused().find(({ target }) => target.kind === 'key')",
        )],
    },
    // Reintroduces the bug fixed in 21d63558.
    Mutant {
        name: "stopped-abort-unheard",
        mistake: "an abort goes unnoticed if another listener stops its event",
        caught_by: Node(
            "lock.test.mjs",
            "an abort ends the wait even if another listener stops the event",
        ),
        edits: &[replace(
            "node/ts/call.ts",
            "addAbortListener(signal, notifyListeners)",
            "signal.addEventListener('abort', notifyListeners)",
        )],
    },
    // Reintroduces the bug fixed in e18a7692.
    Mutant {
        name: "result-members-sorted",
        mistake: "later callers get a result with its members in another order",
        caught_by: Node(
            "once.test.mjs",
            "a result comes back with its members in their order, also from another process",
        ),
        edits: &[replace("node/ts/json.ts", "«isFingerprint» ? Object.keys(value).sort()", "true")],
    },
    // Reintroduces the bug fixed in 2fadea6e.
    Mutant {
        name: "warnings-dropped",
        mistake: "the program never hears of missed periods or of an unsafe store",
        caught_by: Node(
            "warnings.test.mjs",
            "missed periods are reported before the work begins, and a loss only by its guard",
        ),
        edits: &[skip("node/src/thread.rs", "warnings::open_inbox()")],
    },
];
