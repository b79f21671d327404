//! What Linux's `/proc` says about processes.
//!
//! Everything here can be out of date by the time it is returned, because processes fork and end at
//! any moment, and the kernel reuses their pids. `/proc` may also be missing, as on macOS, or hide
//! the processes of other users. So no read here fails: what cannot be read is `None`, false or
//! empty.
//!
//! `procfs_core` parses the file `stat`. From `status` we pick the few lines that we need, because
//! its parser for that file takes twenty times as long, and every `run` reads it several times.

use std::ffi::CStr;
use std::fmt::Display;
use std::fs;
use std::io::Read;
use std::sync::OnceLock;

use nix::errno::Errno;
use nix::sys::signal::{Signal, kill};
use nix::unistd::{Pid, getpid};
use procfs_core::FromRead;
use procfs_core::process::Stat;

use crate::sys::shell;

/// The process name of watchdogs. It does not contain `leaselock`, because `pkill leaselock` would
/// then end both the supervisor and the watchdog, and nobody would be left to stop the child.
pub(crate) const WATCHDOG_NAME: &CStr = c"lease-watchdog";

/// The start time that stands for "cannot be read".
const UNKNOWN_START: u64 = 0;

/// Tells a process from a later one with the same pid.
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
    /// False for a zombie, which has ended and only waits to be reaped.
    pub(crate) is_alive: bool,
    /// Whether a signal has stopped it.
    pub(crate) is_stopped: bool,
}

impl ProcessInfo {
    /// Returns `None` if the process is gone or hidden.
    pub(crate) fn read(pid: i32) -> Option<Self> {
        read_stat(pid).map(Self::from_stat)
    }

    /// A stand-in for a process that exists, but that `/proc` hides (`hidepid`). It counts as
    /// running, which is the cautious assumption.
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
            // The state is that of the first thread. It can be a zombie while the others work on.
            // Such a process would be left out of a pause or a kill if we took it for ended. Z is a
            // zombie, and X is being removed.
            is_alive: !matches!(stat.state, 'Z' | 'X') || stat.num_threads > 1,
            // A stop by a debugger is `t`. That does not count, as the debugger can end it at any
            // time.
            is_stopped: stat.state == 'T',
        }
    }

    /// A key by which to remember this process. With the pid alone, a later process could be taken
    /// for one that has had its TERM, or that we have paused.
    pub(crate) fn identity(&self) -> ProcessIdentity {
        ProcessIdentity { pid: self.pid, start_time: self.start_time }
    }

    /// Whether it is the watchdog of some `leaselock run`, going by its name alone. Callers leave
    /// it to such a process to continue its own tree, which depends on another lease.
    pub(crate) fn is_watchdog(&self) -> bool {
        self.name.as_bytes() == WATCHDOG_NAME.to_bytes()
    }

    /// Whether its `argv[0]` names a shell. Its `name` would not tell, because a shell that runs
    /// `./job` is called `job`.
    pub(crate) fn is_shell(&self) -> bool {
        let command_line = read(&format!("/proc/{}/cmdline", self.pid)).unwrap_or_default();
        let program = command_line.split('\0').next().unwrap_or_default();
        // A login shell has a dash before its name.
        shell::is_shell(program.trim_start_matches('-'))
    }

    /// Whether this is a stand-in from [`hidden`](Self::hidden), whose children we cannot list.
    pub(crate) fn is_hidden(&self) -> bool {
        self.start_time == UNKNOWN_START
    }

    /// Whether we lack the permission to signal it. For root, this is normally false.
    pub(crate) fn belongs_to_another_user(&self) -> bool {
        kill(Pid::from_raw(self.pid), None) == Err(Errno::EPERM)
    }

    /// Signals this process, unless its pid has gone to another one since the snapshot. We would
    /// then stop or kill a stranger. Our process has ended in that case, so sending nothing counts
    /// as success.
    pub(crate) fn signal(&self, signal: Signal) -> nix::Result<()> {
        #[cfg(target_os = "linux")]
        if let Some(result) = self.signal_by_pidfd(signal) {
            return result;
        }

        // Without a pidfd, the pid could be reused between the check and the signal. That is the
        // best we can do on another system, on an old kernel, or with too many open files.
        if self.still_has_its_pid() { kill(Pid::from_raw(self.pid), signal) } else { Ok(()) }
    }

    /// Returns `None` if no pidfd can be opened, also because the process is gone. The caller then
    /// falls back on `kill`. The two conversions of numbers fail only for values that we do not
    /// pass.
    #[cfg(target_os = "linux")]
    fn signal_by_pidfd(&self, signal: Signal) -> Option<nix::Result<()>> {
        use rustix::process::{self as system, PidfdFlags};

        // A pidfd always refers to the same process. We open it before the check, so the signal
        // reaches the process that we checked, even if we are frozen for a long time in between.
        let pid = system::Pid::from_raw(self.pid)?;
        let pidfd = system::pidfd_open(pid, PidfdFlags::empty()).ok()?;
        let signal = system::Signal::from_named_raw(signal as i32)?;
        if !self.still_has_its_pid() {
            return Some(Ok(()));
        }

        let sent = system::pidfd_send_signal(pidfd, signal);
        Some(sent.map_err(|error| Errno::from_raw(error.raw_os_error())))
    }

    /// Whether the pid still belongs to this process: a later one would have another start time,
    /// and a reaped one has none. A hidden process passes this check for as long as its pid cannot
    /// be read.
    fn still_has_its_pid(&self) -> bool {
        let start_time = Self::read(self.pid).map_or(UNKNOWN_START, |current| current.start_time);
        start_time == self.start_time
    }
}

/// Whether `/proc` shows the pids of our own namespace.
///
/// A new pid namespace keeps the outer `/proc` until someone mounts another. The pids in it mean
/// other processes to us, so we must not signal them. If `/proc` cannot be read, the answer is no.
pub(crate) fn is_proc_of_this_namespace() -> bool {
    let own_pid = getpid().to_string();
    let Some(status) = read("/proc/self/status") else { return false };
    let pids_in = |key| {
        let line = status.lines().find_map(|line| line.strip_prefix(key))?;
        Some(line.split_ascii_whitespace().collect::<Vec<_>>())
    };

    // We could have the same pid in both namespaces by chance. `NSpid` settles that, since it lists
    // one pid for each namespace from that of `/proc` down to ours, but old kernels lack it.
    pids_in("Pid:") == Some(vec![&own_pid]) && pids_in("NSpid:").is_none_or(|pids| pids.len() == 1)
}

/// Whether a process has the same user and group ids as we do. False if we cannot see that. If the
/// child's differ, as after `sudo`, Linux has forgotten its request for a TERM at the death of the
/// watchdog, and the supervisor has to send one.
pub(crate) fn has_our_credentials(pid: i32) -> bool {
    let credentials = |pid: i32| {
        let status = read(&format!("/proc/{pid}/status"))?;
        let has_ids = |line: &&str| line.starts_with("Uid:") || line.starts_with("Gid:");
        Some(status.lines().filter(has_ids).collect::<String>())
    };
    // Without this, two files that cannot be read would compare as equal.
    let Some(theirs) = credentials(pid) else { return false };
    credentials(getpid().as_raw()) == Some(theirs)
}

/// Whether a process has a handler for `signal`. False if we cannot see that, as for any real-time
/// signal. The watchdog asks before it forwards TSTP, TTIN or TTOU, which would stop a child without
/// a handler while it holds the lock.
pub(crate) fn catches_signal(pid: i32, signal: i32) -> bool {
    // The lowest bit stands for signal 1.
    read_stat(pid).is_some_and(|stat| (stat.sigcatch >> (signal - 1)) & 1 == 1)
}

/// The children that a process has started or adopted, including zombies. The list is also empty if
/// the process is gone or hidden, or if there is no `/proc`.
pub(crate) fn children(parent: i32) -> Vec<i32> {
    static KERNEL_LISTS_CHILDREN: OnceLock<bool> = OnceLock::new();
    let kernel_lists_children =
        *KERNEL_LISTS_CHILDREN.get_or_init(|| fs::metadata("/proc/thread-self/children").is_ok());

    // Without CONFIG_PROC_CHILDREN we have to read every process of the host, which is much slower.
    if !kernel_lists_children {
        let processes = numbered_entries("/proc").filter_map(ProcessInfo::read);
        let children = processes.filter(|process| process.parent == parent);
        return children.map(|process| process.pid).collect();
    }

    // Each thread has a list of its own, in which every pid is followed by a space.
    let list_of = |thread| read(&format!("/proc/{parent}/task/{thread}/children"));
    let threads = numbered_entries(&format!("/proc/{parent}/task"));
    let lists: String = threads.filter_map(list_of).collect();
    lists.split(' ').filter_map(|pid| pid.parse().ok()).collect()
}

/// The addresses at which the kernel has put our command line. The range is never empty. The
/// watchdog overwrites them to change its name. `None` if `/proc` is missing or does not tell.
#[cfg(target_os = "linux")]
pub(super) fn own_arguments() -> Option<std::ops::Range<usize>> {
    let stat = read_stat("self")?;
    let start = usize::try_from(stat.arg_start?).ok()?;
    let end = usize::try_from(stat.arg_end?).ok()?;

    // The kernel shows zeros if it does not tell, and the caller writes to these addresses.
    (0 < start && start < end).then_some(start..end)
}

/// Reads a file of `/proc`. Names of processes need not be UTF-8, so invalid bytes are replaced.
/// `None` usually means that the process is gone or hidden, or that there is no `/proc`.
pub(crate) fn read(path: &str) -> Option<String> {
    // These files report a size of zero, so `fs::read` would ask for it in vain and then begin with
    // 32 bytes. `take` skips that question, and most files fit into our buffer at once.
    let mut bytes = Vec::with_capacity(4096);
    fs::File::open(path).ok()?.take(u64::MAX).read_to_end(&mut bytes).ok()?;
    Some(String::from_utf8_lossy(&bytes).into_owned())
}

/// Reads `/proc/PROCESS/stat`, where `process` is a pid or `self`. A file that cannot be parsed counts
/// as unreadable.
fn read_stat(process: impl Display) -> Option<Stat> {
    let line = read(&format!("/proc/{process}/stat"))?;
    Stat::from_read(line.as_bytes()).ok()
}

/// The entries of a directory whose names are numbers, which are pids or ids of threads. A
/// directory that cannot be read, such as that of a process which has just ended, has none.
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
        // Each thread has a name of its own, and can be read like a process.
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
