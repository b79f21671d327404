//! The start of CMD, as a child of the watchdog.

use std::ffi::{OsStr, OsString};
use std::io;
use std::path::Path;
use std::process::Command;

use nix::sys::signal::SigSet;
use nix::unistd::{Pid, getpid, getppid, setpgid};

use crate::output::exit::{self, CliError};
use crate::sys::process::{self, Environment};
use crate::sys::terminal::Terminal;

/// systemd names the process that it starts in these variables. A program ignores its sockets or its watchdog
/// if they name another process: see sd_listen_fds(3), sd_watchdog_enabled(3) and systemd.exec(5).
const OWN_PROCESS: [&str; 3] = ["LISTEN_PID", "WATCHDOG_PID", "SYSTEMD_EXEC_PID"];

#[derive(Debug)]
pub(crate) struct ChildSetup {
    pub(crate) environment: Environment,
    pub(crate) gets_terminal: bool,
    /// Whether CMD gets TERM when the watchdog dies. This also works if `leaselock` dies at the same time.
    pub(crate) dies_with_parent: bool,
}

/// Starts `command` without a shell, in a process group of its own. The new process calls `announce` before CMD
/// can run. Call it in a process with one thread.
pub(crate) fn start(
    command: &[OsString],
    setup: ChildSetup,
    announce: impl Fn(Pid) + Send + Sync + 'static,
) -> Result<Pid, CliError> {
    let Some((program, arguments)) = command.split_first() else {
        return Err(CliError::new(exit::USAGE, "CMD is missing"));
    };
    let mut command = Command::new(program);
    command.args(arguments);
    let (watchdog, wrapper) = (getpid(), getppid().to_string());
    let names_wrapper = |name: &&str| std::env::var(name).is_ok_and(|value| value == wrapper);
    let renamed: Vec<_> = OWN_PROCESS.into_iter().filter(names_wrapper).collect();
    process::before_exec(&mut command, move || {
        let own = getpid();
        setpgid(own, own)?;
        if setup.dies_with_parent {
            die_with(watchdog)?;
        }
        announce(own);
        if setup.gets_terminal {
            Terminal::find().give(own);
        }
        SigSet::empty().thread_set_mask()?;
        let mut environment = setup.environment.clone();
        for name in &renamed {
            environment.push((name.to_string(), Some(own.to_string().into())));
        }
        if renamed.contains(&"LISTEN_PID") {
            // An optional second name of the same process.
            environment.push(("LISTEN_PIDFDID".to_owned(), None));
        }
        Ok(environment)
    });
    let child = command.spawn().map_err(|error| not_started(program, &error))?;
    Ok(Pid::from_raw(child.id().cast_signed()))
}

fn die_with(parent: Pid) -> nix::Result<()> {
    #[cfg(target_os = "linux")]
    nix::sys::prctl::set_pdeathsig(nix::sys::signal::Signal::SIGTERM)?;
    // The parent may have died before the call above.
    if getppid() == parent { Ok(()) } else { Err(nix::errno::Errno::ESRCH) }
}

fn not_started(program: &OsStr, error: &io::Error) -> CliError {
    let code = match error.kind() {
        io::ErrorKind::NotFound => exit::NOT_FOUND,
        // The machine has no resources left.
        io::ErrorKind::WouldBlock | io::ErrorKind::OutOfMemory => exit::INTERNAL,
        _ => exit::NOT_EXECUTABLE,
    };
    CliError::new(code, format!("cannot start {}: {error}", Path::new(program).display()))
}
