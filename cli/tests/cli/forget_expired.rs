//! Tests `forget` of a run whose lease has expired, although its process is only paused.

use std::fs;
use std::io::Write;
use std::thread;

use leaselock_test_support::timing::SHORT_TTL_ARG;
use nix::sys::signal::Signal;

use crate::forget::sh;
use crate::support::{
    Running, Sandbox, assert_code, is_stopped, lives, pid_in, stderr, stdout, wait_until,
};
use crate::terminal::{at_terminal, shown};

/// Waits for a line on the FIFO `go`, and then publishes.
const WORK: &str =
    "mkfifo go; exec 3<> go; echo $$ > pid; until read line <&3; do :; done; echo old > published";

/// A run of the key `night/a` whose wrapper is stopped, so that nothing renews its lease.
struct Paused {
    sandbox: Sandbox,
    run: Running,
}

impl Paused {
    fn start(options: &[&str]) -> Self {
        let sandbox = Sandbox::new();
        let call = ["run", "--once", "--ttl", SHORT_TTL_ARG, "night/a"];
        let arguments = [&call, options, &["--", "sh", "-c", WORK]].concat();
        let run = Running::start(&mut sandbox.leaselock(&arguments));
        pid_in(&sandbox.file("pid"));
        run.signal(Signal::SIGSTOP);
        wait_until("the stop", || is_stopped(run.pid()));
        Self { sandbox, run }
    }

    fn finish_work(&self) {
        fs::write(self.sandbox.file("go"), "\n").unwrap();
        let work = pid_in(&self.sandbox.file("pid"));
        wait_until("the end of the work", || !lives(work));
    }

    fn wait_for_state(&self, state: &str) {
        wait_until(state, || self.sandbox.state("night/a") == state);
    }
}

/// Runs the cases concurrently, because each one waits for a lease to expire.
fn for_each<T: Send>(cases: impl IntoIterator<Item = T>, test: impl Fn(T) + Sync) {
    thread::scope(|scope| {
        for case in cases {
            scope.spawn(|| test(case));
        }
    });
}

#[test]
fn paused_run_that_is_forgotten_never_publishes() {
    let cases = [
        ("--force night/a", "night/a: its expired run is ended"),
        ("--expect-token TOKEN night/a", "night/a: its expired run is ended"),
        ("--max-keys 1 night/", "forgot 1 key\n"),
    ];
    for_each(cases, |(options, outcome)| {
        let paused = Paused::start(&[]);
        paused.wait_for_state("expired");
        let Paused { sandbox, run } = paused;
        let token = sandbox.show("night/a")["holders"][0]["token"].to_string();
        let unasked = sh(&sandbox, "ll forget night/a", 64);
        assert!(stderr(&unasked).contains(&format!("--expect-token {token}")), "{unasked:?}");
        sh(&sandbox, "ll forget --expect-token 7 night/a", 1);
        sh(&sandbox, "ll forget --max-keys 0 night/", 1);
        assert_eq!(sandbox.state("night/a"), "expired");

        let output = sh(&sandbox, &format!("ll forget {}", options.replace("TOKEN", &token)), 0);
        run.signal(Signal::SIGCONT);

        assert!(stdout(&output).starts_with(outcome), "{output:?}");
        assert_code(&run.output(), 120);
        assert!(!sandbox.file("published").exists());
        sh(&sandbox, "ll run --once --max-attempts 1 night/a -- sh -c 'exit 7'", 7);
    });
}

#[test]
fn late_success_of_a_forgotten_run_counts_only_with_a_fingerprint() {
    for_each([(&[][..], "free"), (&["--fingerprint", "10EUR"], "done")], |(options, state)| {
        let paused = Paused::start(options);
        paused.finish_work();
        paused.wait_for_state("expired");
        let Paused { sandbox, run } = paused;

        sh(&sandbox, "ll forget --force night/a", 0);
        run.signal(Signal::SIGCONT);
        let output = run.output();

        assert!(sandbox.file("published").exists());
        assert_eq!(sandbox.state("night/a"), state, "{output:?}");
    });
}

#[test]
fn run_that_renews_or_succeeds_during_the_prompt_is_left_alone() {
    let prompts = [("night/a", "[y/N]", "y"), ("night/", "go on: ", "1")];
    let cases = prompts.into_iter().flat_map(|prompt| [(prompt, false), (prompt, true)]);
    for_each(cases, |((name, question, answer), succeeds_first)| {
        let paused = Paused::start(&[]);
        paused.wait_for_state("expired");
        let (asking, mut terminal) = at_terminal(&paused.sandbox, &["forget", name]);
        let text = shown(&mut terminal, question);
        assert!(text.contains("expired"), "{text}");

        paused.run.signal(Signal::SIGCONT);
        paused.wait_for_state("held");
        if succeeds_first {
            paused.finish_work();
            paused.wait_for_state("done");
        }
        writeln!(terminal, "{answer}").unwrap();

        assert_code(&asking.output(), 75);
        if !succeeds_first {
            paused.finish_work();
        }
        assert_code(&paused.run.output(), 0);
        assert_eq!(paused.sandbox.state("night/a"), "done");
    });
}

#[test]
fn user_confirms_the_end_of_an_expired_run() {
    let paused = Paused::start(&[]);
    paused.wait_for_state("expired");
    for (answer, code, state) in [("n", 1, "expired"), ("y", 0, "free")] {
        let (asking, mut terminal) = at_terminal(&paused.sandbox, &["forget", "night/a"]);
        shown(&mut terminal, "End this run and forget it? [y/N]");

        writeln!(terminal, "{answer}").unwrap();

        assert_code(&asking.output(), code);
        assert_eq!(paused.sandbox.state("night/a"), state);
    }
}
