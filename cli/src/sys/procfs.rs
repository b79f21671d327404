//! Reads process information from Linux's `/proc`.
//!
//! Any result can be out of date by the time it is returned, because processes fork and exit at any
//! moment, and the kernel reuses pids. `/proc` may also be missing, as on macOS, or hide other
//! users' processes. So reads never return an error: anything unreadable gives `None`, false or an
//! empty list.
//!
//! We parse `stat` with `procfs_core`, but extract the few lines that we need from `status` by
//! hand. The crate's parser for that file is twenty times slower, and every `run` reads it several
//! times.

use std::ffi::CStr;
use std::fmt::Display;
use std::fs;
use std::io::Read;
use std::iter;
use std::sync::OnceLock;

use nix::errno::Errno;
use nix::sys::signal::{Signal, kill};
use nix::unistd::{Pid, getpid, getppid};
use procfs_core::FromRead;
use procfs_core::process::Stat;

use crate::programs::Program;

/// The watchdog's process name. It doesn't contain `leaselock`, or `pkill leaselock` would kill
/// both the supervisor and the watchdog, leaving nothing to stop the child.
pub(crate) const WATCHDOG_NAME: &CStr = c"lease-watchdog";

/// Sentinel for a start time that can't be read.
const UNKNOWN_START: u64 = 0;

/// Distinguishes a process from a later one that reuses its pid.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct ProcessIdentity {
    pid: i32,
    start_time: u64,
}

/// A snapshot of one process.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ProcessInfo {
    pub(crate) pid: i32,
    /// Chosen by the process itself, so it may contain any character.
    pub(crate) name: String,
    pub(crate) parent: i32,
    /// In clock ticks since boot.
    start_time: u64,
    /// False for a zombie, which has ended but hasn't been reaped yet.
    pub(crate) is_alive: bool,
    /// Whether a signal has stopped it.
    pub(crate) is_stopped: bool,
}

impl ProcessInfo {
    /// Takes a snapshot of process `pid`. Returns `None` if it is gone or hidden.
    pub(crate) fn read(pid: i32) -> Option<Self> {
        read_stat(pid).map(Self::from_stat)
    }

    /// Returns a placeholder for a process that exists but is hidden in `/proc` (`hidepid`). To be
    /// safe, we assume that it's running.
    pub(crate) fn hidden(pid: i32) -> Self {
        Self {
            pid,
            name: format!("process {pid}"),
            parent: 0,
            start_time: UNKNOWN_START,
            is_alive: true,
            is_stopped: false,
        }
    }

    fn from_stat(stat: Stat) -> Self {
        Self {
            pid: stat.pid,
            name: stat.comm,
            parent: stat.ppid,
            start_time: stat.starttime,
            // Z is a zombie, and X is being removed. But the state is the main thread's, which can
            // be a zombie while other threads keep running. If we treated such a process as ended,
            // we would fail to pause or kill it.
            is_alive: !matches!(stat.state, 'Z' | 'X') || stat.num_threads > 1,
            // A debugger stop (`t`) doesn't count, because the debugger can resume the process at
            // any time.
            is_stopped: stat.state == 'T',
        }
    }

    /// Returns a key for tracking this process. With the pid alone, a later process could be
    /// mistaken for one that we've already paused or sent SIGTERM.
    pub(crate) fn identity(&self) -> ProcessIdentity {
        ProcessIdentity { pid: self.pid, start_time: self.start_time }
    }

    /// Returns whether this is the watchdog of some `leaselock run`, judging only by its name.
    /// Callers leave such a process to resume its own tree, which depends on a different lease.
    pub(crate) fn is_watchdog(&self) -> bool {
        self.name.as_bytes() == WATCHDOG_NAME.to_bytes()
    }

    /// Returns whether the process's `argv[0]` names a shell. We can't use `name`, because a shell
    /// running `./job` is called `job`.
    pub(crate) fn is_shell(&self) -> bool {
        let command_line = read(&format!("/proc/{}/cmdline", self.pid)).unwrap_or_default();
        let program = command_line.split('\0').next().unwrap_or_default();
        // A login shell has a dash before its name.
        Program::named(program.trim_start_matches('-')) == Some(Program::Shell)
    }

    /// Returns whether this is a placeholder from [`hidden`](Self::hidden), whose children we can't
    /// list.
    pub(crate) fn is_hidden(&self) -> bool {
        self.start_time == UNKNOWN_START
    }

    /// Returns whether we lack permission to signal this process. Normally false if we're root.
    pub(crate) fn belongs_to_another_user(&self) -> bool {
        kill(Pid::from_raw(self.pid), None) == Err(Errno::EPERM)
    }

    /// Signals this process, unless its pid has been reused since the snapshot, in which case we
    /// would stop or kill an unrelated process. The original has ended by then, so sending nothing
    /// counts as success.
    pub(crate) fn signal(&self, signal: Signal) -> nix::Result<()> {
        #[cfg(target_os = "linux")]
        if let Some(result) = self.signal_by_pidfd(signal) {
            return result;
        }

        // Without a pidfd, the pid could be reused between the check and the signal. That's the
        // best we can do on other systems, on old kernels, or when out of file descriptors.
        if self.still_has_its_pid() { kill(Pid::from_raw(self.pid), signal) } else { Ok(()) }
    }

    /// Signals this process through a pidfd. Returns `None` if one can't be opened, including when
    /// the process is gone, and the caller then falls back to `kill`. The two integer conversions
    /// fail only for values that we never pass.
    #[cfg(target_os = "linux")]
    fn signal_by_pidfd(&self, signal: Signal) -> Option<nix::Result<()>> {
        use rustix::process::{self as system, PidfdFlags};

        // A pidfd always refers to the same process. Open it before the check, so that the signal
        // reaches the process that we checked even if we're frozen for a long time in between.
        let pid = system::Pid::from_raw(self.pid)?;
        let pidfd = system::pidfd_open(pid, PidfdFlags::empty()).ok()?;
        let signal = system::Signal::from_named_raw(signal as i32)?;
        if !self.still_has_its_pid() {
            return Some(Ok(()));
        }

        let sent = system::pidfd_send_signal(pidfd, signal);
        Some(sent.map_err(|error| Errno::from_raw(error.raw_os_error())))
    }

    /// Returns whether the pid still belongs to this process. A later process would have a
    /// different start time, and a reaped one has none. A hidden process passes this check for as
    /// long as its `/proc` entry is unreadable.
    fn still_has_its_pid(&self) -> bool {
        let start_time = Self::read(self.pid).map_or(UNKNOWN_START, |current| current.start_time);
        start_time == self.start_time
    }
}

/// Returns this process's ancestors, nearest first, as far as `/proc` shows them.
pub(crate) fn ancestors() -> Vec<ProcessInfo> {
    // In the `/proc` of another pid namespace, our parent's pid refers to an unrelated process.
    if !is_proc_of_this_namespace() {
        return Vec::new();
    }
    let parent = ProcessInfo::read(getppid().as_raw());
    iter::successors(parent, |process| ProcessInfo::read(process.parent)).collect()
}

/// Returns whether `/proc` shows the pids of our own namespace, or false if it can't be read.
///
/// A new pid namespace keeps the outer `/proc` until another is mounted. The pids listed there
/// refer to different processes in our namespace, so we must not signal them.
pub(crate) fn is_proc_of_this_namespace() -> bool {
    let own_pid = getpid().to_string();
    let Some(status) = read("/proc/self/status") else { return false };
    let pids_in = |key| {
        let line = status.lines().find_map(|line| line.strip_prefix(key))?;
        Some(line.split_ascii_whitespace().collect::<Vec<_>>())
    };

    // We could have the same pid in both namespaces by chance. `NSpid` rules that out, since it
    // lists one pid per namespace, from that of `/proc` down to ours. Old kernels don't have it.
    pids_in("Pid:") == Some(vec![&own_pid]) && pids_in("NSpid:").is_none_or(|pids| pids.len() == 1)
}

/// Returns whether a process has the same user and group ids as we do, or false if we can't tell.
///
/// If the child's ids have changed, as after `sudo`, Linux has cleared its parent-death signal. The
/// supervisor must then send SIGTERM itself when the watchdog dies.
pub(crate) fn has_our_credentials(pid: i32) -> bool {
    let credentials = |pid: i32| {
        let status = read(&format!("/proc/{pid}/status"))?;
        let has_ids = |line: &&str| line.starts_with("Uid:") || line.starts_with("Gid:");
        Some(status.lines().filter(has_ids).collect::<String>())
    };
    // Return early, or two unreadable files would compare as equal.
    let Some(theirs) = credentials(pid) else { return false };
    credentials(getpid().as_raw()) == Some(theirs)
}

/// Returns whether a process has a handler for `signal`. Returns false if we can't tell, which is
/// always the case for real-time signals.
///
/// The watchdog checks this before forwarding SIGTSTP, SIGTTIN or SIGTTOU. Without a handler, they
/// would stop the child while it holds the lock.
pub(crate) fn catches_signal(pid: i32, signal: i32) -> bool {
    // The lowest bit stands for signal 1.
    read_stat(pid).is_some_and(|stat| (stat.sigcatch >> (signal - 1)) & 1 == 1)
}

/// Returns the children that `parent` has started or adopted, including zombies. Returns an empty
/// list if it is gone or hidden, or if there is no `/proc`.
///
/// For this process, call it on the main thread. It may leave out what other threads have started.
pub(crate) fn children(parent: i32) -> Vec<i32> {
    static KERNEL_LISTS_CHILDREN: OnceLock<bool> = OnceLock::new();
    let kernel_lists_children =
        *KERNEL_LISTS_CHILDREN.get_or_init(|| fs::metadata("/proc/thread-self/children").is_ok());

    // Without CONFIG_PROC_CHILDREN we have to scan every process on the host, which is much slower.
    if !kernel_lists_children {
        let processes = numbered_entries("/proc").filter_map(ProcessInfo::read);
        let children = processes.filter(|process| process.parent == parent);
        return children.map(|process| process.pid).collect();
    }

    // Each thread has its own list, and orphans go to the main thread's. Skip our other threads,
    // because `each` may have one per job, and every job looks several times a second.
    let lists: String = if parent == getpid().as_raw() {
        read("/proc/thread-self/children").unwrap_or_default()
    } else {
        // Every pid is followed by a space, so the lists can be concatenated.
        let list_of = |thread| read(&format!("/proc/{parent}/task/{thread}/children"));
        numbered_entries(&format!("/proc/{parent}/task")).filter_map(list_of).collect()
    };
    lists.split(' ').filter_map(|pid| pid.parse().ok()).collect()
}

/// Returns the address range of our command line, which the watchdog overwrites to change its name.
/// The range is never empty. Returns `None` if `/proc` is missing or doesn't report it.
#[cfg(target_os = "linux")]
pub(super) fn own_arguments() -> Option<std::ops::Range<usize>> {
    let stat = read_stat("self")?;
    let start = usize::try_from(stat.arg_start?).ok()?;
    let end = usize::try_from(stat.arg_end?).ok()?;

    // The kernel reports zeros if it withholds the addresses. Reject those, because the caller
    // writes to this range.
    (0 < start && start < end).then_some(start..end)
}

/// Reads a file in `/proc`, replacing invalid UTF-8, which process names may contain. `None`
/// usually means that the process is gone or hidden, or that there is no `/proc`.
pub(crate) fn read(path: &str) -> Option<String> {
    // These files report a size of zero, so `fs::read` would waste a call to get the size and then
    // start with a read of 32 bytes. `take` avoids that call, and most files fit our buffer in one
    // read.
    let mut bytes = Vec::with_capacity(4096);
    fs::File::open(path).ok()?.take(u64::MAX).read_to_end(&mut bytes).ok()?;
    Some(String::from_utf8_lossy_owned(bytes))
}

/// Reads `/proc/PROCESS/stat`, where `process` is a pid or `self`. A file that cannot be parsed counts
/// as unreadable.
fn read_stat(process: impl Display) -> Option<Stat> {
    let line = read(&format!("/proc/{process}/stat"))?;
    Stat::from_read(line.as_bytes()).ok()
}

/// Lists the numeric entries of a directory, which are pids or thread ids. Yields nothing if the
/// directory can't be read, for example because its process has just ended.
fn numbered_entries(directory: &str) -> impl Iterator<Item = i32> + use<> {
    let entries = fs::read_dir(directory).into_iter().flatten().flatten();
    entries.filter_map(|entry| entry.file_name().to_str()?.parse().ok())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(name: &str, state: &str, threads: u32) -> ProcessInfo {
        let fields = format!("1 77 78 0 -1 4194560 1 2 3 4 5 6 7 8 20 0 {threads} 0 4711");
        let line = format!("80 ({name}) {state} {fields}{}", " 0".repeat(30));
        ProcessInfo::from_stat(Stat::from_read(line.as_bytes()).unwrap())
    }

    #[test]
    fn name_may_contain_parentheses() {
        let process = parse("a) b (c", "S", 1);

        assert_eq!((process.pid, process.name.as_str()), (80, "a) b (c"));
        assert_eq!((process.parent, process.start_time), (1, 4711));
    }

    #[cfg(target_os = "linux")]
    #[test]
    fn name_need_not_be_utf_8() {
        // Each thread has its own name, and can be read from `/proc` like a process.
        let read_renamed_thread = || {
            nix::sys::prctl::set_name(c"caf\xe9").unwrap();
            ProcessInfo::read(nix::unistd::gettid().as_raw())
        };
        let thread = std::thread::spawn(read_renamed_thread).join().unwrap();

        assert_eq!(thread.unwrap().name, "caf\u{fffd}");
    }

    #[test]
    fn process_is_alive_until_its_last_thread_has_ended() {
        assert!(parse("sh", "S", 1).is_alive);
        assert!(parse("sh", "Z", 3).is_alive);
        assert!(!parse("sh", "Z", 1).is_alive);
    }

    #[cfg(target_os = "linux")]
    #[test]
    fn later_process_with_the_same_pid_gets_no_signal() {
        let mut earlier = ProcessInfo::read(getpid().as_raw()).unwrap();
        earlier.start_time += 1;

        // This test would die if the signal were sent.
        assert_eq!(earlier.signal(Signal::SIGKILL), Ok(()));
    }

    #[cfg(target_os = "linux")]
    #[test]
    fn own_arguments_are_as_long_as_the_command_line() {
        let command_line = fs::read("/proc/self/cmdline").unwrap();

        assert_eq!(own_arguments().unwrap().len(), command_line.len());
    }
}
