//! `--dead-if`: runs a user-supplied shell command to find out whether a holder is dead.
//!
//! If it is, the library takes over the lock without waiting for the lease to expire. A false
//! "dead" results in two holders, while a false "alive" only costs time, so anything but a clear
//! answer counts as "alive".
//!
//! The user's command, the *check*, receives the holder on stdin as one line of JSON. It runs
//! inside a small shell script, [`WRAPPER`], in its own process group, so that we can kill all its
//! processes afterwards.

use std::io;
use std::mem::DropGuard;
use std::os::fd::OwnedFd;
use std::os::unix::process::CommandExt;
use std::process::{Command, Stdio};

use futures::future::{BoxFuture, FutureExt};
use leaselock::inspect::HolderInfo;
use leaselock::text_file;
use nix::sys::signal::{Signal, killpg};
use nix::unistd::Pid;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::unix::pipe::{Receiver, Sender};

use crate::output::format;

/// Runs the check `$1` with the first line of stdin as its input. Prints the check's output, a
/// newline and its exit code.
///
/// The exit code goes through the pipe because `run` reaps its children elsewhere, so we may never
/// see an exit status. The script closes its own stdout so that we get EOF as soon as the check is
/// done. It then waits for EOF on stdin and kills its process group, which cleans up even if
/// `leaselock` itself is killed.
const WRAPPER: &str = r#"
IFS= read -r holder
{ printf '%s\n' "$holder" | /bin/sh -c "$1"; printf '\n%s' "$?"; } &
exec >&-
read -r _
kill -s KILL 0
"#;
/// The most bytes of output we read, so that a check that prints forever can't exhaust our memory.
const MAX_OUTPUT: u64 = 4096;

/// Returns the `dead_if` callback for the library.
///
/// The library decides when to run a check and drops its future if it takes too long, so we need no
/// timeout here.
pub(crate) fn callback(command: &str) -> impl Fn(HolderInfo) -> BoxFuture<'static, bool> + use<> {
    let command = command.to_owned();
    move |holder| is_gone(command.clone(), holder).boxed()
}

/// Returns whether the check printed exactly `gone`, with or without a line ending, and exited with 0.
///
/// We need both: a mistake such as `! missing-program` also exits with 0, and a check may fail
/// after printing `gone`.
async fn is_gone(command: String, holder: HolderInfo) -> bool {
    match output_and_code(&command, &holder).await {
        Ok(answer) => answer.strip_suffix(b"\n0").is_some_and(says_gone),
        Err(error) => {
            // Treat the holder as alive, and wait for it to release or expire. Tell the user why
            // the option had no effect.
            format::print_status(&format!("cannot run --dead-if: {error}"));
            false
        }
    }
}

fn says_gone(output: &[u8]) -> bool {
    text_file::read(output, MAX_OUTPUT).is_ok_and(|text| text.lines().eq(["gone"]))
}

/// Runs the check, and returns what [`WRAPPER`] prints. Dropping the future kills the check.
async fn output_and_code(command: &str, holder: &HolderInfo) -> io::Result<Vec<u8>> {
    let mut shell = Command::new("/bin/sh");
    shell.args(["-c", WRAPPER, "sh", command]).stdin(Stdio::piped()).stdout(Stdio::piped());
    // The wrapper can't kill its process group itself if it has been stopped.
    let mut leader = DropGuard::new(shell.process_group(0).spawn()?, |mut leader| {
        // These calls fail only if the processes have already ended.
        let _ = killpg(Pid::from_raw(leader.id().cast_signed()), Signal::SIGKILL);
        let _ = leader.wait();
    });

    // Defensive: we just asked for both pipes, so neither can be missing.
    let input = leader.stdin.take().ok_or(io::ErrorKind::BrokenPipe)?;
    let output = leader.stdout.take().ok_or(io::ErrorKind::BrokenPipe)?;
    let mut input = Sender::from_owned_fd(OwnedFd::from(input))?;
    let output = Receiver::from_owned_fd(OwnedFd::from(output))?;

    // `input` stays open until we have the answer, because closing it kills the check.
    input.write_all((serde_json::to_string(holder)? + "\n").as_bytes()).await?;
    let mut answer = Vec::new();
    output.take(MAX_OUTPUT).read_to_end(&mut answer).await?;
    Ok(answer)
}
