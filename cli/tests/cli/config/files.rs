//! Tests which config file is read, and that untrusted files are refused.

use std::fs;
use std::os::unix::fs::{PermissionsExt, chown, lchown, symlink};
use std::process::Command;

use nix::unistd::geteuid;

use super::{Home, setting, write};
use crate::support::{assert_code, finish, require_root, stderr, without_configuration};

/// Returns the configured TTL. Each file sets a different one, so this shows which was read.
fn ttl(command: &mut Command) -> String {
    let [value, _] = setting(command, "ttl");
    value
}

/// Otherwise a cloned repository could choose which server gets the user's credentials.
#[test]
fn file_in_the_current_directory_counts_only_if_it_is_named() {
    let home = Home::new();
    write(&home.project().join("leaselock.toml"), "ttl = '11s'");
    assert_eq!(ttl(&mut home.leaselock(&[])), "30s");
    assert_eq!(ttl(&mut home.leaselock(&["--config", "leaselock.toml"])), "11s");
}

#[test]
fn users_file_is_in_the_configuration_directory() {
    let home = Home::new();
    home.write("ttl = '11s'");
    assert_eq!(ttl(&mut home.leaselock(&[])), "11s");
    let elsewhere = home.path().join("elsewhere");
    write(&elsewhere.join("leaselock/leaselock.toml"), "ttl = '12s'");
    assert_eq!(ttl(home.leaselock(&[]).env("XDG_CONFIG_HOME", elsewhere)), "12s");
}

#[test]
fn named_file_is_read_alone_and_an_empty_name_reads_none() {
    let home = Home::new();
    home.write("ttl = '11s'\nowner = 'user'");
    let named = write(&home.path().join("named.toml"), "ttl = '12s'");
    let named = named.to_str().unwrap();
    assert_eq!(ttl(&mut home.leaselock(&["--config", named])), "12s");
    assert_eq!(setting(&mut home.leaselock(&["--config", named]), "owner")[1], "default");
    assert_eq!(ttl(home.leaselock(&[]).env("LEASELOCK_CONFIG", "../named.toml")), "12s");
    assert_eq!(ttl(home.leaselock(&["--config", ""]).env("LEASELOCK_CONFIG", named)), "30s");
    assert_eq!(ttl(home.leaselock(&[]).env("LEASELOCK_CONFIG", "")), "30s");
    let output = home.output(&["--config", "absent.toml", "ls"]);
    assert_code(&output, 78);
    assert!(stderr(&output).contains("cannot read absent.toml"), "{}", stderr(&output));
}

#[test]
fn unreadable_file_is_78() {
    let home = Home::new();
    let file = home.write("");
    fs::remove_file(&file).unwrap();
    let refused_to = |command: &mut Command, message: &str| {
        let output = finish(command.arg("ls"));
        assert_code(&output, 78);
        let printed = stderr(&output);
        assert!(printed.contains("leaselock.toml") && printed.contains(message), "{printed}");
        assert!(printed.contains("hint:"), "{printed}");
    };
    let refused = |message: &str| refused_to(&mut home.leaselock(&[]), message);
    fs::create_dir(&file).unwrap();
    refused("it is not a file");
    fs::remove_dir(&file).unwrap();
    nix::unistd::mkfifo(&file, nix::sys::stat::Mode::S_IRWXU).unwrap();
    refused("it is not a file");
    fs::remove_file(&file).unwrap();
    symlink("nowhere", &file).unwrap();
    refused("No such file");
    fs::remove_file(&file).unwrap();
    fs::write(&file, b"owner = '\xff'").unwrap();
    refused("UTF-8");
    fs::set_permissions(&file, fs::Permissions::from_mode(0o000)).unwrap();
    refused_to(&mut as_anybody(&home, "exec \"$0\" \"$@\""), "Permission denied");
}

/// Returns a command that runs `script` as a non-root user who owns `home`. `$0` is leaselock.
fn as_anybody(home: &Home, script: &str) -> Command {
    let program = home.path().join("program");
    fs::copy(env!("CARGO_BIN_EXE_leaselock"), &program).unwrap();
    let mut command = Command::new("sh");
    if geteuid().is_root() {
        let given = Command::new("chown").arg("-R").arg("65534").arg(home.path()).status().unwrap();
        assert!(given.success());
        command = Command::new("setpriv");
        command.args(["--reuid=65534", "--regid=65534", "--clear-groups", "sh"]);
    }
    command.args(["-c", script]).arg(program);
    without_configuration(&mut command);
    command.env("HOME", home.path()).env_remove("LEASELOCK_CONFIG").env_remove("XDG_CONFIG_HOME");
    command.current_dir(home.project());
    command
}

/// Silently ignoring an inaccessible config file could make us take the lock in the wrong store.
#[test]
fn unreadable_directory_is_78() {
    for hidden in [".config/leaselock", ".config"] {
        let home = Home::new();
        home.write("ttl = '11s'");
        let mut command = as_anybody(&home, "chmod 0 \"$HIDDEN\" && exec \"$0\" ls");
        let output = finish(command.env("HIDDEN", home.path().join(hidden)));
        Command::new("chmod").arg("700").arg(home.path().join(hidden)).status().unwrap();
        assert_code(&output, 78);
        let printed = stderr(&output);
        assert!(
            printed.contains("Permission denied") && printed.contains("--config"),
            "{hidden}: {printed}"
        );
    }
}

#[test]
fn impossible_directories_have_no_file() {
    let home = Home::new();
    // Services often run with a `HOME` like these.
    assert_eq!(ttl(home.leaselock(&[]).env("HOME", "/dev/null")), "30s");
    assert_eq!(ttl(home.leaselock(&[]).env("HOME", "/nonexistent")), "30s");
    // With a relative `HOME`, a file in the project could pass for the user's own config.
    write(&home.project().join(".config/leaselock/leaselock.toml"), "ttl = '11s'");
    assert_eq!(ttl(home.leaselock(&[]).env("HOME", ".")), "30s");
}

#[track_caller]
fn assert_untrusted(mut command: Command, fault: &str) {
    let output = finish(command.args(["run", "etl", "--", "touch", "ran"]));
    assert_code(&output, 78);
    let printed = stderr(&output);
    assert!(printed.contains("refusing") && printed.contains(fault), "{printed}");
    assert!(printed.contains("leaselock.toml if you trust it"), "{printed}");
}

#[test]
fn world_writable_file_is_refused_unless_it_is_named() {
    let home = Home::new();
    let file = home.write(&format!("ttl = '11s'\nstore = {:?}", home.store()));
    fs::set_permissions(&file, fs::Permissions::from_mode(0o664)).unwrap();
    assert_eq!(ttl(&mut home.leaselock(&[])), "11s", "the group may write");
    fs::set_permissions(&file, fs::Permissions::from_mode(0o666)).unwrap();
    assert_untrusted(home.leaselock(&[]), "it is world-writable");
    assert_eq!(ttl(&mut home.leaselock(&["--config", file.to_str().unwrap()])), "11s");
    assert_eq!(ttl(&mut home.leaselock(&["--config", ""])), "30s");
    assert!(home.has_no_locks(), "nothing was written");
}

#[test]
#[ignore = "needs root"]
fn file_or_link_of_another_user_is_refused() {
    require_root();
    let home = Home::new();
    let file = home.write("ttl = '11s'");
    chown(&file, Some(65534), None).unwrap();
    assert_untrusted(home.leaselock(&[]), "it belongs to another user (uid 65534)");
    let mut by_sudo = home.leaselock(&[]);
    by_sudo.env("SUDO_UID", "65534");
    assert_untrusted(by_sudo, "it belongs to another user (uid 65534)");
    assert_eq!(ttl(&mut home.leaselock(&["--config", file.to_str().unwrap()])), "11s");
    let own = home.path().join("own.toml");
    fs::rename(&file, &own).unwrap();
    chown(&own, Some(0), None).unwrap();
    symlink(&own, &file).unwrap();
    assert_eq!(ttl(&mut home.leaselock(&[])), "11s", "the user's own link");
    lchown(&file, Some(65534), None).unwrap();
    assert_untrusted(home.leaselock(&[]), "it belongs to another user");
}

#[test]
fn secrets_in_a_readable_file_cause_a_warning() {
    let home = Home::new();
    for (text, has_secrets) in [
        ("store-options.aws_secret_access_key = 's'", true),
        ("store-options.azure_storage_account_key = 's'", true),
        ("store-options.google_service_account_key = 's'", true),
        ("[profile.ci.store-options]\naws_session_token = 's'", true),
        ("store = 's3://b?aws_secret_access_key=s'", true),
        ("store-options = { aws_region = 'r', aws_access_key_id = 'i' }", false),
    ] {
        let file = home.write(text);
        for (mode, is_open) in [(0o600, false), (0o640, true), (0o644, true)] {
            fs::set_permissions(&file, fs::Permissions::from_mode(mode)).unwrap();
            let output = home.output(&["config"]);
            assert_code(&output, 0);
            let printed = stderr(&output);
            let warned =
                printed.contains("can read the secrets in") && printed.contains("chmod 600 ");
            assert_eq!(warned, has_secrets && is_open, "{text}, {mode:o}: {printed}");
            assert_eq!(stderr(&home.output(&["--quiet", "config"])), printed);
        }
    }
}
