//! Tests that the jobs of `each` share one supervisor without harming each other.

use std::io::Write;

use nix::libc;
use nix::sys::stat::Mode;
use nix::sys::wait::waitpid;
use nix::unistd::mkfifo;

use super::*;
use crate::support::{is_stopped, under};

/// Keeps a process stopped until dropped, in a way that SIGCONT doesn't end.
#[cfg(target_os = "linux")]
struct Traced(Pid);

#[cfg(target_os = "linux")]
#[allow(unsafe_code, reason = "only this test traces a process")]
impl Traced {
    fn attach(pid: Pid) -> Self {
        // SAFETY: this request reads no memory of ours.
        assert_eq!(unsafe { libc::ptrace(libc::PTRACE_ATTACH, pid.as_raw(), 0usize, 0usize) }, 0);
        waitpid(pid, None).unwrap();
        Self(pid)
    }
}

#[cfg(target_os = "linux")]
#[allow(unsafe_code, reason = "only this test traces a process")]
impl Drop for Traced {
    fn drop(&mut self) {
        // SAFETY: this request reads no memory of ours.
        unsafe { libc::ptrace(libc::PTRACE_DETACH, self.0.as_raw(), 0usize, 0usize) };
    }
}

fn wait_for_line(sandbox: &Sandbox, text: &str) {
    wait_until(text, || fs::read_to_string(sandbox.file("log")).unwrap().contains(text));
}

#[test]
fn only_the_children_of_killed_watchdogs_end_and_another_job_repeats_them() {
    let sandbox = Sandbox::new();
    // The one-hour TTL proves that the items were freed rather than left to expire.
    let options = ["-j4", "--ttl", "1h", "--max-attempts", "3"];
    let call = Running::start(&mut each(&sandbox, &options, "a\nb\nc\nd\n", WAIT));
    let children = ["a", "b", "c", "d"].map(|item| child(&sandbox, item));
    let watchdogs = children.map(|child| watchdog_above(&call, child));

    for killed in [0..1, 1..3] {
        for watchdog in &watchdogs[killed.clone()] {
            kill(*watchdog, Signal::SIGKILL).unwrap();
        }
        for item in &["a", "b", "c"][killed.clone()] {
            wait_until("its item is free", || sandbox.state(&format!("job/{item}")) != "held");
        }
        assert_eq!(children.map(lives), [0, 1, 2, 3].map(|job| job >= killed.end));
    }

    go(&sandbox);
    assert_code(&call.output(), 0);
    assert_eq!(done(&sandbox), ["a", "b", "c", "d"]);
    assert_eq!(["a", "b", "c", "d"].map(|item| endings(&sandbox, item).len()), [2, 2, 2, 1]);
}

#[test]
fn lease_of_a_dead_watchdog_expires_while_the_other_jobs_go_on() {
    let sandbox = Sandbox::new();
    // This leaves the child running, so its item must not be freed.
    let options = ["-j2", "--on-lost=warn", "--ttl", SHORT_TTL_ARG, "--max-attempts=3"];
    let script = format!(r#"[ "$1$LEASELOCK_ATTEMPT" != a1 ] || {{ {WAIT}; }}"#);
    let call = Running::start(&mut each(&sandbox, &options, "a\nb\n", &script));
    kill(watchdog_above(&call, child(&sandbox, "a")), Signal::SIGKILL).unwrap();

    let output = call.output();
    go(&sandbox);
    wait_until("the end of the first child", || done(&sandbox) == ["a"]);
    assert_code(&output, 0);
    assert!(endings(&sandbox, "a").contains(&json!("expired")));
}

#[test]
fn signal_after_the_death_of_a_watchdog_leaves_only_its_item_held() {
    let sandbox = Sandbox::new();
    // `b` succeeds after the signal, which claims `c` ahead.
    let script = format!(r#"trap 'touch "$LEASELOCK_DONE_FILE"; exit' TERM; {WAIT}"#);
    let options = ["-j2", "--on-lost=warn", "--ttl=1h"];
    let mut command = each(&sandbox, &options, "a\nb\nc\nd\n", &script);
    let call = Running::logging_to(&mut command, &sandbox.file("log"));
    let orphan = child(&sandbox, "a");
    child(&sandbox, "b");
    kill(watchdog_above(&call, orphan), Signal::SIGKILL).unwrap();
    wait_for_line(&sandbox, "the watchdog is dead");

    call.signal(Signal::SIGTERM);
    let output = call.output();
    let has_survived = lives(orphan);
    let is_held = ["a", "b", "c", "d"].map(|item| sandbox.state(&format!("job/{item}")) == "held");
    go(&sandbox);
    wait_until("the end of the orphan", || !lives(orphan));

    assert_code(&output, 143);
    assert!(has_survived);
    assert_eq!(is_held, [true, false, false, false]);
    assert_eq!(sandbox.show("job")["failures"], json!([]), "no attempt was charged");
    wait_for_line(&sandbox, r#""ran_here":1"#);
}

#[test]
#[cfg(target_os = "linux")]
fn full_pipe_of_a_frozen_watchdog_holds_up_no_other_job() {
    let sandbox = Sandbox::new();
    // The message with this item is several times as large as a pipe.
    let long = "x".repeat(50_000);
    let holder = || sandbox.show(&format!("job/{long}"))["holders"][0]["owner"]["pid"].clone();
    let other = Running::start(&mut each(&sandbox, &[], &long, "echo > began; exec sleep 1000"));
    line_of(&sandbox.file("began"));

    let script = format!(r#"if [ "$1" = a ]; then {WAIT}; else echo ${{#1}} >> done; fi"#);
    let call = Running::start(&mut each(&sandbox, &["-j2"], &format!("a\n{long}"), &script));
    let busy = watchdog_above(&call, child(&sandbox, "a"));
    let frozen = Traced::attach(watchdogs(&call).into_iter().find(|it| *it != busy).unwrap());
    other.signal(Signal::SIGTERM);
    wait_until("the idle job has the item", || holder() == call.pid().as_raw());

    go(&sandbox);
    wait_until("the other job has a success", || sandbox.state("job/a") == "done");
    assert_eq!(done(&sandbox), ["a"]);

    drop(frozen);
    assert_code(&call.output(), 0);
    assert_eq!(done(&sandbox), ["50000", "a"]);
}

#[test]
fn stopped_watchdogs_are_continued() {
    let sandbox = Sandbox::new();
    let call = Running::start(&mut each(&sandbox, &["-j3"], "a\nb\nc\n", WAIT));
    for item in ["a", "b", "c"] {
        kill(watchdog_above(&call, child(&sandbox, item)), Signal::SIGSTOP).unwrap();
    }
    go(&sandbox);
    assert_code(&call.output(), 0);
}

#[test]
fn frozen_supervisor_has_every_child_paused_at_its_deadline() {
    let sandbox = Sandbox::new();
    let options = ["-j2", "--ttl", SHORT_TTL_ARG, "--max-pause=1h"];
    let call = Running::start(&mut each(&sandbox, &options, "a\nb\n", WAIT));
    let children = [child(&sandbox, "a"), child(&sandbox, "b")];

    call.signal(Signal::SIGSTOP);
    wait_until("the pauses", || children.into_iter().all(is_stopped));
    go(&sandbox);
    call.signal(Signal::SIGCONT);
    assert_code(&call.output(), 0);
    assert_eq!(done(&sandbox), ["a", "b"]);
}

#[test]
#[ignore = "needs tmux"]
fn control_z_suspends_the_call_even_if_a_child_has_the_terminal() {
    for question in ["", r#"[ "$1" = b ] || read answer < /dev/tty; "#] {
        let sandbox = Sandbox::new();
        let terminal = Terminal::open(&sandbox);
        fs::write(sandbox.file("cmd"), format!("{question}{WAIT}")).unwrap();
        fs::write(sandbox.file("items"), "a\nb\n").unwrap();
        let program = env!("CARGO_BIN_EXE_leaselock");
        terminal.type_in(&format!("{program} each -j2 job -- sh cmd < items"));
        terminal.press("Enter");
        child(&sandbox, "b");
        if !question.is_empty() {
            terminal.press("Enter");
        }
        child(&sandbox, "a");

        terminal.press("C-z");
        terminal.wait_to_see("Stopped");
        go(&sandbox);
        terminal.type_in("fg; echo $? > code");
        terminal.press("Enter");
        assert_eq!(line_of(&sandbox.file("code")), "0");
        assert_eq!(done(&sandbox), ["a", "b"]);
    }
}

#[test]
fn children_take_turns_at_the_terminal() {
    let sandbox = Sandbox::new();
    let terminal = Terminal::open(&sandbox);
    let script = r#"echo $$ > "$1.pid"; read answer < /dev/tty; echo "$answer" >> done"#;
    fs::write(sandbox.file("cmd"), script).unwrap();
    fs::write(sandbox.file("items"), "a\nb\n").unwrap();
    let program = env!("CARGO_BIN_EXE_leaselock");
    terminal.type_in(&format!("{program} each -j2 job -- sh cmd < items; echo $? > code"));
    terminal.press("Enter");
    let pid = |item| Pid::from_raw(line_of(&sandbox.file(item)).parse().unwrap());
    let (a, b) = (pid("a.pid"), pid("b.pid"));
    wait_until("one child waits for the terminal", || is_stopped(a) != is_stopped(b));

    for answer in ["one", "two"] {
        terminal.type_in(answer);
        terminal.press("Enter");
    }
    assert_eq!(line_of(&sandbox.file("code")), "0");
    assert_eq!(done(&sandbox), ["one", "two"]);
}

/// Returns a command that runs `script` for `jobs` items at once, after `ulimit` has set `limit`.
fn with_file_limit(
    sandbox: &Sandbox,
    limit: &str,
    jobs: usize,
    options: &[&str],
    script: &str,
) -> Command {
    let starter = format!(r#"ulimit {limit} && exec "$@""#);
    let mut command = under(sandbox, &["sh", "-c", &starter, "sh"], &["each", "--json"]);
    command.arg(format!("-j{jobs}")).args(options).args(["job", "--", "sh", "-c", script]);
    feed(sandbox, command, (0..jobs).map(|item| format!("{item}\n")).collect::<String>())
}

#[test]
fn fewer_jobs_run_if_the_hard_limit_on_open_files_is_too_low() {
    for options in [&[][..], &["--tag", "--keep-stderr"]] {
        let sandbox = Sandbox::new();
        mkfifo(&sandbox.file("gate"), Mode::S_IRWXU).unwrap();
        let mut gate = File::options().read(true).write(true).open(sandbox.file("gate")).unwrap();
        let script = "echo >> done; read line < gate";
        let mut command = with_file_limit(&sandbox, "-n 1024", 200, options, script);
        let call = Running::logging_to(&mut command, &sandbox.file("log"));

        wait_for_line(&sandbox, " jobs instead of 200");
        let log = fs::read_to_string(sandbox.file("log")).unwrap();
        let jobs: usize = log.split(' ').find_map(|word| word.parse().ok()).unwrap();
        assert!(jobs >= 50, "{log}");
        wait_until("every job has a child", || done(&sandbox).len() == jobs);

        gate.write_all(&[b'\n'; 200]).unwrap();
        assert_code(&call.output(), 0);
        assert_eq!(done(&sandbox).len(), 200);
    }
}

#[test]
fn soft_limit_on_open_files_is_raised_but_not_for_the_children() {
    let sandbox = Sandbox::new();
    let output = finish(&mut with_file_limit(&sandbox, "-Sn 64", 20, &["-q"], "ulimit -Sn"));
    assert_code(&output, 0);
    assert_eq!(stdout(&output), "64\n".repeat(20));
    assert_eq!(stderr(&output).lines().count(), 1, "only the report: {output:?}");
}

#[test]
#[ignore = "needs strace"]
fn ancestors_are_read_once_for_all_items() {
    require("strace");
    let sandbox = Sandbox::new();
    let strace = ["strace", "-o", "trace", "-e", "trace=%file"];
    let command = under(&sandbox, &strace, &["each", "job", "--", "true"]);
    assert_code(&finish(&mut feed(&sandbox, command, "a\nb\nc\n")), 0);

    let trace = fs::read_to_string(sandbox.file("trace")).unwrap();
    assert_eq!(trace.matches(&format!("/proc/{}/stat\"", Pid::this())).count(), 1, "{trace}");
}
