//! Tests for `leaselock` running inside the CMD of another `leaselock`.

use std::process::Output;

use leaselock_test_support::timing::{BEYOND_STALL_ARG, SHORT_TTL_ARG};
use nix::sys::signal::{Signal, kill};

use crate::support::{
    Running, Sandbox, assert_code, children_of, finish, heart, line_of, lives, pid_in, stderr,
    wait_until, watchdog_of,
};

const LEASELOCK: &str = env!("CARGO_BIN_EXE_leaselock");

/// Runs `leaselock inner` nested in `leaselock run outer`. Each includes its lock and options.
fn below(sandbox: &Sandbox, outer: &str, inner: &str) -> Output {
    let words = |text: &str| text.split(' ').map(str::to_owned).collect::<Vec<_>>();
    let mut arguments = words(&format!("run {outer} -- {LEASELOCK} {inner} --"));
    arguments.extend(["touch", "ran"].map(str::to_owned));
    let arguments: Vec<_> = arguments.iter().map(String::as_str).collect();
    finish(&mut sandbox.leaselock(&arguments))
}

#[test]
fn inner_command_for_the_same_lock_is_64() {
    for (outer, inner) in [
        ("x", "run x"),
        ("x", "run --fair x"),
        ("x", "elect x"),
        ("--fair x", "run x"),
        ("x y", "run y z"),
        ("--once x", "run --once x"),
        ("x", "run --once x"),
        ("x", "run --once-per 1h --timezone UTC x"),
        ("x", "run --once --skip-if-busy x"),
        ("x", "run --once --wait 1h x"),
        ("--once x", "run x"),
        ("--once x", "run x y"),
        ("--once x", "elect x"),
        ("--once-per 1h --timezone UTC x", "run x"),
        ("--shared x", "run --exclusive x"),
        ("--exclusive x", "run --shared x"),
        ("--exclusive x", "run --exclusive x"),
        ("--limit 2 x", "run --limit 2 --permits 2 x"),
        ("--limit 1 x", "run --limit 1 x"),
    ] {
        let sandbox = Sandbox::new();
        let output = below(&sandbox, outer, inner);
        assert_code(&output, 64);
        let text = stderr(&output);
        assert!(text.contains("wait for itself") && text.contains("remove one"), "{text}");
        assert!(!sandbox.file("ran").exists(), "{outer} and {inner}");
    }
}

/// Runs `script` as the CMD of `outer`, with `leaselock` as `$0`.
fn script_below(sandbox: &Sandbox, outer: &str, script: &str) -> Output {
    let mut arguments: Vec<_> = outer.split(' ').collect();
    arguments.extend(["--", "sh", "-c", script, LEASELOCK]);
    sandbox.output(&arguments)
}

#[test]
fn every_command_refuses_a_name_that_is_held_around_it() {
    for (outer, script) in [
        ("run --once x", "$0 acquire --ttl 1m x"),
        // `hold` gives up at EOF on stdin, so give it a FIFO that stays open.
        ("run --once x", "mkfifo lines; $0 hold x <> lines"),
        ("run --once x", "mkfifo lines; $0 hold --once x <> lines"),
        ("run x", "mkfifo lines; $0 hold --once x <> lines"),
        ("elect x", "$0 run --once x -- true"),
        ("run job/x", "echo x | $0 each job -- true"),
    ] {
        let output = script_below(&Sandbox::new(), outer, script);

        assert_code(&output, 64);
        let text = stderr(&output);
        assert!(text.contains("wait for itself") && text.contains("hint: "), "{script}: {text}");
        assert!(!text.contains("another name"), "{script}: {text}");
    }
}

#[test]
fn stored_result_is_no_deadlock() {
    let sandbox = Sandbox::new();
    assert_code(&sandbox.output(&["run", "--once", "x", "--", "true"]), 0);

    assert_code(&below(&sandbox, "x", "run --once x"), 0);
    assert_code(&below(&sandbox, "x", "run x"), 64);
    assert!(!sandbox.file("ran").exists());
}

#[test]
fn refused_schedule_leaves_the_outer_name_a_lock() {
    let sandbox = Sandbox::new();

    assert_code(&below(&sandbox, "x", "run --once-per 1h x"), 64);

    assert_eq!(sandbox.show("x")["kind"], "lock");
}

/// Returns a store in which another process holds `db`.
fn with_busy_lock() -> Sandbox {
    let sandbox = Sandbox::new();
    assert_code(&sandbox.output(&["acquire", "--ttl", "1h", "db"]), 0);
    sandbox
}

#[test]
fn skipped_inner_command_is_no_success_of_the_outer_key() {
    let once = "run --once job";
    let skip = "$0 -q run --skip-if-busy db -- true";
    for (outer, script) in [
        (once, skip),
        ("run --once-per 3650d --timezone UTC job", skip),
        (once, "$0 run -n -E 0 db -- true"),
        (once, "$0 run -w 100ms -E 0 db other -- true"),
        (once, "$0 run --skip-if-busy job -- true"),
        (once, "$0 acquire -n -E 0 --ttl 1m db"),
        (once, "mkfifo lines; $0 hold -n -E 0 db <> lines"),
        (once, &format!("$0 run middle -- {skip}")),
        (once, &format!("$0 elect middle -- {skip}")),
        (once, &format!("$0 run --once middle -- {skip}")),
        // `sudo` would remove the variable like this.
        (once, &format!("env -u LEASELOCK_DONE_FILE {skip}; exit $?")),
        // The variable is empty if no directory is writable.
        (once, &format!("LEASELOCK_DONE_FILE= {skip}")),
    ] {
        let sandbox = with_busy_lock();

        let output = script_below(&sandbox, outer, script);

        assert_code(&output, 122);
        assert!(stderr(&output).contains("as a success for the outer"), "{script}: {output:?}");
        assert_eq!(sandbox.state("job"), "failed", "{script}");
    }
}

#[test]
fn item_whose_inner_command_was_skipped_is_not_done() {
    let sandbox = with_busy_lock();
    let script = "echo 1 | $0 each import -- $0 run --skip-if-busy db -- true";

    assert_code(&script_below(&sandbox, "run batch", script), 123);

    assert_eq!(sandbox.state("import/1"), "failed");
}

#[test]
fn key_whose_work_is_running_elsewhere_is_not_done_but_a_finished_one_is() {
    let sandbox = Sandbox::new();
    let work = "echo > began; until [ -e go ]; do sleep 0.1; done";
    let other =
        Running::start(&mut sandbox.leaselock(&["run", "--once", "db", "--", "sh", "-c", work]));
    line_of(&sandbox.file("began"));
    let inner = "$0 run --once --skip-if-busy db -- false";

    assert_code(&script_below(&sandbox, "run --once job", inner), 122);

    std::fs::write(sandbox.file("go"), "").unwrap();
    assert_code(&other.output(), 0);
    assert_code(&script_below(&sandbox, "run --once job", inner), 0);
    assert_eq!(sandbox.state("job"), "done");
}

#[test]
fn inner_command_may_be_skipped_if_no_success_depends_on_it() {
    let sandbox = with_busy_lock();
    let skip = "$0 run --skip-if-busy db -- false";

    assert_code(&script_below(&sandbox, "run plain", skip), 0);
    let after_the_work = format!(r#"touch "$LEASELOCK_DONE_FILE"; {skip}"#);
    assert_code(&script_below(&sandbox, "run --once job", &after_the_work), 0);
}

#[test]
fn inner_command_gets_available_locks() {
    for (outer, inner) in [
        ("x", "run y"),
        ("x", "run --once y"),
        ("--shared x", "run --shared x"),
        ("--limit 2 x", "run --limit 2 x"),
    ] {
        let sandbox = Sandbox::new();
        assert_code(&below(&sandbox, outer, inner), 0);
        assert!(sandbox.file("ran").exists(), "{outer} and {inner}");
    }
    // The same name in another store is a different lock.
    let (sandbox, other) = (Sandbox::new(), Sandbox::new());
    assert_code(&below(&sandbox, "x", &format!("run --store {} x", other.url)), 0);
}

#[test]
fn deadlock_is_noticed_over_links_and_levels() {
    let sandbox = Sandbox::new();
    let link = sandbox.file("link");
    std::os::unix::fs::symlink(sandbox.url.strip_prefix("file://").unwrap(), &link).unwrap();
    let output = below(&sandbox, "x", &format!("run --store file://{} x", link.display()));
    assert_code(&output, 64);
    assert_code(&below(&sandbox, "x", &format!("run y -- {LEASELOCK} run x")), 64);
    let acquire = ["run", "x", "--", LEASELOCK, "acquire", "--ttl", "1m", "x"];
    assert_code(&sandbox.output(&acquire), 64);
}

/// `sudo` and some other tools clear the environment.
#[test]
fn deadlock_is_noticed_without_environment() {
    let sandbox = Sandbox::new();
    let script = format!(
        "env -i LEASELOCK_CONFIG= {LEASELOCK} --store {} run x -- touch ran; exit $?",
        sandbox.url
    );
    assert_code(&sandbox.output(&["run", "x", "--", "sh", "-c", &script]), 64);
}

#[test]
fn outer_lock_is_busy_for_a_limited_wait() {
    for (inner, code) in [
        ("run -n x", 75),
        ("run -n -E 9 x", 9),
        ("-q run --skip-if-busy x", 0),
        ("run -w 1h x", 75),
    ] {
        let sandbox = Sandbox::new();
        let output = below(&sandbox, "x", inner);
        assert_code(&output, code);
        assert!(stderr(&output).contains("an outer `leaselock`"), "{}", stderr(&output));
        assert!(!sandbox.file("ran").exists());
    }
}

#[test]
fn lost_outer_lease_does_not_block() {
    let sandbox = Sandbox::new();
    let script = format!("{LEASELOCK} break x --force && {LEASELOCK} run x -- touch ran");
    let outer = ["run", "--ttl", "6s", "--on-lost", "warn", "x", "--", "sh", "-c", &script];
    assert_code(&sandbox.output(&outer), 121);
    assert!(sandbox.file("ran").exists());
}

#[test]
fn reader_does_not_wait_behind_a_writer_that_waits_for_it() {
    let sandbox = Sandbox::new();
    let script = format!(
        "echo > ready; while ! [ -e go ]; do sleep 0.1; done
        {LEASELOCK} run --shared x -- touch ran"
    );
    let outer = ["run", "--shared", "x", "--", "sh", "-c", &script];
    let outer = Running::start(&mut sandbox.leaselock(&outer));
    line_of(&sandbox.file("ready"));
    let writer = Running::start(&mut sandbox.leaselock(&["run", "--exclusive", "x", "--", "true"]));
    sandbox.wait_for_waiters("x", 1);
    std::fs::write(sandbox.file("go"), "").unwrap();
    assert_code(&outer.output(), 75);
    assert_code(&writer.output(), 0);
    assert!(!sandbox.file("ran").exists());
}

/// The outer lease ends while the inner one still has an hour left.
#[test]
fn inner_lease_ends_with_the_outer_one() {
    let sandbox = Sandbox::new();
    let worker = "trap '' TERM; echo $$ > pid; while :; do sleep 0.1; done";
    let outer = ["run", "--max-hold", BEYOND_STALL_ARG, "outer", "--"];
    let inner = [LEASELOCK, "run", "--ttl", "1h", "--kill-grace", "10m", "inner", "--"];
    let arguments: Vec<_> = outer.into_iter().chain(inner).chain(["sh", "-c", worker]).collect();
    let run = Running::start(&mut sandbox.leaselock(&arguments));
    let pid = pid_in(&sandbox.file("pid"));
    assert_code(&run.output(), 120);
    assert!(!lives(pid));
    wait_until("the inner lock", || sandbox.state("inner") == "free");
}

/// Simulates `killall -9 leaselock`.
#[test]
fn inner_command_ends_with_the_outer_lease_after_all_wrappers_died() {
    let sandbox = Sandbox::new();
    let worker = format!("trap '' TERM; {}", heart());
    let outer = ["run", "--ttl", SHORT_TTL_ARG, "outer", "--"];
    let inner =
        [LEASELOCK, "run", "--ttl", "1h", "inner", "--", "setsid", "-w", "sh", "-c", &worker];
    let arguments: Vec<_> = outer.into_iter().chain(inner).collect();
    let run = Running::start(&mut sandbox.leaselock(&arguments));
    let pid = pid_in(&sandbox.file("pid"));
    let inner = children_of(watchdog_of(run.pid()))[0].0;
    run.signal(Signal::SIGKILL);
    kill(inner, Signal::SIGKILL).unwrap();
    assert_code(&sandbox.output(&["run", "-w", "30s", "outer", "--", "true"]), 0);
    let lived = lives(pid);
    let _ = kill(pid, Signal::SIGKILL);
    assert!(!lived, "the command has outlived the outer lease");
}
