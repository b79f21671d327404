//! Tests for durations, schedules and names as other programs write them.

use leaselock_test_support::emulators::Backend;

use crate::support::{Running, Sandbox, assert_code, finish, leaselock, stderr, stdout, unfolded};

#[test]
fn capital_m_is_refused_in_every_option_variable_and_key() {
    let sandbox = Sandbox::new();
    for option in ["--max-hold", "--wait", "--retention", "--retry-after", "--max-pause"] {
        let output = sandbox.output(&["run", "--once", option, "10M", "a", "--", "true"]);
        assert_code(&output, 64);
        assert!(stderr(&output).contains("10months"), "{}", stderr(&output));
    }
    assert_code(&sandbox.output(&["each", "--retention", "10M", "a", "--", "true"]), 64);
    assert_code(&sandbox.output(&["prune", "--older-than", "10M", "a"]), 64);
    assert_code(&sandbox.output(&["ls", "--since", "1h 30M"]), 64);

    let run = || sandbox.leaselock(&["run", "a", "--", "true"]);
    assert_code(&finish(run().env("LEASELOCK_WAIT", "5M")), 78);
    std::fs::write(sandbox.file("leaselock.toml"), "wait = '5M'").unwrap();
    assert_code(&finish(run().env("LEASELOCK_CONFIG", sandbox.file("leaselock.toml"))), 78);
    assert_eq!(sandbox.stored(), [""; 0]);
}

#[test]
#[ignore = "needs an emulator"]
fn store_options_take_the_same_durations() {
    let sandbox = Sandbox::new();
    for backend in [Backend::Minio, Backend::Azurite, Backend::Gcs] {
        let url = backend.fresh_url();
        for (option, code) in [("timeout=PT10M", 0), ("timeout=10M", 64), ("read_timeout=1M", 64)] {
            let mut command = leaselock(url.as_str(), sandbox.files());
            assert_code(&finish(command.args(["ls", "--store-option", option])), code);
        }
    }
}

#[test]
fn iso_duration_has_its_length() {
    let sandbox = Sandbox::new();

    assert_code(&sandbox.output(&["acquire", "--ttl", "PT10M", "a"]), 0);

    assert_eq!(sandbox.show("a")["holders"][0]["ttl_ms"], 600_000);
}

#[test]
fn forever_is_accepted_only_where_it_is_the_default() {
    let sandbox = Sandbox::new();
    for (option, code) in [
        ("--wait", 0),
        ("--max-hold", 0),
        ("--retention", 0),
        ("--ttl", 64),
        ("--retry-after", 64),
        ("--kill-grace", 64),
        ("--max-pause", 64),
    ] {
        let output =
            sandbox.output(&["run", "--once", option, "forever", &option[2..], "--", "true"]);
        assert_code(&output, code);
    }
    let each = ["each", "--retention", "forever", "--max-hold", "forever", "b", "--", "true"];
    let mut each = sandbox.leaselock(&each);
    std::fs::write(sandbox.file("list"), "item\n").unwrap();
    assert!(
        each.stdin(std::fs::File::open(sandbox.file("list")).unwrap()).status().unwrap().success()
    );
}

#[test]
fn forever_overrides_a_configured_wait() {
    let sandbox = Sandbox::new();
    let holder = sandbox.output(&["acquire", "--ttl", "1h", "a"]);
    std::fs::write(sandbox.file("leaselock.toml"), "wait = '0s'").unwrap();
    let run = |options: &[&str]| {
        let mut command = sandbox.leaselock(&[&["run"], options, &["a", "--", "true"]].concat());
        command.env("LEASELOCK_CONFIG", sandbox.file("leaselock.toml"));
        command
    };
    assert_code(&finish(&mut run(&[])), 75);

    let waiters = [
        Running::start(run(&["--fair", "--wait", "forever"]).env("LEASELOCK_WAIT", "0s")),
        Running::start(run(&["--fair"]).env("LEASELOCK_WAIT", "forever")),
    ];
    sandbox.wait_for_waiters("a", 2);
    assert_code(&sandbox.output(&["release", "a", "--holder", stdout(&holder).trim()]), 0);

    for waiter in waiters {
        assert_code(&waiter.output(), 0);
    }
}

#[test]
fn translated_schedule_is_stored_in_our_syntax() {
    let sandbox = Sandbox::new();

    let schedule = "CRON_TZ=Asia/Tokyo 0 22-2 * * *";
    assert_code(&sandbox.output(&["run", "--once-per", schedule, "a", "--", "true"]), 0);

    let shown = unfolded(&sandbox.output(&["show", "a"]));
    assert!(shown.contains("0 22-23,0-2 * * * (Asia/Tokyo)"), "{shown}");
}

on_every_store!(names_of_ci_workflows_are_locked_and_listed);

fn names_of_ci_workflows_are_locked_and_listed(backend: Backend) {
    let (url, sandbox) = (backend.fresh_url(), Sandbox::new());
    let succeed = |arguments: &[&str]| {
        let output =
            finish(leaselock(url.as_str(), sandbox.files()).arg("--no-check").args(arguments));
        assert_code(&output, 0);
        stdout(&output)
    };

    for (name, starts) in [
        (".NET-refs/heads/main", &[".N", ".NET-refs/", ".NET-refs/heads/m"][..]),
        ("ci/.github/..x", &["ci/.", "ci/.github/.", "ci/.github/.."]),
        (".well-known/acme-challenge/a", &[".well-known/acme-challenge/"]),
        ("⚙\u{fe0f} Build-refs/heads/main", &["⚙", "⚙\u{fe0f} Build-refs/"]),
        ("👩🏽\u{200d}💻 1\u{fe0f}\u{20e3}", &["👩"]),
    ] {
        succeed(&["run", "--once", name, "--", "true"]);

        for start in starts {
            assert_eq!(succeed(&["ls", "--names", start]), format!("{name}\n"), "{start}");
        }
        let status = succeed(&["status", "--json", "--succeeded-within", "1h", name]);
        assert_eq!(serde_json::from_str::<serde_json::Value>(&status).unwrap()["name"], name);
    }
}
