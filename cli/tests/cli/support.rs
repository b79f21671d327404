//! Helpers for running the CLI and inspecting its processes.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Output, Stdio};
use std::thread;
use std::time::Duration;

use leaselock_test_support::directory_object::DirectoryObject;
use nix::sys::signal::{Signal, kill};
use nix::time::{ClockId, clock_gettime};
use nix::unistd::Pid;
use rustix::fs::{CWD, RenameFlags, renameat_with};
use serde_json::Value;
use tempfile::TempDir;

/// The timeout when waiting for a condition. Long enough for a busy host.
pub(crate) const PATIENCE: Duration = Duration::from_secs(60);

/// The options for each kind of lock on a single store. `b` makes a run hold two locks.
pub(crate) const KINDS: [&[&str]; 6] =
    [&[], &["--fair"], &["--exclusive"], &["--limit", "1"], &["--once"], &["b"]];

/// Makes requests to the store fail until it's dropped.
pub(crate) struct Outage<'a>(&'a Sandbox);

impl Drop for Outage<'_> {
    fn drop(&mut self) {
        exchange(self.0);
    }
}

/// Atomically swaps the store's directory with the file `away`.
fn exchange(sandbox: &Sandbox) {
    let flags = RenameFlags::EXCHANGE;
    renameat_with(CWD, sandbox.directory(), CWD, sandbox.file("away"), flags).unwrap();
}

/// A temporary `file://` store, and a directory for the test's own files.
pub(crate) struct Sandbox {
    pub(crate) url: String,
    store: TempDir,
    files: TempDir,
}

impl Sandbox {
    pub(crate) fn new() -> Self {
        let store = TempDir::new().unwrap();
        let url = format!("file://{}", store.path().display());
        Self { url, store, files: TempDir::new().unwrap() }
    }

    pub(crate) fn leaselock(&self, arguments: &[&str]) -> Command {
        let mut command = leaselock(&self.url, self.files());
        command.args(arguments);
        command
    }

    /// Runs the CLI to completion.
    pub(crate) fn output(&self, arguments: &[&str]) -> Output {
        finish(&mut self.leaselock(arguments))
    }

    pub(crate) fn files(&self) -> &Path {
        self.files.path()
    }

    pub(crate) fn file(&self, name: &str) -> PathBuf {
        self.files().join(name)
    }

    pub(crate) fn record(&self, lock: &str) -> DirectoryObject {
        self.object(&format!("{lock}.lock"))
    }

    pub(crate) fn object(&self, key: &str) -> DirectoryObject {
        DirectoryObject::at(self.store.path(), key)
    }

    pub(crate) fn directory(&self) -> &Path {
        self.store.path()
    }

    pub(crate) fn outage(&self) -> Outage<'_> {
        fs::write(self.file("away"), "").unwrap();
        exchange(self);
        Outage(self)
    }

    /// Returns the keys of all objects in the store.
    pub(crate) fn stored(&self) -> Vec<String> {
        objects(self.store.path())
    }

    /// Returns the parsed output of `leaselock show --json`.
    pub(crate) fn show(&self, lock: &str) -> Value {
        let output = self.output(&["show", lock, "--json"]);
        assert_code(&output, 0);
        serde_json::from_slice(&output.stdout).unwrap()
    }

    /// Waits until exactly `count` waiters are queued for the lock `name`.
    #[track_caller]
    pub(crate) fn wait_for_waiters(&self, name: &str, count: usize) {
        wait_until("tickets", || {
            self.show(name)["waiters"].as_array().map(Vec::len) == Some(count)
        });
    }

    pub(crate) fn state(&self, lock: &str) -> String {
        self.show(lock)["state"].as_str().unwrap().to_owned()
    }
}

/// Returns the keys of all objects in the directory store at `root`.
pub(crate) fn objects(root: &Path) -> Vec<String> {
    let mut found = Vec::new();
    let mut directories = vec![root.to_owned()];
    while let Some(directory) = directories.pop() {
        for entry in fs::read_dir(directory).unwrap() {
            let path = entry.unwrap().path();
            match path.strip_prefix(root).unwrap().to_str().unwrap().strip_suffix('#') {
                Some(key) => found.push(key.to_owned()),
                None => directories.push(path),
            }
        }
    }
    found
}

/// Returns a `leaselock` command for the store at `url`. CMD runs in `directory`.
pub(crate) fn leaselock(url: &str, directory: &Path) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_leaselock"));
    without_configuration(&mut command);
    command.env("LEASELOCK_STORE", url).env("TMPDIR", directory);
    command.current_dir(directory).stdin(Stdio::null());
    command
}

/// Hides the leaselock settings of the user who runs the tests from `command`.
pub(crate) fn without_configuration(command: &mut Command) {
    for (name, _) in std::env::vars_os() {
        if name.to_string_lossy().starts_with("LEASELOCK_") {
            command.env_remove(name);
        }
    }
    command.env("LEASELOCK_CONFIG", "");
}

/// Returns a `leaselock` command for the sandbox's store, prefixed with `starter`, such as `nohup`.
pub(crate) fn under(sandbox: &Sandbox, starter: &[&str], arguments: &[&str]) -> Command {
    let direct = sandbox.leaselock(arguments);
    let mut command = Command::new(starter[0]);
    command.args(&starter[1..]).arg(direct.get_program()).args(direct.get_args());
    for (name, value) in direct.get_envs() {
        match value {
            Some(value) => command.env(name, value),
            None => command.env_remove(name),
        };
    }
    command.current_dir(sandbox.files()).stdin(Stdio::null());
    command
}

/// Fails the test with a clear message if `program` isn't installed.
#[track_caller]
pub(crate) fn require(program: &str) {
    let found = Command::new("sh")
        .args(["-c", "command -v \"$1\"", "sh", program])
        .stdout(Stdio::null())
        .status()
        .is_ok_and(|status| status.success());
    assert!(found, "this test needs the program {program}");
}

#[track_caller]
pub(crate) fn require_root() {
    assert!(nix::unistd::geteuid().is_root(), "this test needs root");
}

pub(crate) fn finish(command: &mut Command) -> Output {
    Running::start(command).output()
}

/// A running process, which is killed on drop.
pub(crate) struct Running(Option<Child>);

impl Running {
    pub(crate) fn start(command: &mut Command) -> Self {
        command.stdout(Stdio::piped()).stderr(Stdio::piped());
        Self(Some(command.spawn().unwrap()))
    }

    /// Like [`start`](Self::start), but redirects stderr to the file `log`.
    pub(crate) fn logging_to(command: &mut Command, log: &Path) -> Self {
        command.stdout(Stdio::piped()).stderr(fs::File::create(log).unwrap());
        Self(Some(command.spawn().unwrap()))
    }

    pub(crate) fn pid(&self) -> Pid {
        Pid::from_raw(i32::try_from(self.0.as_ref().unwrap().id()).unwrap())
    }

    pub(crate) fn signal(&self, signal: Signal) {
        kill(self.pid(), signal).unwrap();
    }

    /// Kills the process and its watchdog, as a power failure would, so that nothing frees the
    /// lease.
    pub(crate) fn kill_with_watchdog(&self) {
        self.signal(Signal::SIGSTOP);
        wait_until("the stop", || is_stopped(self.pid()));
        for pid in [watchdog_of(self.pid()), self.pid()] {
            kill(pid, Signal::SIGKILL).unwrap();
            wait_until("its end", || !lives(pid));
        }
    }

    /// Waits until the process has installed its signal handlers.
    pub(crate) fn listens(&self) {
        let caught = || {
            let status = fs::read_to_string(format!("/proc/{}/status", self.pid())).ok()?;
            let mask = status.lines().find_map(|line| line.strip_prefix("SigCgt:"))?;
            u64::from_str_radix(mask.trim(), 16).ok()
        };
        let term = 1 << (Signal::SIGTERM as i32 - 1);
        wait_until("its handlers", || caught().is_some_and(|mask| mask & term != 0));
    }

    /// Waits for the process to exit, and returns its output. On timeout, kills it and panics.
    pub(crate) fn output(mut self) -> Output {
        let pid = self.pid();
        let child = self.0.take().unwrap();
        let (ended, end) = std::sync::mpsc::channel();
        let waiter = thread::spawn(move || {
            let output = child.wait_with_output().unwrap();
            let _ = ended.send(());
            output
        });
        if end.recv_timeout(PATIENCE * 2).is_err() {
            let _ = kill(pid, Signal::SIGKILL);
            panic!("{pid} did not end");
        }
        waiter.join().unwrap()
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        if let Some(mut child) = self.0.take() {
            // The watchdog then terminates CMD.
            let _ = child.kill();
            let _ = child.wait();
        }
    }
}

#[track_caller]
pub(crate) fn assert_code(output: &Output, code: i32) {
    assert_eq!(output.status.code(), Some(code), "stderr: {}", stderr(output));
}

pub(crate) fn stderr(output: &Output) -> String {
    String::from_utf8_lossy(&output.stderr).into_owned()
}

/// Like [`stderr`], but omits the notices about slow steps, which a busy host can trigger in any
/// run.
///
/// Use this when comparing all of stderr, unless the test is about those notices or `--quiet`.
pub(crate) fn stderr_without_progress(output: &Output) -> String {
    let is_progress = |line: &str| {
        line.starts_with("leaselock: waiting: ")
            || line.ends_with(": a few seconds, first use only\n")
            || line.ends_with(": the success is not recorded yet: retrying\n")
    };
    stderr(output).split_inclusive('\n').filter(|line| !is_progress(line)).collect()
}

pub(crate) fn stdout(output: &Output) -> String {
    String::from_utf8_lossy(&output.stdout).into_owned()
}

/// Parses the report of `run --json`, which is the last line of stderr.
#[track_caller]
pub(crate) fn report(output: &Output) -> Value {
    let text = stderr(output);
    let line = text.lines().last().unwrap_or_default();
    serde_json::from_str(line).unwrap_or_else(|error| panic!("{error} in {text}"))
}

#[track_caller]
pub(crate) fn wait_for<T>(what: &str, mut look: impl FnMut() -> Option<T>) -> T {
    let end = boot() + PATIENCE;
    let mut pause = Duration::from_millis(5);
    loop {
        if let Some(found) = look() {
            return found;
        }
        assert!(boot() < end, "waited in vain: {what}");
        thread::sleep(pause);
        // Back off: `look` may spawn a process, so waiting out a lease would otherwise occupy a
        // core.
        pause = (pause + pause / 4).min(Duration::from_millis(100));
    }
}

/// Like [`wait_for`], but for a boolean condition.
#[track_caller]
pub(crate) fn wait_until(what: &str, mut is_true: impl FnMut() -> bool) {
    wait_for(what, || if is_true() { Some(()) } else { None });
}

/// Waits until the file ends with a newline, and returns its contents without that newline.
#[track_caller]
pub(crate) fn line_of(path: &Path) -> String {
    wait_for(&format!("{} to be written", path.display()), || {
        fs::read_to_string(path).ok()?.strip_suffix('\n').map(str::to_owned)
    })
}

#[track_caller]
pub(crate) fn pid_in(path: &Path) -> Pid {
    Pid::from_raw(line_of(path).trim().parse().unwrap())
}

pub(crate) fn boot() -> Duration {
    clock_gettime(ClockId::CLOCK_BOOTTIME).unwrap().into()
}

/// Whether a process exists and isn't a zombie.
pub(crate) fn lives(pid: Pid) -> bool {
    stat(pid).is_some_and(|(state, _)| state != 'Z')
}

pub(crate) fn is_stopped(pid: Pid) -> bool {
    stat(pid).is_some_and(|(state, _)| state == 'T')
}

#[track_caller]
pub(crate) fn watchdog_of(wrapper: Pid) -> Pid {
    wait_for("the watchdog", || {
        fs::read_dir("/proc").unwrap().flatten().find_map(|entry| {
            let pid = Pid::from_raw(entry.file_name().to_str()?.parse().ok()?);
            let name = fs::read_to_string(entry.path().join("comm")).ok()?;
            let (_, parent) = stat(pid)?;
            (parent == wrapper && name.trim() == "lease-watchdog").then_some(pid)
        })
    })
}

/// Returns a process's children and their states, including zombies.
pub(crate) fn children_of(parent: Pid) -> Vec<(Pid, char)> {
    let processes = fs::read_dir("/proc").unwrap().flatten();
    let numbers = processes.filter_map(|entry| entry.file_name().to_str()?.parse().ok());
    let of = |pid| stat(pid).filter(|(_, its)| *its == parent).map(|(state, _)| (pid, state));
    numbers.map(Pid::from_raw).filter_map(of).collect()
}

/// Returns a process's state and parent pid.
fn stat(pid: Pid) -> Option<(char, Pid)> {
    let text = fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
    let mut fields = text.rsplit_once(") ")?.1.split(' ');
    let state = fields.next()?.chars().next()?;
    Some((state, Pid::from_raw(fields.next()?.parse().ok()?)))
}

/// A script that continuously writes the boot clock to the file `beat`.
///
/// The interval isn't shorter because each `sleep` and `mv` spawns a process. For the same reason,
/// test scripts usually poll only ten times a second.
pub(crate) const BEATS: &str = "\
while :; do read now _ < /proc/uptime; echo $now > beat.new; mv beat.new beat; sleep 0.05; done";

/// Returns a script that records its pid, and then runs [`BEATS`].
pub(crate) fn heart() -> String {
    format!("echo $$ > pid\n{BEATS}")
}

/// Returns the last time that [`BEATS`] wrote. It comes from `/proc/uptime`, which counts suspend
/// and has a resolution of a hundredth of a second.
pub(crate) fn last_beat(sandbox: &Sandbox) -> Duration {
    Duration::from_secs_f64(line_of(&sandbox.file("beat")).parse().unwrap())
}

/// Returns the table on stdout with wrapped rows rejoined. Where a row wraps depends on the host
/// name.
pub(crate) fn unfolded(output: &Output) -> String {
    let mut text = String::new();
    for line in stdout(output).lines() {
        if line.starts_with("    ") {
            text.pop();
            text += &format!(" {}\n", line.trim_start());
        } else {
            text += &format!("{line}\n");
        }
    }
    text
}
