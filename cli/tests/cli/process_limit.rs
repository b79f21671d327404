//! Tests that renewals continue while CMD exhausts its user's process limit.

use std::fs;
use std::os::unix::fs::{MetadataExt, PermissionsExt, chown};
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::Command;

use leaselock_test_support::directory_object::DirectoryObject;
use nix::unistd::getuid;

use crate::support::{Running, Sandbox, assert_code, leaselock, require, wait_until};

/// The user to run as instead of root, which is exempt from process limits.
const NOBODY: u32 = 65_534;

/// Runs a command with a process limit. Replaces `ulimit -u`, which some shells lack.
const LIMITED: &str = r#"
import os, resource, sys
limit, *command = sys.argv[1:]
resource.setrlimit(resource.RLIMIT_NPROC, (int(limit), int(limit)))
os.execv(command[0], command)
"#;

/// Keeps forking up to the limit until the file `renewed` exists.
const USES_UP: &str = r#"
import os, signal, time
children = []
while not os.path.exists("renewed"):
    try:
        child = os.fork()
        if child == 0:
            signal.pause()
        children.append(child)
    except BlockingIOError:
        open("refused", "w").close()
        time.sleep(0.1)
for child in children:
    os.kill(child, signal.SIGKILL)
    os.waitpid(child, 0)
"#;

/// The renewal happens after more than ten seconds, by which time a runtime's idle threads have
/// exited.
#[test]
#[ignore = "needs python3"]
fn lease_is_renewed_while_cmd_uses_all_processes() {
    require("python3");
    let user = if getuid().is_root() { NOBODY } else { getuid().as_raw() };
    let sandbox = Sandbox::new();
    // Copy the binary, because other users may not be able to read the build directory.
    let program = sandbox.file("leaselock");
    fs::copy(env!("CARGO_BIN_EXE_leaselock"), &program).unwrap();
    let store = sandbox.file("store");
    fs::create_dir(&store).unwrap();
    for path in [sandbox.files(), &store] {
        fs::set_permissions(path, fs::Permissions::from_mode(0o755)).unwrap();
        chown(path, Some(user), None).unwrap();
    }
    let limit = threads_of(user) + 40;
    let template = leaselock(&format!("file://{}", store.display()), sandbox.files());
    let mut command = Command::new("python3");
    command.args(["-c", LIMITED, &limit.to_string()]).arg(&program);
    command.args(["run", "--ttl", "36s", "x", "--", "python3", "-c", USES_UP]);
    for (name, value) in template.get_envs() {
        match value {
            Some(value) => command.env(name, value),
            None => command.env_remove(name),
        };
    }
    command.current_dir(sandbox.files()).env("HOME", sandbox.files());
    if getuid().is_root() {
        command.uid(NOBODY).gid(NOBODY);
    }
    let run = Running::start(&mut command);

    wait_until("the limit", || sandbox.file("refused").exists());
    let record = DirectoryObject::at(&store, "x.lock");
    let before = record.text();
    wait_until("a renewal", || record.text() != before);
    fs::write(sandbox.file("renewed"), "").unwrap();
    assert_code(&run.output(), 0);
}

/// Returns the number of threads that `user` has, since the process limit counts threads.
fn threads_of(user: u32) -> usize {
    let tasks = |process: &Path| Some(fs::read_dir(process.join("task")).ok()?.count());
    let processes = fs::read_dir("/proc").unwrap().flatten().map(|entry| entry.path());
    let own = processes.filter(|path| fs::metadata(path).is_ok_and(|meta| meta.uid() == user));
    own.filter_map(|process| tasks(&process)).sum()
}
