//! `--dead-if`: a shell command that knows whether a holder is dead.

use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::process::CommandExt;
use std::process::{Child, Command, Stdio};

use futures::future::{BoxFuture, FutureExt};
use leaselock::HolderInfo;
use nix::sys::signal::{Signal, killpg};
use nix::unistd::Pid;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::unix::pipe::{Receiver, Sender};

use crate::output::format;

/// Gives its first line of input to the command `$1`. It prints the exit code after the command's output, because
/// `run` reaps its children elsewhere. It kills its process group when its input ends, so also if `leaselock` is killed.
const SUPERVISOR: &str = r#"
IFS= read -r holder
{ printf '%s\n' "$holder" | /bin/sh -c "$1"; printf '\n%s' "$?"; } &
exec >&-
read -r _
kill -s KILL 0
"#;
/// The most bytes that are read of an answer.
const MAX_OUTPUT: u64 = 4096;

/// The callback for the library, which decides when to ask and how long to wait.
pub(crate) fn callback(command: &str) -> impl Fn(HolderInfo) -> BoxFuture<'static, bool> + use<> {
    let command = command.to_owned();
    move |holder| is_gone(command.clone(), holder).boxed()
}

async fn is_gone(command: String, holder: HolderInfo) -> bool {
    match output_and_code(&command, &holder).await {
        Ok(answer) => matches!(&answer[..], b"gone\n0" | b"gone\n\n0"),
        Err(error) => {
            format::print_status(&format!("cannot run --dead-if: {error}"));
            false
        }
    }
}

async fn output_and_code(command: &str, holder: &HolderInfo) -> io::Result<Vec<u8>> {
    let mut shell = Command::new("/bin/sh");
    shell.args(["-c", SUPERVISOR, "sh", command]).stdin(Stdio::piped()).stdout(Stdio::piped());
    let mut group = ProcessGroup(shell.process_group(0).spawn()?);
    let pipes = group.0.stdin.take().zip(group.0.stdout.take());
    let (input, output) = pipes.ok_or(io::ErrorKind::BrokenPipe)?;
    let mut input = Sender::from_owned_fd(OwnedFd::from(input))?;
    let output = Receiver::from_owned_fd(OwnedFd::from(output))?;
    input.write_all((serde_json::to_string(holder)? + "\n").as_bytes()).await?;
    let mut answer = Vec::new();
    output.take(MAX_OUTPUT).read_to_end(&mut answer).await?;
    Ok(answer)
}

/// The leader of a process group. Dropping it kills the group, even a stopped one.
struct ProcessGroup(Child);

impl Drop for ProcessGroup {
    fn drop(&mut self) {
        // Both fail only if the processes have ended already.
        let _ = killpg(Pid::from_raw(self.0.id().cast_signed()), Signal::SIGKILL);
        let _ = self.0.wait();
    }
}
