//! Runs the command, and reads the state of its processes.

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

/// The timeout for conditions, long enough for a busy host.
pub(crate) const PATIENCE: Duration = Duration::from_secs(60);

/// The options for each kind of lock on one store. With `b`, a run holds two locks.
pub(crate) const KINDS: [&[&str]; 6] =
    [&[], &["--fair"], &["--exclusive"], &["--limit", "1"], &["--once"], &["b"]];

/// The store fails until this is dropped.
pub(crate) struct Outage<'a>(&'a Sandbox);

impl Drop for Outage<'_> {
    fn drop(&mut self) {
        exchange(self.0);
    }
}

/// Exchanges the store's directory with the file `away`.
fn exchange(sandbox: &Sandbox) {
    let flags = RenameFlags::EXCHANGE;
    renameat_with(CWD, sandbox.directory(), CWD, sandbox.file("away"), flags).unwrap();
}

/// A `file://` store, and a directory for the files of a test.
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

    /// Runs the command to its end.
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

    /// All objects of the store.
    pub(crate) fn stored(&self) -> Vec<String> {
        objects(self.store.path())
    }

    /// The output of `leaselock show --json`.
    pub(crate) fn show(&self, lock: &str) -> Value {
        let output = self.output(&["show", lock, "--json"]);
        assert_code(&output, 0);
        serde_json::from_slice(&output.stdout).unwrap()
    }

    /// Waits until the queue of the lock `name` has this number of waiters.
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

/// The keys of all objects of the store in `root`.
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

/// `leaselock` with any store. CMD runs in `directory`.
pub(crate) fn leaselock(url: &str, directory: &Path) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_leaselock"));
    without_configuration(&mut command);
    command.env("LEASELOCK_STORE", url).env("TMPDIR", directory);
    command.current_dir(directory).stdin(Stdio::null());
    command
}

/// Removes the settings of the user who runs the tests.
pub(crate) fn without_configuration(command: &mut Command) {
    for (name, _) in std::env::vars_os() {
        if name.to_string_lossy().starts_with("LEASELOCK_") {
            command.env_remove(name);
        }
    }
    command.env("LEASELOCK_CONFIG", "");
}

/// `leaselock` with this store, started by the words of `starter`.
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

/// Fails with a clear message if a program is missing.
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

/// A running command, which ends with the test.
pub(crate) struct Running(Option<Child>);

impl Running {
    pub(crate) fn start(command: &mut Command) -> Self {
        command.stdout(Stdio::piped()).stderr(Stdio::piped());
        Self(Some(command.spawn().unwrap()))
    }

    /// Like [`start`](Self::start), with standard error in a file.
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

    /// Like a power failure: no process frees the lease.
    pub(crate) fn kill_with_watchdog(&self) {
        self.signal(Signal::SIGSTOP);
        wait_until("the stop", || is_stopped(self.pid()));
        for pid in [watchdog_of(self.pid()), self.pid()] {
            kill(pid, Signal::SIGKILL).unwrap();
            wait_until("its end", || !lives(pid));
        }
    }

    /// Waits until the process handles signals.
    pub(crate) fn listens(&self) {
        let caught = || {
            let status = fs::read_to_string(format!("/proc/{}/status", self.pid())).ok()?;
            let mask = status.lines().find_map(|line| line.strip_prefix("SigCgt:"))?;
            u64::from_str_radix(mask.trim(), 16).ok()
        };
        let term = 1 << (Signal::SIGTERM as i32 - 1);
        wait_until("its handlers", || caught().is_some_and(|mask| mask & term != 0));
    }

    /// Waits for the end, up to a timeout.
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
            // The watchdog ends CMD.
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

/// [`stderr`] without the notices that a step takes long, which a busy host can cause in any run.
/// Use it to compare all messages, unless the test is about these notices or about `--quiet`.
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

/// The last line of `run --json`.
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
        // A look may start a process. Without longer pauses, waiting for a lease would occupy a core.
        pause = (pause + pause / 4).min(Duration::from_millis(100));
    }
}

/// Like [`wait_for`], for a condition without a result.
#[track_caller]
pub(crate) fn wait_until(what: &str, mut is_true: impl FnMut() -> bool) {
    wait_for(what, || if is_true() { Some(()) } else { None });
}

/// Waits for a whole line in the file.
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

/// Whether a process exists and is no zombie.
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

/// The children of a process with their states, including zombies.
pub(crate) fn children_of(parent: Pid) -> Vec<(Pid, char)> {
    let processes = fs::read_dir("/proc").unwrap().flatten();
    let numbers = processes.filter_map(|entry| entry.file_name().to_str()?.parse().ok());
    let of = |pid| stat(pid).filter(|(_, its)| *its == parent).map(|(state, _)| (pid, state));
    numbers.map(Pid::from_raw).filter_map(of).collect()
}

/// State and parent.
fn stat(pid: Pid) -> Option<(char, Pid)> {
    let text = fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
    let mut fields = text.rsplit_once(") ")?.1.split(' ');
    let state = fields.next()?.chars().next()?;
    Some((state, Pid::from_raw(fields.next()?.parse().ok()?)))
}

/// Writes the boot clock to `beat` all the time.
///
/// The pause is no shorter because each `sleep` and `mv` is a new process. For the same reason, the
/// scripts of the tests usually poll only ten times a second.
pub(crate) const BEATS: &str = "\
while :; do read now _ < /proc/uptime; echo $now > beat.new; mv beat.new beat; sleep 0.05; done";

/// A script that notes its pid, and then runs [`BEATS`].
pub(crate) fn heart() -> String {
    format!("echo $$ > pid\n{BEATS}")
}

/// The last time that [`BEATS`] wrote. `/proc/uptime` includes suspend, and has hundredths of a second.
pub(crate) fn last_beat(sandbox: &Sandbox) -> Duration {
    Duration::from_secs_f64(line_of(&sandbox.file("beat")).parse().unwrap())
}

/// The table on stdout with each row on one line. Where a row breaks depends on the name of this host.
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
