//! `--dead-if`: asks a shell command of the user whether a holder is dead.
//!
//! If it is, the library takes the lock over without waiting for the lease to expire. A wrong
//! "dead" makes two holders, while a wrong "alive" only costs time, so anything but a clear answer
//! counts as "alive".
//!
//! The user's command, the *check*, reads the holder as one line of JSON. It runs inside a small
//! shell script, [`WRAPPER`], in a process group of its own, so that none of its processes outlives
//! the question.

use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::process::CommandExt;
use std::process::{Child, Command, Stdio};

use futures::future::{BoxFuture, FutureExt};
use leaselock::inspect::HolderInfo;
use nix::sys::signal::{Signal, killpg};
use nix::unistd::Pid;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::unix::pipe::{Receiver, Sender};

use crate::output::format;

/// Passes its first line of input to the check `$1`, and prints the check's output, a newline and
/// its exit code.
///
/// The code travels through the pipe because `run` reaps its children elsewhere, so we may never
/// see an exit status. The script closes its own stdout, so that we read the end of the output as
/// soon as the check is done. It then waits for the end of its input and kills its group, which
/// cleans up even if `leaselock` itself is killed.
const WRAPPER: &str = r#"
IFS= read -r holder
{ printf '%s\n' "$holder" | /bin/sh -c "$1"; printf '\n%s' "$?"; } &
exec >&-
read -r _
kill -s KILL 0
"#;
/// We read at most this many bytes, so that a check that prints forever cannot fill our memory.
const MAX_OUTPUT: u64 = 4096;

/// The callback for the library, which decides when to ask and how long to wait. It drops the
/// future of a check that takes too long, so we need no timeout here.
pub(crate) fn callback(command: &str) -> impl Fn(HolderInfo) -> BoxFuture<'static, bool> + use<> {
    let command = command.to_owned();
    move |holder| is_gone(command.clone(), holder).boxed()
}

/// Whether the check has printed exactly `gone`, with or without a newline, and exited with 0.
///
/// The exit code alone would not do: a mistake such as `! missing-program` also exits with 0. Nor
/// would the word alone, from a check that fails after printing it. The two patterns are the
/// check's output without and with its own newline, followed by the wrapper's newline and the code.
async fn is_gone(command: String, holder: HolderInfo) -> bool {
    match output_and_code(&command, &holder).await {
        Ok(answer) => matches!(&answer[..], b"gone\n0" | b"gone\n\n0"),
        Err(error) => {
            // Without an answer the holder counts as alive, and we wait for its release or expiry.
            // The message tells the user why the option has no effect.
            format::print_status(&format!("cannot run --dead-if: {error}"));
            false
        }
    }
}

/// Runs the check, and returns what [`WRAPPER`] prints. Dropping the future kills the check.
async fn output_and_code(command: &str, holder: &HolderInfo) -> io::Result<Vec<u8>> {
    let mut shell = Command::new("/bin/sh");
    shell.args(["-c", WRAPPER, "sh", command]).stdin(Stdio::piped()).stdout(Stdio::piped());
    let mut group = ProcessGroup { leader: shell.process_group(0).spawn()? };

    // We have just asked for both pipes, so these two errors are only defensive.
    let input = group.leader.stdin.take().ok_or(io::ErrorKind::BrokenPipe)?;
    let output = group.leader.stdout.take().ok_or(io::ErrorKind::BrokenPipe)?;
    let mut input = Sender::from_owned_fd(OwnedFd::from(input))?;
    let output = Receiver::from_owned_fd(OwnedFd::from(output))?;

    // `input` stays open until we have the answer, because closing it kills the check.
    input.write_all((serde_json::to_string(holder)? + "\n").as_bytes()).await?;
    let mut answer = Vec::new();
    output.take(MAX_OUTPUT).read_to_end(&mut answer).await?;
    Ok(answer)
}

/// Kills a process group when it is dropped. The wrapper cannot do that if it has been stopped.
struct ProcessGroup {
    leader: Child,
}

impl Drop for ProcessGroup {
    fn drop(&mut self) {
        // Both fail only if the processes have ended already.
        let _ = killpg(Pid::from_raw(self.leader.id().cast_signed()), Signal::SIGKILL);
        let _ = self.leader.wait();
    }
}
