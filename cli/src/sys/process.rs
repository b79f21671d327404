//! System calls without a safe wrapper: they fork the watchdog, set up CMD between fork and exec, and handle
//! real-time signals.
#![allow(unsafe_code, reason = "the one file with unsafe code; each block says why it is sound")]

use std::ffi::{CStr, CString, OsString};
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::process::CommandExt;
use std::process::Command;

use nix::errno::Errno;
use nix::libc;
use nix::sys::signal::Signal;
use nix::unistd::{ForkResult, Pid};
use serde::{Deserialize, Serialize};

use crate::sys::procfs;

/// Variables of CMD. `None` removes one.
pub(crate) type Environment = Vec<(String, Option<OsString>)>;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum ChildStatus {
    /// Ended with this exit code.
    Exited(i32),
    /// Died of this signal.
    Killed(i32),
    /// Stopped by this signal.
    Stopped(i32),
}

/// Call it before any thread exists.
pub(crate) fn fork() -> nix::Result<ForkResult> {
    // SAFETY: the caller has started no thread yet (`run` forks before it builds its runtime or
    // calls the library), so no lock of the allocator or of anything else can be held by a thread
    // that does not exist in the new process.
    unsafe { nix::unistd::fork() }
}

/// Replaces the name and the arguments that `ps`, `killall` and `pkill -f` see. Call it before any thread exists.
#[cfg(target_os = "linux")]
pub(crate) fn rename(name: &CStr) {
    let _ = nix::sys::prctl::set_name(name);
    let Some(place) = procfs::own_arguments() else { return };
    let start = std::ptr::with_exposed_provenance_mut::<u8>(place.start);
    // SAFETY: the kernel has put the arguments there, in writable memory that lasts as long as the process.
    // The program has copies of them, and no reference. The last byte stays zero.
    let arguments = unsafe { std::slice::from_raw_parts_mut(start, place.len()) };
    let length = name.count_bytes().min(arguments.len() - 1);
    arguments.fill(0);
    arguments[..length].copy_from_slice(&name.to_bytes()[..length]);
}

#[cfg(not(target_os = "linux"))]
pub(crate) fn rename(_name: &CStr) {}

/// Runs `prepare` in the child before its exec, and sets the variables that it returns. Only a process with one
/// thread may start `command`.
pub(crate) fn before_exec(
    command: &mut Command,
    mut prepare: impl FnMut() -> io::Result<Environment> + Send + Sync + 'static,
) {
    let ready = move || {
        for (name, value) in prepare()? {
            let name = CString::new(name)?;
            let value = value.map(|value| CString::new(value.as_bytes())).transpose()?;
            // `env::set_var` would wait for a lock that `spawn` holds.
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
        command.pre_exec(ready);
    }
}

/// Sends any signal, also a real-time one. A negative `target` is a group.
pub(crate) fn signal(target: i32, signal: i32) -> nix::Result<()> {
    // SAFETY: the call takes two numbers.
    Errno::result(unsafe { libc::kill(target, signal) }).map(drop)
}

/// Reaps `awaited` or an adopted orphan that has ended, or returns one that has stopped. Does not wait. Call it on
/// the main thread.
///
/// The library has children too, such as a `credential_process`, and needs their exit codes. It waits for each of
/// them on the thread that has started it, whereas Linux gives orphans to the main thread. We therefore ask only
/// for the children of this thread. Other systems give us no orphans, so there we ask only for `awaited`.
pub(crate) fn next_change(awaited: Pid) -> Option<(Pid, ChildStatus)> {
    #[cfg(target_os = "linux")]
    const OF_THIS_THREAD: libc::c_int = libc::__WNOTHREAD;
    #[cfg(not(target_os = "linux"))]
    const OF_THIS_THREAD: libc::c_int = 0;

    let target = if cfg!(target_os = "linux") { -1 } else { awaited.as_raw() };
    let options = libc::WNOHANG | libc::WUNTRACED | OF_THIS_THREAD;
    let mut status = 0;
    // SAFETY: `status` is valid for writing. The safe wrapper would fail after a death by a real-time signal.
    let child = unsafe { libc::waitpid(target, &raw mut status, options) };
    if child <= 0 {
        return None;
    }

    let status = if libc::WIFEXITED(status) {
        ChildStatus::Exited(libc::WEXITSTATUS(status))
    } else if libc::WIFSTOPPED(status) {
        ChildStatus::Stopped(libc::WSTOPSIG(status))
    } else {
        ChildStatus::Killed(libc::WTERMSIG(status))
    };
    Some((Pid::from_raw(child), status))
}

/// Whether this process has any child, including zombies.
pub(crate) fn has_children() -> bool {
    waitid(None, libc::WEXITED | libc::WNOWAIT) != Err(Errno::ECHILD)
}

/// Whether `child` is a child of this process, and has not ended.
pub(crate) fn child_lives(child: Pid) -> bool {
    let change = waitid(Some(child), libc::WEXITED | libc::WNOWAIT);
    matches!(change, Ok(None | Some((_, ChildStatus::Stopped(_)))))
}

/// Does not wait; `None` for `child` means any child.
fn waitid(child: Option<Pid>, options: libc::c_int) -> nix::Result<Option<(Pid, ChildStatus)>> {
    // SAFETY: siginfo_t is plain data, for which all zeros is a valid value.
    let mut info: libc::siginfo_t = unsafe { std::mem::zeroed() };
    let (which, id) = child.map_or((libc::P_ALL, 0), |child| (libc::P_PID, child.as_raw()));
    let id = libc::id_t::try_from(id).map_err(|_| Errno::EINVAL)?;
    // SAFETY: `info` is valid for writing a siginfo_t.
    Errno::result(unsafe { libc::waitid(which, id, &raw mut info, options | libc::WNOHANG) })?;
    // SAFETY: waitid succeeded: either the structure was left zeroed, or its SIGCHLD fields set.
    let (pid, status) = unsafe { (info.si_pid(), info.si_status()) };
    let status = match info.si_code {
        libc::CLD_EXITED => ChildStatus::Exited(status),
        libc::CLD_STOPPED | libc::CLD_TRAPPED => ChildStatus::Stopped(status),
        _ => ChildStatus::Killed(status),
    };
    Ok((pid != 0).then_some((Pid::from_raw(pid), status)))
}

/// Makes this process adopt descendants that lose their parent. Returns whether that works.
pub(crate) fn adopt_orphans() -> bool {
    #[cfg(target_os = "linux")]
    return nix::sys::prctl::set_child_subreaper(true).is_ok();
    #[cfg(not(target_os = "linux"))]
    false
}

/// Whether the parent made this process ignore `signal`, as `nohup` does with HUP, and shells with INT of
/// background jobs. The signal then stays ignored, for CMD too.
pub(crate) fn is_ignored(signal: i32) -> bool {
    // SAFETY: sigaction is plain data, for which all zeros is a valid value.
    let mut now: libc::sigaction = unsafe { std::mem::zeroed() };
    // SAFETY: without a new action the call only writes the present one to `now`.
    let result = unsafe { libc::sigaction(signal, std::ptr::null(), &raw mut now) };
    result == 0 && now.sa_sigaction == libc::SIG_IGN
}

/// Restores the default action of `signal`.
pub(crate) fn reset(signal: Signal) {
    // SAFETY: the default action runs no code of this process.
    let before = unsafe { nix::sys::signal::signal(signal, nix::sys::signal::SigHandler::SigDfl) };
    // The call fails only for KILL and STOP, which always have their default action.
    debug_assert!(before.is_ok());
}
