//! Tests how `leaselock run` handles signals.

use std::os::unix::fs::PermissionsExt;
use std::process::Command;

use nix::sys::signal::Signal;

use crate::support::{
    Running, Sandbox, assert_code, finish, is_stopped, line_of, lives, pid_in, report, require,
    stdout, under, wait_until, watchdog_of,
};

/// Starts a run whose CMD executes `script` and then loops. Returns once CMD has written `ready`.
fn running(sandbox: &Sandbox, script: &str) -> Running {
    let script = format!("{script}\necho > ready; while :; do sleep 0.1; done");
    // Reset the signal handlers, because background jobs and `nohup` ignore some signals and the
    // CLI would inherit that. Also detach from the terminal, where SIGINT would count as a typed
    // ^C.
    let mut command = Command::new("setsid");
    let direct = sandbox.leaselock(&["run", "--json", "a", "--", "sh", "-c", &script]);
    command.args(["env", "--default-signal"]).arg(direct.get_program()).args(direct.get_args());
    command.env("LEASELOCK_STORE", &sandbox.url).current_dir(sandbox.files());
    let running = Running::start(&mut command);
    line_of(&sandbox.file("ready"));
    running
}

#[test]
fn signals_reach_cmd_and_its_exit_code_is_returned() {
    for signal in [Signal::SIGINT, Signal::SIGTERM, Signal::SIGHUP, Signal::SIGQUIT] {
        let sandbox = Sandbox::new();
        let run = running(&sandbox, "");
        run.signal(signal);
        let output = run.output();
        assert_code(&output, 128 + signal as i32);
        assert_eq!(report(&output)["outcome"], "completed");
        assert_eq!(sandbox.state("a"), "free");
    }
}

#[test]
fn lock_is_held_until_cmd_has_handled_its_signals() {
    let sandbox = Sandbox::new();
    let script = "trap 'echo usr1 >> log' USR1; trap 'echo usr2 >> log' USR2
        trap 'echo term >> log; until [ -e end ]; do sleep 0.1; done; echo end >> log; exit 3' TERM";
    let run = running(&sandbox, script);
    let log = || std::fs::read_to_string(sandbox.file("log")).unwrap_or_default();
    run.signal(Signal::SIGUSR1);
    wait_until("USR1", || log().contains("usr1"));
    run.signal(Signal::SIGUSR2);
    wait_until("USR2", || log().contains("usr2"));
    run.signal(Signal::SIGTERM);
    wait_until("TERM", || log().contains("term"));
    assert_code(&sandbox.output(&["run", "-n", "a", "--", "true"]), 75);
    std::fs::write(sandbox.file("end"), "").unwrap();
    assert_code(&run.output(), 3);
    assert_eq!(log(), "usr1\nusr2\nterm\nend\n");
}

#[test]
fn term_reaches_the_child_of_a_shell_that_waits() {
    let sandbox = Sandbox::new();
    let script = "sh -c 'trap \"echo > grandchild; exit\" TERM; echo > inner
        while :; do sleep 0.1; done' &
        while ! [ -e inner ]; do sleep 0.1; done
        trap 'wait; exit 4' TERM";
    let run = running(&sandbox, script);
    run.signal(Signal::SIGTERM);
    assert_code(&run.output(), 4);
    assert!(sandbox.file("grandchild").exists());
}

/// Runs one step through a shell, and prints its exit code. SIGTERM doesn't interrupt the step.
const FINISHES_ITS_STEP: &str = "import signal, subprocess
signal.signal(signal.SIGTERM, lambda *_: print(file=open('term', 'w'), flush=True))
signal.signal(signal.SIGUSR1, lambda *_: print(file=open('usr1', 'w'), flush=True))
step = subprocess.run('{ echo > ready; while [ -e ready ]; do sleep 0.05; done; } | cat', shell=True)
print('step', step.returncode)";

#[test]
#[ignore = "needs python3"]
fn program_keeps_its_helpers_after_term_from_outside() {
    require("python3");
    let below_a_shell = "trap : TERM; trap 'echo > usr1' USR1; \"$@\" & until wait; do :; done";
    for script in ["exec \"$@\"", below_a_shell] {
        let sandbox = Sandbox::new();
        let run = ["run", "--kill-grace=0s", "a", "--", "sh", "-c", script, "sh"];
        let run =
            Running::start(sandbox.leaselock(&run).args(["python3", "-c", FINISHES_ITS_STEP]));
        line_of(&sandbox.file("ready"));

        run.signal(Signal::SIGTERM);
        line_of(&sandbox.file("term"));
        // With no grace period, the watchdog sends any delayed SIGTERM before it forwards SIGUSR1.
        run.signal(Signal::SIGUSR1);
        line_of(&sandbox.file("usr1"));
        std::fs::remove_file(sandbox.file("ready")).unwrap();

        assert_eq!(stdout(&run.output()), "step 0\n", "{script}");
    }
}

#[test]
fn nested_scripts_run_their_traps_after_term_from_outside() {
    let sandbox = Sandbox::new();
    for (name, command) in [("outer", "./inner"), ("inner", "sh -c 'echo > ready; exec sleep 600'")]
    {
        let script = format!("#!/bin/sh\ntrap 'echo {name}; exit' TERM\n{command}\n");
        std::fs::write(sandbox.file(name), script).unwrap();
        std::fs::set_permissions(sandbox.file(name), PermissionsExt::from_mode(0o755)).unwrap();
    }
    let run =
        Running::start(&mut sandbox.leaselock(&["run", "--kill-grace=1s", "a", "--", "./outer"]));
    line_of(&sandbox.file("ready"));

    run.signal(Signal::SIGTERM);

    assert_eq!(stdout(&run.output()), "inner\nouter\n");
}

#[test]
#[ignore = "needs python3"]
fn helpers_end_with_a_program_that_dies_of_term() {
    require("python3");
    let program = "import os; os.system('sleep 600 & echo $! > helper; wait')";
    for on_lost in ["--on-lost=term", "--on-lost=warn"] {
        let sandbox = Sandbox::new();
        let run = Running::start(
            &mut sandbox.leaselock(&["run", on_lost, "a", "--", "python3", "-c", program]),
        );
        let helper = pid_in(&sandbox.file("helper"));

        run.signal(Signal::SIGTERM);

        wait_until(on_lost, || !lives(helper));
        assert_code(&run.output(), 143);
    }
}

#[test]
fn signals_end_a_wait_and_the_lock_stays_available() {
    for signal in [Signal::SIGINT, Signal::SIGTERM, Signal::SIGHUP] {
        let sandbox = Sandbox::new();
        let holder = running(&sandbox, "");
        let mut command = Command::new("setsid");
        let direct = sandbox.leaselock(&["run", "--json", "a", "--", "touch", "ran"]);
        command
            .args(["env", "--default-signal=INT,HUP"])
            .arg(direct.get_program())
            .args(direct.get_args());
        command.env("LEASELOCK_STORE", &sandbox.url).current_dir(sandbox.files());
        let waiting = Running::start(&mut command);
        waiting.listens();
        waiting.signal(signal);
        let output = waiting.output();
        assert_code(&output, 128 + signal as i32);
        assert_eq!(report(&output)["outcome"], "interrupted");
        holder.signal(Signal::SIGTERM);
        assert_code(&holder.output(), 143);
        assert_code(&sandbox.output(&["run", "-n", "a", "--", "true"]), 0);
        assert!(!sandbox.file("ran").exists());
    }
}

/// Tokio installs the OS signal handler slightly before it can deliver the signal. A SIGTERM in
/// that window would be lost, and the CLI would keep waiting. strace injects one at exactly that
/// moment.
#[test]
#[ignore = "needs strace"]
fn term_ends_a_wait_even_if_it_arrives_while_its_handler_is_installed() {
    require("strace");
    let sandbox = Sandbox::new();
    assert_code(&sandbox.output(&["acquire", "--ttl=1h", "a"]), 0);

    for line in ["run a -- true", "elect a -- true", "hold a", "acquire --ttl=1h a"] {
        let arguments: Vec<_> = line.split(' ').collect();

        // Trace a first run to find which call installs the handler. An invalid store makes it
        // exit.
        let tracing = ["strace", "-o", "calls", "-e", "trace=rt_sigaction"];
        finish(under(&sandbox, &tracing, &arguments).env("LEASELOCK_STORE", "invalid://"));
        let number = calls_before_term_handler(&sandbox).len() + 1;

        let inject = format!("inject=rt_sigaction:signal=TERM:when={number}");
        // `-D` keeps the CLI our direct child, so that a failing test can kill it.
        let injecting = ["strace", "-D", "-o", "calls", "-e", &inject];
        // Keep stdin open, because `hold` gives up at EOF.
        let (input, _kept_open) = std::io::pipe().unwrap();
        let output = finish(under(&sandbox, &injecting, &arguments).stdin(input));
        assert_eq!(output.status.code(), Some(143), "{line}: {output:?}");

        // strace signals the main thread, but a signal from `kill` could go to any other thread and
        // be lost there. So no other thread may exist yet.
        let calls = calls_before_term_handler(&sandbox);
        let has_started_a_thread = calls.iter().any(|call| call.contains("CLONE_THREAD"));
        assert!(!has_started_a_thread, "{line} starts a thread before it handles signals");
    }
}

/// Returns the system calls in the strace log `calls`, up to the one that installs the SIGTERM
/// handler.
#[track_caller]
fn calls_before_term_handler(sandbox: &Sandbox) -> Vec<String> {
    let trace = std::fs::read_to_string(sandbox.file("calls")).unwrap();
    let Some((before, _)) = trace.split_once("rt_sigaction(SIGTERM, {") else {
        panic!("no handler of TERM was installed:\n{trace}");
    };
    before.lines().map(str::to_owned).collect()
}

/// Prints a line for each SIGTERM, and then whether its own child is still running.
const COUNTS: &str = "
import signal, subprocess
child = subprocess.Popen(['sleep', '600'])
signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGTERM])
print(file=open('ready', 'w'))
patience = 60
while signal.sigtimedwait([signal.SIGTERM], patience):
    print('TERM', flush=True)
    patience = 1
print('child', child.poll())";

/// Terraform treats a second SIGTERM as an order to exit immediately. Litestream fails if its child
/// exits first.
#[test]
#[ignore = "needs python3"]
fn cmd_gets_one_term_before_its_child() {
    require("python3");
    let ends =
        ["kill -9 $wrapper", "kill -9 $watchdog", "kill $wrapper; sleep 0.01; kill $wrapper"];
    for (end, shell) in ends.into_iter().flat_map(|end| [(end, "exec \"$@\""), (end, "\"$@\"; :")])
    {
        let sandbox = Sandbox::new();
        let run = ["run", "--ttl=1h", "--kill-grace=1m", "a", "--", "sh", "-c", shell, "sh"];
        let run = Running::start(sandbox.leaselock(&run).args(["python3", "-c", COUNTS]));
        line_of(&sandbox.file("ready"));
        let (wrapper, watchdog) = (run.pid(), watchdog_of(run.pid()));
        let script = format!("wrapper={wrapper} watchdog={watchdog}; {end}");
        assert_code(&finish(Command::new("sh").args(["-c", &script])), 0);
        assert_eq!(stdout(&run.output()), "TERM\nchild None\n", "{end} under {shell}");
    }
}

#[test]
fn signals_for_a_service_reach_cmd_alone() {
    use nix::libc::{SIGABRT, SIGALRM, SIGHUP, SIGPWR, SIGRTMAX, SIGRTMIN, SIGUSR2, SIGWINCH};
    let all = [SIGWINCH, SIGRTMIN() + 3, SIGRTMAX(), SIGPWR, SIGALRM, SIGABRT, SIGHUP, SIGUSR2];
    let sandbox = Sandbox::new();
    let traps = all.map(|signal| format!("trap 'echo > got-{signal}' {signal}")).join("\n");
    let run = running(&sandbox, &format!("sleep 600 & echo $! > worker\n{traps}"));
    for signal in all {
        finish(Command::new("sh").args(["-c", &format!("kill -{signal} {}", run.pid())]));
        line_of(&sandbox.file(&format!("got-{signal}")));
    }
    assert!(lives(pid_in(&sandbox.file("worker"))));
}

/// gunicorn, Puma and Sidekiq treat these signals as commands. A CMD without a handler would stop,
/// and keep the lock.
#[test]
fn signals_of_job_control_reach_only_a_handler_without_a_terminal() {
    use Signal::{SIGIO, SIGTSTP, SIGTTIN, SIGTTOU, SIGUSR1, SIGXCPU};
    for signal in [SIGTSTP, SIGTTIN, SIGTTOU, SIGXCPU, SIGIO] {
        let sandbox = Sandbox::new();
        let run = running(&sandbox, &format!("trap 'echo > got' {}", signal as i32));
        run.signal(signal);
        line_of(&sandbox.file("got"));
    }
    let sandbox = Sandbox::new();
    let run = running(&sandbox, "trap 'echo > got' USR1; trap 'echo > resized' WINCH");
    for signal in [SIGTSTP, SIGTTIN, SIGTTOU, Signal::SIGWINCH] {
        run.signal(signal);
    }
    line_of(&sandbox.file("resized"));
    run.signal(SIGUSR1);
    line_of(&sandbox.file("got"));
}

/// Programs that use readline or curses catch SIGTSTP, and then stop themselves.
#[test]
fn cont_reaches_a_cmd_that_has_stopped_itself_without_a_terminal() {
    let sandbox = Sandbox::new();
    let run = running(&sandbox, "trap 'echo $$ > cmd; kill -STOP $$; echo > continued' TSTP");
    run.signal(Signal::SIGTSTP);
    let cmd = pid_in(&sandbox.file("cmd"));
    wait_until("a stop", || is_stopped(cmd));
    run.signal(Signal::SIGCONT);
    line_of(&sandbox.file("continued"));
}

#[test]
fn variables_that_name_the_wrapper_name_cmd() {
    let sandbox = Sandbox::new();
    let start =
        "LISTEN_PID=$$ LISTEN_PIDFDID=7 WATCHDOG_PID=$$ SYSTEMD_EXEC_PID=1 exec \"$@\" 3>&1";
    let script =
        "echo $((LISTEN_PID - $$)) $((WATCHDOG_PID - $$)) $SYSTEMD_EXEC_PID $LISTEN_PIDFDID >&3";
    let run = ["run", "a", "--", "sh", "-c", script];
    let output = finish(&mut under(&sandbox, &["sh", "-c", start, "sh"], &run));
    assert_eq!(stdout(&output), "0 0 1\n");
}
