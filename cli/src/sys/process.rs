//! The system calls for processes that have no safe wrapper, or none that suits us.
//!
//! They fork the watchdog, set up the child between its fork and its exec, wait for children, and
//! send signals. Signals are plain numbers here, because the enum of `nix` lacks the real-time
//! signals, which we forward and of which a child can die.
#![allow(unsafe_code, reason = "the one file with unsafe code; each block says why it is sound")]

use std::ffi::{CStr, CString, OsString};
use std::io;
use std::num::NonZeroUsize;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::process::CommandExt;
use std::process::Command;
use std::sync::atomic::AtomicUsize;

use nix::errno::Errno;
use nix::libc;
use nix::sys::mman::{MapFlags, ProtFlags, mmap_anonymous};
use nix::sys::signal::Signal;
use nix::unistd::{ForkResult, Pid};
use serde::{Deserialize, Serialize};

#[cfg(target_os = "linux")]
use crate::sys::procfs;

/// Changes to the environment that a child inherits, in order. `None` removes a variable.
pub(crate) type Environment = Vec<(String, Option<OsString>)>;

/// What has happened to a child process.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum ChildStatus {
    /// Ended with this exit code.
    Exited(i32),
    /// Died of this signal.
    Killed(i32),
    /// Stopped by this signal.
    Stopped(i32),
}

/// Copies this process. Call it before any other thread exists.
pub(crate) fn fork() -> nix::Result<ForkResult> {
    // SAFETY: the caller has started no thread yet (`run` forks before it builds its runtime or
    // calls the library), so no lock of the allocator or of anything else can be held by a thread
    // that does not exist in the new process.
    unsafe { nix::unistd::fork() }
}

/// Numbers that begin at 0, and that this process shares with all that it forks from now on.
pub(crate) fn shared_numbers(count: NonZeroUsize) -> nix::Result<&'static [AtomicUsize]> {
    let bytes = count.saturating_mul(const { NonZeroUsize::new(size_of::<usize>()).unwrap() });
    let protection = ProtFlags::PROT_READ | ProtFlags::PROT_WRITE;
    // SAFETY: the kernel chooses the address, so the mapping replaces nothing.
    let memory = unsafe { mmap_anonymous(None, bytes, protection, MapFlags::MAP_SHARED) }?;
    // SAFETY: the memory is aligned to a page, filled with zeros and never unmapped, and every process
    // uses it only through these atomics.
    Ok(unsafe { std::slice::from_raw_parts(memory.as_ptr().cast(), count.get()) })
}

/// Replaces the name that `ps` and `killall` see, and the command line that `pkill -f` sees. Call
/// it before any other thread exists.
#[cfg(target_os = "linux")]
pub(crate) fn rename(name: &CStr) {
    let _ = nix::sys::prctl::set_name(name);

    // The kernel reads the command line from our memory, so we change it by overwriting it there.
    // If `/proc` does not say where it is, we keep the old one, and `pkill -f leaselock` then
    // matches the watchdog too.
    let Some(addresses) = procfs::own_arguments() else { return };
    let start = std::ptr::with_exposed_provenance_mut::<u8>(addresses.start);
    // SAFETY: the kernel has put the arguments there, in writable memory that lasts as long as the
    // process. The program has copies of them, and no reference.
    let arguments = unsafe { std::slice::from_raw_parts_mut(start, addresses.len()) };

    // We cut the name to the room that there is. The last byte stays zero, so that the text is
    // terminated.
    let length = name.count_bytes().min(arguments.len() - 1);
    arguments.fill(0);
    arguments[..length].copy_from_slice(&name.to_bytes()[..length]);
}

/// Other systems keep the name, so `pkill leaselock` matches the watchdog too.
#[cfg(not(target_os = "linux"))]
pub(crate) fn rename(_name: &CStr) {}

/// Makes the child of `command` run `prepare` before its exec, and apply the changes of the
/// environment that `prepare` returns. Unlike those of `Command::env`, they can contain its pid.
///
/// Only a process with one thread may spawn `command`, because this allocates after the fork.
pub(crate) fn before_exec(
    command: &mut Command,
    mut prepare: impl FnMut() -> io::Result<Environment> + Send + Sync + 'static,
) {
    let prepare_and_set_variables = move || {
        for (name, value) in prepare()? {
            let name = CString::new(name)?;
            let value = value.map(|value| CString::new(value.as_bytes())).transpose()?;

            // `env::set_var` would wait forever for a lock that `spawn` held during the fork.
            // SAFETY: the child has one thread, and both calls only read their strings.
            Errno::result(unsafe {
                match value {
                    Some(value) => libc::setenv(name.as_ptr(), value.as_ptr(), 1),
                    None => libc::unsetenv(name.as_ptr()),
                }
            })?;
        }
        Ok(())
    };
    // SAFETY: the parent has one thread, so the child finds no lock that another thread holds.
    unsafe {
        command.pre_exec(prepare_and_set_variables);
    }
}

/// Sends any signal, including a real-time one. `target` is a pid, or the negative id of a group.
pub(crate) fn send_signal(target: i32, signal: i32) -> nix::Result<()> {
    // SAFETY: the call takes two numbers.
    Errno::result(unsafe { libc::kill(target, signal) }).map(drop)
}

/// Reaps one child that has ended, or reports one that has stopped, without blocking. That child is
/// `awaited` or an orphan that we have adopted. Call it on the main thread.
///
/// The library has children too, such as a `credential_process`, and would fail if we took their
/// exit codes. It waits for each of them on the thread that has started it, whereas Linux gives
/// orphans to the main thread. We therefore ask only for the children of this thread. Other systems
/// give us no orphans, so there we ask only for `awaited`.
pub(crate) fn reap_next(awaited: Pid) -> Option<(Pid, ChildStatus)> {
    #[cfg(target_os = "linux")]
    const OF_THIS_THREAD: libc::c_int = libc::__WNOTHREAD;
    #[cfg(not(target_os = "linux"))]
    const OF_THIS_THREAD: libc::c_int = 0;

    let target = if cfg!(target_os = "linux") { -1 } else { awaited.as_raw() };
    let options = libc::WNOHANG | libc::WUNTRACED | OF_THIS_THREAD;
    let mut status = 0;
    // The safe wrapper would reap a child that died of a real-time signal, and then fail to tell
    // us.
    // SAFETY: `status` is valid for writing.
    let child = unsafe { libc::waitpid(target, &raw mut status, options) };
    // Zero means that no child has changed, and -1 that there is none.
    if child <= 0 {
        return None;
    }

    let status = if libc::WIFEXITED(status) {
        ChildStatus::Exited(libc::WEXITSTATUS(status))
    } else if libc::WIFSTOPPED(status) {
        ChildStatus::Stopped(libc::WSTOPSIG(status))
    } else {
        // We do not ask about continued children, so only death by a signal remains.
        ChildStatus::Killed(libc::WTERMSIG(status))
    };
    Some((Pid::from_raw(child), status))
}

/// Whether this process has any child, including zombies. It reaps none.
///
/// Only ECHILD proves that there is none. After any other error we assume that work may go on.
pub(crate) fn has_children() -> bool {
    waitid(None, libc::WEXITED | libc::WNOWAIT) != Err(Errno::ECHILD)
}

/// Whether `child` is a child of this process and has not ended. A stopped child is alive.
///
/// It does not reap the child, so its exit status is still there for [`reap_next`].
pub(crate) fn is_child_alive(child: Pid) -> bool {
    let change = waitid(Some(child), libc::WEXITED | libc::WNOWAIT);
    // `None` means that it has no end to report. We do not ask for stops, so that case is only
    // defensive. An error means that it has been reaped, or never was our child.
    matches!(change, Ok(None | Some((_, ChildStatus::Stopped(_)))))
}

/// Returns a change of `child`, or of any child for `None`, if there is one. It does not block.
/// `options` say which changes count, and with `WNOWAIT` the child is not reaped. The error ECHILD
/// means that we have no such child.
fn waitid(child: Option<Pid>, options: libc::c_int) -> nix::Result<Option<(Pid, ChildStatus)>> {
    // SAFETY: siginfo_t is plain data, for which all zeros is a valid value.
    let mut info: libc::siginfo_t = unsafe { std::mem::zeroed() };
    let (which, id) = match child {
        Some(child) => (libc::P_PID, child.as_raw()),
        None => (libc::P_ALL, 0),
    };
    let id = libc::id_t::try_from(id).map_err(|_| Errno::EINVAL)?;

    // SAFETY: `info` is valid for writing a siginfo_t.
    Errno::result(unsafe { libc::waitid(which, id, &raw mut info, options | libc::WNOHANG) })?;
    // SAFETY: waitid succeeded: either the structure was left zeroed, or its SIGCHLD fields set.
    let (pid, status) = unsafe { (info.si_pid(), info.si_status()) };

    let status = match info.si_code {
        libc::CLD_EXITED => ChildStatus::Exited(status),
        libc::CLD_STOPPED | libc::CLD_TRAPPED => ChildStatus::Stopped(status),
        // `CLD_KILLED` or `CLD_DUMPED`. If no child has changed, the value is discarded below.
        _ => ChildStatus::Killed(status),
    };
    // If no child has changed, the call succeeds and leaves the pid at zero.
    Ok((pid != 0).then_some((Pid::from_raw(pid), status)))
}

/// Makes this process a subreaper: a descendant whose parent ends becomes our child, and not that
/// of init. Returns whether the system supports this. A fork does not inherit it.
pub(crate) fn adopt_orphans() -> bool {
    #[cfg(target_os = "linux")]
    return nix::sys::prctl::set_child_subreaper(true).is_ok();
    #[cfg(not(target_os = "linux"))]
    false
}

/// Whether our parent has made us ignore `signal`, as `nohup` does with HUP, and a shell with the
/// INT of a background job. Ask before installing a handler, which replaces that setting.
pub(crate) fn is_ignored(signal: i32) -> bool {
    // SAFETY: sigaction is plain data, for which all zeros is a valid value.
    let mut action: libc::sigaction = unsafe { std::mem::zeroed() };
    // SAFETY: without a new action the call only writes the current one to `action`.
    let result = unsafe { libc::sigaction(signal, std::ptr::null(), &raw mut action) };
    // The call fails for a number that is no valid signal, which counts as not ignored.
    result == 0 && action.sa_sigaction == libc::SIG_IGN
}

/// Removes the handler of `signal`, which tokio has no way to do. We need that to die of INT after
/// a ^C, since the handler would swallow the signal that we send ourselves.
pub(crate) fn restore_default_action(signal: Signal) {
    // SAFETY: the default action runs no code of this process.
    let before = unsafe { nix::sys::signal::signal(signal, nix::sys::signal::SigHandler::SigDfl) };
    // The call fails only for KILL and STOP, which always have their default action.
    debug_assert!(before.is_ok());
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    #[allow(clippy::zombie_processes, reason = "`reap_next` reaps it")]
    fn exit_code_survives_the_question_whether_the_child_is_alive() {
        let child = Command::new("sh").args(["-c", "exit 3"]).spawn().unwrap();
        let pid = Pid::from_raw(child.id().cast_signed());

        while is_child_alive(pid) {
            std::thread::sleep(Duration::from_millis(1));
        }

        assert_eq!(reap_next(pid), Some((pid, ChildStatus::Exited(3))));
        assert_eq!(reap_next(pid), None);
    }
}
