//! Mutants of the CLI.

use super::Mutant;
use crate::check::Check::{Rust, Unit};
use crate::edit::{insert, replace, skip};

pub(super) const MUTANTS: &[Mutant] = &[
    // Reintroduces the bug fixed in 17cd7a64.
    Mutant {
        name: "wall-clock-ends-pause",
        mistake: "a paused command continues without a renewal if the wall clock is set back",
        caught_by: Rust("cli", "pause::job_does_not_continue_because_the_wall_clock_is_set_back"),
        edits: &[replace(
            "cli/src/watchdog/enforcer.rs",
            "now.wall.max(last_step.wall)",
            "now.wall",
        )],
    },
    // Reintroduces the bug fixed in 8d91aa27.
    Mutant {
        name: "inner-skip-is-success",
        mistake: "work counts as done although a command within it was skipped",
        caught_by: Rust("cli", "nested::skipped_inner_command_is_no_success_of_the_outer_key"),
        edits: &[replace("cli/src/acquire/nested.rs", "!is_under_outer_once()", "true")],
    },
    // Reintroduces the bug fixed in a84977c9.
    Mutant {
        name: "daemon-undoes-success",
        mistake: "a command that has succeeded runs again because it has left a daemon",
        caught_by: Rust("cli", "daemons::daemon_of_a_success_runs_on"),
        edits: &[replace(
            "cli/src/watchdog/process_tree.rs",
            "may_work && «is_in_our_session(process)»",
            "true",
        )],
    },
    Mutant {
        name: "daemon-of-success-stopped",
        mistake: "a job counts as done although the daemon that finishes its work was stopped",
        caught_by: Rust("cli", "daemons::daemon_is_not_named_with_quiet"),
        edits: &[replace("cli/src/watchdog/enforcer.rs", "policy.leaves_daemons()", "false")],
    },
    Mutant {
        name: "left-work-repeats",
        mistake: "every host repeats a job that leaves a helper in its session",
        caught_by: Rust("cli", "given_up::work_is_not_repeated_until_forget_or_the_hinted_limit"),
        edits: &[replace("cli/src/supervisor/term.rs", "if «child.would_end_alike()»", "false")],
    },
    Mutant {
        name: "control-c-is-success",
        mistake: "a job that answers Ctrl-C with exit code 0 counts as done",
        caught_by: Rust("cli", "terminal::job_that_answers_a_key_with_0_is_not_done"),
        edits: &[replace("cli/src/watchdog/witness.rs", "process::is_pending(*signal)", "false")],
    },
    Mutant {
        name: "stopped-work-is-success",
        mistake: "a plain run exits with 0 although it has stopped the job's background work",
        caught_by: Rust(
            "cli",
            "outcomes::job_whose_work_in_the_background_is_stopped_is_no_success",
        ),
        edits: &[replace("cli/src/supervisor/term.rs", "self.has_cut_work_short(child)", "false")],
    },
    Mutant {
        name: "setsid-is-success",
        mistake: "a job that setsid has detached runs without the lock, and counts as done",
        caught_by: Rust("cli", "daemons::setsid_as_the_program_is_refused_unless_it_waits"),
        edits: &[replace(
            "cli/src/programs/setsid.rs",
            "&& !«has_wait_option(call.arguments)»",
            "true",
        )],
    },
    Mutant {
        name: "unstoppable-step-loses-lock",
        mistake: "after a signal, the lock is released while another user's step is running",
        caught_by: Rust("cli", "tree::lock_is_held_after_a_signal_until_an_unstoppable_step_ends"),
        edits: &[replace("cli/src/watchdog/enforcer.rs", "self.poll_awaits_survivors()", "false")],
    },
    Mutant {
        name: "joined-lists-keep-a-mark",
        mistake: "an item runs again under a key that contains a byte order mark",
        caught_by: Rust("cli", "text_files::damaged_list_is_refused_before_anything_runs"),
        edits: &[replace("cli/src/commands/each/items.rs", r"text.contains('\u{feff}')", "false")],
    },
    Mutant {
        name: "missing-list-is-success",
        mistake: "a run counts as done although the program that makes its list has failed",
        caught_by: Rust("cli", "each::list_of_no_bytes_completes_no_outer_run"),
        edits: &[replace(
            "cli/src/commands/each/items.rs",
            "nested::is_under_outer_once()",
            "false",
        )],
    },
    Mutant {
        name: "item-runs-as-code",
        mistake: "the shell of ssh splits an item, or executes it",
        caught_by: Rust("cli", "each::item_that_needs_quoting_fails_in_a_remote_command"),
        edits: &[replace("cli/src/commands/each/template.rs", "is_plain(item)", "true")],
    },
    Mutant {
        name: "items-start-after-lost-output",
        mistake: "`each` goes on with the list although it can't forward the items' stdout",
        caught_by: Rust(
            "cli",
            "each::output::full_stdout_starts_no_more_items_and_names_those_that_are_done",
        ),
        edits: &[
            replace(
                "cli/src/commands/each/display.rs",
                "printer.stdout_failure().wait().await",
                "pending::<&u8>().await",
            ),
            replace(
                "cli/src/commands/each/item_loop.rs",
                "self.display.has_stdout_failed()",
                "false",
            ),
        ],
    },
    Mutant {
        name: "unended-line-is-held-back",
        mistake: "a failed stdout goes unnoticed for as long as no item prints a line ending",
        caught_by: Rust(
            "cli",
            "each::output::full_stdout_is_noticed_although_no_item_ends_its_line",
        ),
        edits: &[insert(
            "cli/src/commands/each/item_loop.rs",
            "let was_signalled =",
            "if !marker.has_tags { return true; }",
        )],
    },
    // Reintroduces the bug fixed in 07706f54.
    Mutant {
        name: "hanging-item-not-failed",
        mistake: "an item that hangs or leaves processes running counts as merely interrupted",
        caught_by: Rust("cli", "each::item_that_leaves_processes_running_has_failed"),
        edits: &[replace("cli/src/supervisor/term.rs", "child.item_end()", "child.work_end()")],
    },
    Mutant {
        name: "local-store-in-quorum",
        mistake: "each host counts its own directory as the same member of a quorum",
        caught_by: Rust("cli", "config::stores::local_store_cannot_be_part_of_a_quorum"),
        edits: &[replace("cli/src/config/stores.rs", "global.store.len() > 1", "false")],
    },
    // Reintroduces the bug fixed in b1c0d95d.
    Mutant {
        name: "settings-not-passed-on",
        mistake: "a nested command reads other settings, and may act as somebody else",
        caught_by: Rust(
            "cli",
            "config::nested::inner_command_reads_no_file_if_the_outer_one_reads_none",
        ),
        edits: &[skip("cli/src/supervisor/job.rs", "environment.set_settings(self.global)")],
    },
    // Reintroduces the bug fixed in 5fac7377.
    Mutant {
        name: "proxy-password-passed-on",
        mistake: "the password of a proxy reaches the environment of the child",
        caught_by: Unit(
            "cli/src/main.rs",
            "args::store_options::tests::address_has_the_endpoint_but_no_secret",
        ),
        edits: &[replace("cli/src/args/store_options.rs", "if «has_password» ||", "false")],
    },
];
