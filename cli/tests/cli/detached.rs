//! Tests for `acquire`, `renew` and `release`, as scripts use them.

use std::fs;
use std::os::unix::fs::{PermissionsExt, chown};
use std::path::Path;
use std::process::{Child, Command, Stdio};

use leaselock_test_support::emulators::Backend;
use leaselock_test_support::proxy::Fault;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde_json::Value;

use crate::support::{Sandbox, assert_code, finish, require_root, stderr, stdout, wait_until};

fn json(text: &str) -> Value {
    serde_json::from_str(text).unwrap()
}

fn keys(value: &Value) -> Vec<&str> {
    value.as_object().unwrap().keys().map(String::as_str).collect()
}

fn mode(path: &Path) -> u32 {
    fs::metadata(path).unwrap().permissions().mode() & 0o777
}

/// Acquires `a`, and returns the holder id.
fn acquire(sandbox: &Sandbox) -> String {
    let output = sandbox.output(&["acquire", "--ttl", "10m", "a"]);
    assert_code(&output, 0);
    stdout(&output).trim().to_owned()
}

/// Acquires `a` with a handle file, and returns the file's contents.
fn acquire_into(sandbox: &Sandbox, file: &str) -> Value {
    let output = sandbox.output(&["acquire", "--ttl", "10m", "--handle", file, "a"]);
    assert_code(&output, 0);
    assert_eq!(stdout(&output), "");
    json(&fs::read_to_string(sandbox.file(file)).unwrap())
}

fn renewals(sandbox: &Sandbox) -> Value {
    json(&sandbox.record("a").text())["holders"][0]["renewals"].clone()
}

#[test]
#[ignore = "needs an emulator"]
fn proxy_without_a_route_is_an_outage_and_the_handle_stays() {
    let (proxy, url) = Backend::Minio.fresh_url().proxied();
    let mut sandbox = Sandbox::new();
    sandbox.url = url;
    acquire_into(&sandbox, "handle");

    proxy.plan(|_| Fault::NoRoute);
    for command in ["renew", "release"] {
        assert_code(&sandbox.output(&[command, "--handle", "handle"]), 69);
    }

    proxy.pass();
    assert_code(&sandbox.output(&["release", "--handle", "handle"]), 0);
    assert_eq!(sandbox.state("a"), "free");
}

#[test]
fn lock_is_held_between_commands() {
    let sandbox = Sandbox::new();
    let holder = acquire(&sandbox);
    assert_eq!(sandbox.show("a")["holders"][0]["id"], holder.as_str());
    let busy = sandbox.output(&["acquire", "--ttl", "1m", "-n", "a"]);
    assert_code(&busy, 75);
    assert_eq!(stdout(&busy), "");
    assert!(stderr(&busy).contains("a is held by"), "{}", stderr(&busy));
    assert_code(&sandbox.output(&["acquire", "--ttl", "1m", "-n", "-E", "9", "a"]), 9);
    assert_code(&sandbox.output(&["run", "-n", "a", "--", "true"]), 75);
    let mut waiting = sandbox.leaselock(&["acquire", "--ttl", "1m", "a"]);
    assert_code(&finish(waiting.env("LEASELOCK_WAIT", "100ms")), 75);
    assert_code(&sandbox.output(&["renew", "a", "--holder", &holder]), 0);
    assert_eq!(renewals(&sandbox), 1);
    for _ in 0..2 {
        assert_code(&sandbox.output(&["release", "a", "--holder", &holder]), 0);
        assert_eq!(sandbox.state("a"), "free");
    }
    assert_code(&sandbox.output(&["run", "-n", "a", "--", "true"]), 0);
}

#[test]
fn json_has_the_whole_handle() {
    let sandbox = Sandbox::new();
    let arguments = ["acquire", "--ttl", "10m", "--json", "--note", "deploy", "a"];
    let output = sandbox.output(&arguments);
    assert_code(&output, 0);
    let handle = json(&stdout(&output));
    assert_eq!(keys(&handle), ["expires_at", "holder", "name", "store", "token", "ttl_ms"]);
    let shown = sandbox.show("a");
    assert_eq!((&handle["name"], &handle["ttl_ms"]), (&"a".into(), &600_000.into()));
    assert_eq!(handle["store"], sandbox.url.as_str());
    assert_eq!(handle["holder"], shown["holders"][0]["id"]);
    assert_eq!(handle["token"], shown["token"]);
    assert!(handle["expires_at"].as_str() < shown["holders"][0]["expires_at"].as_str());
    let holder = handle["holder"].as_str().unwrap();
    let output = sandbox.output(&["renew", "--json", "a", "--holder", holder]);
    assert_code(&output, 0);
    let renewed = json(&stdout(&output));
    assert_eq!(keys(&renewed), keys(&handle));
    assert!(renewed["expires_at"].as_str() > handle["expires_at"].as_str());
    assert_eq!(renewed["token"], handle["token"]);
    let output = sandbox.output(&["release", "--json", "a", "--holder", holder]);
    assert_code(&output, 0);
    let released = json(&stdout(&output));
    assert_eq!(keys(&released), ["holder", "name", "outcome"]);
    assert_eq!(released["outcome"], "released");
}

#[test]
fn handle_file_is_private() {
    let sandbox = Sandbox::new();
    let handle = acquire_into(&sandbox, "lease.json");
    let file = sandbox.file("lease.json");
    assert_eq!(mode(&file), 0o600);
    assert_code(&sandbox.output(&["renew", "--handle", "lease.json"]), 0);
    let renewed = json(&fs::read_to_string(&file).unwrap());
    assert!(renewed["expires_at"].as_str() > handle["expires_at"].as_str());
    assert_eq!(mode(&file), 0o600);
    assert_eq!(fs::read_dir(sandbox.files()).unwrap().count(), 1, "no draft is left");

    // An existing handle file must not be overwritten: it may be the only trace of a lease.
    let again = sandbox.output(&["acquire", "--ttl", "1m", "--handle", "lease.json", "b"]);
    assert_code(&again, 64);
    assert!(stderr(&again).contains("leaselock release --handle=lease.json"), "{}", stderr(&again));
    assert_eq!(json(&fs::read_to_string(&file).unwrap()), renewed);
    assert!(!sandbox.record("b").exists());

    assert_code(&sandbox.output(&["release", "--handle", "lease.json"]), 0);
    assert!(!file.exists());
    assert_eq!(sandbox.state("a"), "free");
}

#[test]
fn lost_lock_is_120_for_renew_and_121_for_release() {
    let sandbox = Sandbox::new();
    acquire_into(&sandbox, "lease.json");
    assert_code(&sandbox.output(&["break", "a", "--force", "--now", "--reason", "stuck"]), 0);
    let renewed = sandbox.output(&["renew", "--handle", "lease.json"]);
    assert_code(&renewed, 120);
    assert!(stderr(&renewed).contains("broken by"), "{}", stderr(&renewed));
    let other = acquire(&sandbox);
    let released = sandbox.output(&["release", "--json", "--handle", "lease.json"]);
    assert_code(&released, 121);
    assert_eq!(json(&stdout(&released))["outcome"], "lost");
    assert!(stderr(&released).contains("stuck"), "{}", stderr(&released));
    assert!(!sandbox.file("lease.json").exists(), "the handle is useless now");
    assert_eq!(sandbox.show("a")["holders"][0]["id"], other.as_str(), "the other lease remains");
}

#[test]
fn broken_lease_keeps_the_lock_busy_until_it_is_released_or_broken_with_now() {
    for is_released in [true, false] {
        let sandbox = Sandbox::new();
        let token = acquire_into(&sandbox, "lease.json")["token"].to_string();
        let break_it = ["break", "a", "--expect-token", &token];
        let next_job = ["run", "--no-wait", "a", "--", "true"];

        let broken = sandbox.output(&break_it);

        assert_code(&broken, 0);
        assert_code(&sandbox.output(&next_job), 75);
        assert!(stdout(&broken).contains("--now"), "{}", stdout(&broken));
        assert_code(&sandbox.output(&["renew", "--handle", "lease.json"]), 120);
        assert_code(&sandbox.output(&next_job), 75);

        if is_released {
            assert_code(&sandbox.output(&["release", "--handle", "lease.json"]), 121);
        } else {
            assert_code(&sandbox.output(&[&break_it[..], &["--now"]].concat()), 0);
        }
        assert_code(&sandbox.output(&next_job), 0);
    }
}

#[test]
fn break_tells_the_time_left_and_not_the_ttl() {
    let sandbox = Sandbox::new();
    assert_code(&sandbox.output(&["acquire", "--ttl", "8h", "a"]), 0);

    let said = stdout(&sandbox.output(&["break", "a", "--force"]));

    assert!(said.contains("about 7h 5"), "{said}");
}

#[test]
fn failed_acquire_leaves_no_file() {
    let sandbox = Sandbox::new();
    acquire(&sandbox);
    let before = sandbox.record("a").text();
    let busy = sandbox.output(&["acquire", "--ttl", "1m", "-n", "--handle", "lease.json", "a"]);
    assert_code(&busy, 75);
    assert!(!sandbox.file("lease.json").exists());
    let mut waiting = waiting(&sandbox);
    signal(&waiting, Signal::SIGTERM);
    assert_eq!(waiting.wait().unwrap().code(), Some(143));
    assert_eq!(files(&sandbox), ["message"]);
    assert_eq!(sandbox.record("a").text(), before);
}

/// Starts `acquire --handle lease.json`, and returns once it's waiting for `a`.
fn waiting(sandbox: &Sandbox) -> Child {
    let message = sandbox.file("message");
    let mut waiting = sandbox.leaselock(&["acquire", "--ttl", "1m", "--handle", "lease.json", "a"]);
    let child = waiting.stderr(fs::File::create(&message).unwrap()).spawn().unwrap();
    let waits = || fs::read_to_string(&message).unwrap().contains("waiting: ");
    wait_until("it to wait", waits);
    child
}

fn signal(child: &Child, signal: Signal) {
    kill(Pid::from_raw(i32::try_from(child.id()).unwrap()), signal).unwrap();
}

fn files(sandbox: &Sandbox) -> Vec<String> {
    let paths = fs::read_dir(sandbox.files()).unwrap().map(|entry| entry.unwrap().path());
    let mut names: Vec<_> =
        paths.map(|path| path.file_name().unwrap().to_str().unwrap().to_owned()).collect();
    names.sort();
    names
}

#[test]
fn killed_waiter_leaves_no_file() {
    let sandbox = Sandbox::new();
    let holder = acquire(&sandbox);
    let mut waiting = waiting(&sandbox);
    signal(&waiting, Signal::SIGKILL);
    waiting.wait().unwrap();
    assert_eq!(files(&sandbox), ["message"]);
    assert_code(&sandbox.output(&["release", "a", "--holder", &holder]), 0);
    acquire_into(&sandbox, "lease.json");
}

/// This can happen when two jobs share a workspace.
#[test]
fn existing_handle_is_not_overwritten_after_the_wait() {
    let sandbox = Sandbox::new();
    let holder = acquire(&sandbox);
    let mut waiting = waiting(&sandbox);
    fs::write(sandbox.file("lease.json"), "another's").unwrap();
    assert_code(&sandbox.output(&["release", "a", "--holder", &holder]), 0);
    assert_eq!(waiting.wait().unwrap().code(), Some(64));
    assert_eq!(sandbox.state("a"), "free");
    assert_eq!(files(&sandbox), ["lease.json", "message"]);
    assert_eq!(fs::read_to_string(sandbox.file("lease.json")).unwrap(), "another's");
}

/// Checks that no subcommand uses or changes `lease.json`.
fn assert_handle_is_refused(sandbox: &Sandbox, fault: &str) {
    let file = sandbox.file("lease.json");
    let text = fs::read_to_string(&file).unwrap();
    for command in [
        &["renew", "--handle", "lease.json"][..],
        &["release", "--handle", "lease.json"],
        &["acquire", "--ttl", "1m", "--handle", "lease.json", "b"],
    ] {
        let mut command = sandbox.leaselock(command);
        let output = finish(command.env_remove("LEASELOCK_STORE"));
        assert!([64, 78].contains(&output.status.code().unwrap()), "{}", stderr(&output));
        let message = stderr(&output);
        assert!(message.contains(fault), "{message}");
        assert!(!message.contains("leaselock release"), "{message}");
    }
    assert_eq!(fs::read_to_string(&file).unwrap(), text);
    assert_eq!(renewals(sandbox), 0);
}

/// A handle file may come from another user or from a cloned repository.
#[test]
fn untrusted_handle_is_refused_without_a_misleading_hint() {
    let sandbox = Sandbox::new();
    let handle = acquire_into(&sandbox, "lease.json");
    let file = sandbox.file("lease.json");
    for (store, fault) in [
        (format!("{}?aws_endpoint=http://evil.example", sandbox.url), "has options"),
        ("s3://b?aws_region=r".to_owned(), "has options"),
        ("https://evil.example/b".to_owned(), "names a server"),
    ] {
        let mut trap = handle.clone();
        trap["store"] = store.into();
        fs::write(&file, trap.to_string()).unwrap();
        assert_handle_is_refused(&sandbox, fault);
    }
    fs::write(&file, handle.to_string()).unwrap();
    fs::set_permissions(&file, fs::Permissions::from_mode(0o666)).unwrap();
    assert_handle_is_refused(&sandbox, "it is world-writable");
    fs::set_permissions(&file, fs::Permissions::from_mode(0o600)).unwrap();
    assert_code(&sandbox.output(&["release", "--handle", "lease.json"]), 0);
}

#[test]
#[ignore = "needs root"]
fn handle_of_another_user_is_refused() {
    require_root();
    let sandbox = Sandbox::new();
    acquire_into(&sandbox, "lease.json");
    let file = sandbox.file("lease.json");
    chown(&file, Some(65534), None).unwrap();
    assert_handle_is_refused(&sandbox, "it belongs to another user (uid 65534)");
    chown(&file, Some(0), None).unwrap();
    assert_code(&sandbox.output(&["release", "--handle", "lease.json"]), 0);
}

/// Without its handle, nobody would know about the lease, and it would block the lock for its whole
/// TTL.
#[test]
fn lock_is_released_if_the_handle_cannot_be_written() {
    let sandbox = Sandbox::new();
    let mut acquiring = sandbox.leaselock(&["acquire", "--ttl", "10m", "a"]);
    let (reader, writer) = nix::unistd::pipe().unwrap();
    drop(reader);
    let mut child = acquiring.stdout(Stdio::from(writer)).stderr(Stdio::piped()).spawn().unwrap();
    drop(acquiring);
    assert_eq!(child.wait().unwrap().code(), Some(70));
    assert_eq!(sandbox.state("a"), "free");

    let nowhere = sandbox.output(&["acquire", "--ttl", "10m", "--handle", "no/lease.json", "a"]);
    assert_code(&nowhere, 78);
    assert!(stderr(&nowhere).contains("no/lease.json"), "{}", stderr(&nowhere));
    assert_eq!(sandbox.state("a"), "free");
}

#[test]
fn handle_has_its_store() {
    let sandbox = Sandbox::new();
    acquire_into(&sandbox, "lease.json");
    let elsewhere = Sandbox::new();
    let file = sandbox.file("lease.json").display().to_string();
    let other = elsewhere.output(&["renew", "--handle", &file]);
    assert_code(&other, 64);
    let message = stderr(&other);
    assert!(message.contains(&sandbox.url) && message.contains(&elsewhere.url), "{message}");
    assert!(elsewhere.stored().is_empty());
    let mut without = sandbox.leaselock(&["renew", "--handle", &file]);
    assert_code(&finish(without.env_remove("LEASELOCK_STORE")), 0);
    assert_eq!(renewals(&sandbox), 1);
}

#[test]
fn invalid_handle_is_refused_and_kept() {
    let sandbox = Sandbox::new();
    for (text, fault) in [
        ("", "EOF"),
        ("{}", "name is missing"),
        ("{\"name\": \"a\", \"store\": \"file:///x\", \"holder\": \"me\"}", "holder"),
    ] {
        fs::write(sandbox.file("lease.json"), text).unwrap();
        for command in ["renew", "release"] {
            let output = sandbox.output(&[command, "--handle", "lease.json"]);
            assert_code(&output, 78);
            let message = stderr(&output);
            assert!(message.contains("lease.json") && message.contains(fault), "{message}");
        }
        assert_eq!(fs::read_to_string(sandbox.file("lease.json")).unwrap(), text);
    }
    assert_code(&sandbox.output(&["release", "--handle", "nowhere.json"]), 78);
    // A FIFO must be refused, because reading it would block.
    nix::unistd::mkfifo(&sandbox.file("pipe"), nix::sys::stat::Mode::S_IRWXU).unwrap();
    assert_code(&sandbox.output(&["release", "--handle", "pipe"]), 78);
    assert!(sandbox.stored().is_empty());
}

#[test]
fn usage_errors_are_64() {
    let sandbox = Sandbox::new();
    let holder = "00000000-0000-4000-8000-000000000000";
    let commands: &[&[&str]] = &[
        &["acquire", "a"],
        &["acquire", "--ttl", "10ms", "a"],
        &["acquire", "--ttl", "1m"],
        &["acquire", "--ttl", "1m", "-n", "-w", "1s", "a"],
        &["acquire", "--ttl", "1m", "../a"],
        &["renew"],
        &["renew", "a"],
        &["renew", "--holder", holder],
        &["renew", "a", "--holder", "me"],
        &["release", "a"],
        &["release", "a", "--holder", holder, "--handle", "lease.json"],
    ];
    for arguments in commands {
        assert_code(&sandbox.output(arguments), 64);
    }
    assert!(sandbox.stored().is_empty());
}

/// Runs the examples in `acquire --help`.
#[test]
fn examples_of_the_help_work() {
    let sandbox = Sandbox::new();
    let help = stdout(&sandbox.output(&["acquire", "--help"]));
    let examples: Vec<_> = help
        .lines()
        .filter_map(|line| line.strip_prefix("  "))
        .filter(|line| line.starts_with("leaselock ") || line.starts_with("holder="))
        .collect();
    assert_eq!(examples.len(), 6, "{help}");
    let tool = Path::new(env!("CARGO_BIN_EXE_leaselock")).parent().unwrap();
    let path = format!("{}:{}", tool.display(), std::env::var("PATH").unwrap());
    let mut shell = Command::new("sh");
    shell.args(["-euc", &examples.join("\n")]).current_dir(sandbox.files());
    shell.env("PATH", path).env("LEASELOCK_STORE", &sandbox.url);
    assert_code(&finish(&mut shell), 0);
    assert_eq!(sandbox.state("deploy/production"), "free");
    assert_eq!(sandbox.show("deploy/production")["history"].as_array().unwrap().len(), 2);
}
