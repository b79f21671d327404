//! Processes as `/proc` shows them.

use std::ffi::CStr;
use std::fs;
use std::io::Read;
use std::sync::OnceLock;

use nix::errno::Errno;
use nix::sys::signal::{Signal, kill};
use nix::unistd::{Pid, getpid};

/// The process name of watchdogs. It does not contain `leaselock`: `pkill leaselock` must not end both.
pub(crate) const WATCHDOG: &CStr = c"lease-watchdog";

/// A process at one moment.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ProcessInfo {
    pub(crate) pid: i32,
    pub(crate) name: String,
    pub(crate) parent: i32,
    /// In ticks since boot. Processes with the same number differ in it.
    pub(crate) started: u64,
    /// The process is no zombie.
    pub(crate) lives: bool,
    pub(crate) is_stopped: bool,
}

impl ProcessInfo {
    pub(crate) fn read(pid: i32) -> Option<Self> {
        Self::parse(&read(&format!("/proc/{pid}/stat"))?)
    }

    /// A process that `/proc` hides (`hidepid`).
    pub(crate) fn hidden(pid: i32) -> Self {
        Self {
            pid,
            name: format!("process {pid}"),
            parent: 0,
            started: 0,
            lives: true,
            is_stopped: false,
        }
    }

    pub(crate) fn is_watchdog(&self) -> bool {
        self.name.as_bytes() == WATCHDOG.to_bytes()
    }

    pub(crate) fn is_hidden(&self) -> bool {
        self.started == 0
    }

    /// Parses a line of /proc/N/stat. The name, in parentheses, may contain any character.
    fn parse(line: &str) -> Option<Self> {
        let (start, fields) = line.rsplit_once(") ")?;
        let (pid, name) = start.split_once(" (")?;
        let fields: Vec<_> = fields.split_ascii_whitespace().collect();
        let threads: u32 = fields.get(17)?.parse().ok()?;
        Some(Self {
            pid: pid.parse().ok()?,
            name: name.to_owned(),
            parent: fields.get(1)?.parse().ok()?,
            started: fields.get(19)?.parse().ok()?,
            // The first thread may end before the others.
            lives: !matches!(*fields.first()?, "Z" | "X") || threads > 1,
            is_stopped: *fields.first()? == "T",
        })
    }

    pub(crate) fn identity(&self) -> (i32, u64) {
        (self.pid, self.started)
    }

    /// Signals this process, but never a later one with the same number.
    pub(crate) fn signal(&self, signal: Signal) -> nix::Result<()> {
        let exists = || Self::read(self.pid).map_or(0, |now| now.started) == self.started;
        #[cfg(target_os = "linux")]
        {
            use rustix::process::{self as system, PidfdFlags};
            // Opened before the check: this process may be frozen between the check and the signal.
            let handle = system::Pid::from_raw(self.pid)
                .and_then(|pid| system::pidfd_open(pid, PidfdFlags::empty()).ok());
            let named = system::Signal::from_named_raw(signal as i32);
            if let (Some(handle), Some(signal)) = (handle, named) {
                let sent = match exists() {
                    true => system::pidfd_send_signal(handle, signal),
                    false => Ok(()),
                };
                return sent.map_err(|error| Errno::from_raw(error.raw_os_error()));
            }
        }
        // Another system, an old kernel, or too many open files.
        if exists() { kill(Pid::from_raw(self.pid), signal) } else { Ok(()) }
    }

    pub(crate) fn belongs_to_another_user(&self) -> bool {
        kill(Pid::from_raw(self.pid), None) == Err(Errno::EPERM)
    }
}

/// Whether `/proc` shows the process numbers of this namespace. A new namespace may still have the old `/proc`,
/// whose numbers belong to other processes.
pub(crate) fn is_proc_of_this_namespace() -> bool {
    let own = getpid().to_string();
    let Some(status) = read("/proc/self/status") else { return false };
    let numbers = |name| {
        let line = status.lines().find_map(|line| line.strip_prefix(name))?;
        Some(line.split_ascii_whitespace().collect::<Vec<_>>())
    };
    // One number for each namespace from that of `/proc` to this one. Old kernels lack this line.
    numbers("Pid:") == Some(vec![&own]) && numbers("NSpid:").is_none_or(|all| all.len() == 1)
}

/// Whether a process still has the user and the group of this one. False if that is not visible.
pub(crate) fn has_own_credentials(pid: i32) -> bool {
    let ids = |pid: i32| {
        let status = read(&format!("/proc/{pid}/status"))?;
        let is_id = |line: &&str| line.starts_with("Uid:") || line.starts_with("Gid:");
        Some(status.lines().filter(is_id).collect::<String>())
    };
    ids(pid).is_some_and(|its| ids(getpid().as_raw()) == Some(its))
}

/// Whether a process catches this signal. False if that is not visible.
pub(crate) fn handles(pid: i32, signal: i32) -> bool {
    let status = read(&format!("/proc/{pid}/status")).unwrap_or_default();
    let mask = status.lines().find_map(|line| line.strip_prefix("SigCgt:"));
    mask.and_then(|mask| u64::from_str_radix(mask.trim(), 16).ok())
        .is_some_and(|mask| mask >> (signal - 1) & 1 == 1)
}

/// The children that any thread of a process has started or adopted, including zombies.
pub(crate) fn children(parent: i32) -> Vec<i32> {
    static HAS_LISTS: OnceLock<bool> = OnceLock::new();
    if !HAS_LISTS.get_or_init(|| fs::metadata("/proc/thread-self/children").is_ok()) {
        // A kernel without CONFIG_PROC_CHILDREN.
        let all = numbers("/proc").filter_map(ProcessInfo::read);
        return all.filter(|stat| stat.parent == parent).map(|stat| stat.pid).collect();
    }
    let list = |thread| read(&format!("/proc/{parent}/task/{thread}/children"));
    let lists: String = numbers(&format!("/proc/{parent}/task")).filter_map(list).collect();
    lists.split(' ').filter_map(|pid| pid.parse().ok()).collect()
}

/// The addresses of this process's arguments: fields 48 and 49 in proc_pid_stat(5).
#[cfg(target_os = "linux")]
pub(super) fn own_arguments() -> Option<std::ops::Range<usize>> {
    let line = read("/proc/self/stat")?;
    let mut fields = line.rsplit_once(") ")?.1.split(' ').skip(45).map(str::parse);
    let (start, end) = (fields.next()?.ok()?, fields.next()?.ok()?);
    (0 < start && start < end).then_some(start..end)
}

/// Files of `/proc` report no size, so `fs::read` would begin with 32 bytes. Names need not be UTF-8.
pub(crate) fn read(path: &str) -> Option<String> {
    let mut bytes = Vec::with_capacity(4096);
    fs::File::open(path).ok()?.take(u64::MAX).read_to_end(&mut bytes).ok()?;
    Some(String::from_utf8_lossy(&bytes).into_owned())
}

fn numbers(folder: &str) -> impl Iterator<Item = i32> + use<> {
    let entries = fs::read_dir(folder).into_iter().flatten().flatten();
    entries.filter_map(|entry| entry.file_name().to_str()?.parse().ok())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn line_with_parentheses_in_the_name_is_parsed() {
        let rest = "1 77 78 0 -1 4194560 1 2 3 4 5 6 7 8 20 0 1 0 4711 9 10";
        let stat = ProcessInfo::parse(&format!("80 (a) b (c) Z {rest}")).unwrap();
        assert_eq!((stat.pid, stat.name.as_str(), stat.parent), (80, "a) b (c", 1));
        assert_eq!((stat.started, stat.lives), (4711, false));
        assert!(ProcessInfo::parse(&format!("80 (sh) S {rest}")).unwrap().lives);
        assert_eq!(ProcessInfo::parse(""), None);
    }

    #[test]
    fn process_lives_after_its_first_thread() {
        let line = "80 (a) Z 1 77 78 0 -1 4194560 1 2 3 4 5 6 7 8 20 0 3 0 4711 9 10";
        assert!(ProcessInfo::parse(line).unwrap().lives);
    }
}
