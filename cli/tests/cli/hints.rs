//! Tests for the hints that tell a new user what to do next.

use std::fs;
use std::io::{BufRead, BufReader};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::Stdio;

use crate::support::{Sandbox, assert_code, stderr, stdout};

/// Runs the CLI with the words of `line`, and checks that it exits with `code` and prints
/// `expected`. Returns stdout followed by stderr.
#[track_caller]
fn says(sandbox: &Sandbox, line: &str, code: i32, expected: &str) -> String {
    let output = sandbox.output(&line.split(' ').collect::<Vec<_>>());
    assert_code(&output, code);
    let text = stdout(&output) + &stderr(&output);
    assert!(text.contains(expected), "{line}: {text}");
    text
}

#[test]
fn show_and_ls_know_keys() {
    let sandbox = Sandbox::new();
    says(&sandbox, "run --once --retention 60d night -- true", 0, "");
    says(&sandbox, "show night", 0, " 60days\n");
    says(&sandbox, "history night", 0, "succeeded");
    says(&sandbox, "ls", 0, "1 --once key (add --all)");
    says(&sandbox, "ls --once", 0, "\nnight  succeeded ");
    assert_eq!(sandbox.state("night"), "done");
}

#[test]
fn forget_without_a_terminal_offers_the_token_of_the_success() {
    let sandbox = Sandbox::new();
    let run = "-q run --once-per @daily --timezone UTC night -- printenv LEASELOCK_TOKEN";
    let token = says(&sandbox, run, 0, "");
    says(&sandbox, "run night -- true", 0, "");
    let option = format!("--expect-token {}", token.trim());
    says(&sandbox, "forget night", 64, &option);
    says(&sandbox, &format!("forget {option} night"), 0, "forgotten");
}

#[test]
fn hinted_commands_have_the_real_name_quoted() {
    let sandbox = Sandbox::new();
    let failing = "run --once --max-attempts 1 it's -- false";
    says(&sandbox, failing, 1, "");
    says(&sandbox, failing, 123, r"`leaselock forget 'it'\''s'`");

    says(&sandbox, "run --once (done) -- true", 0, "");
    says(&sandbox, "break --force (done)", 1, "`leaselock forget '(done)'`");
    says(&sandbox, "break -- -a", 64, "`leaselock show -- -a`");
    says(&sandbox, "acquire --ttl 1h a!", 0, "");
    says(&sandbox, "break --expect-token 1 a!", 1, "`leaselock show 'a!'`");

    let leaving_work =
        ["run", "--once", "--kill-grace=100ms", "b!", "--", "sh", "-c", "tail -f /dev/null &"];
    let output = sandbox.output(&leaving_work);
    assert!(stderr(&output).contains("`leaselock forget 'b!'`"), "{output:?}");
}

#[test]
fn limited_wait_says_that_it_gave_up() {
    let sandbox = Sandbox::new();
    says(&sandbox, "acquire --ttl 1h a", 0, "");
    says(&sandbox, "run --wait 2s a -- true", 75, "gave up after 2s: a is held");
    says(&sandbox, "acquire --ttl 1h --wait 2s a", 75, "gave up after 2s: a is held");
}

#[test]
fn timeout_is_refused_because_it_has_two_meanings() {
    let sandbox = Sandbox::new();
    for line in ["run --timeout 1s a -- true", "run --timeout=1s a true", "hold --timeout 1s a"] {
        says(&sandbox, line, 64, "--wait limits the wait for a lock, and `run --max-hold`");
    }
}

#[test]
fn options_for_pacing_and_past_periods_point_to_a_plain_run() {
    let sandbox = Sandbox::new();
    for line in ["each --delay 0.2 a -- true", "each --rate=5 a -- true", "run --rate 5 a true"] {
        says(&sandbox, line, 64, "`leaselock run pace/NAME -- sleep 0.2`");
    }
    says(&sandbox, "run --once-per @daily --period 2027-01-05 a -- true", 64, "its date");
}

#[test]
fn unknown_option_gets_a_tip_only_for_a_slip() {
    let sandbox = Sandbox::new();
    for (line, wrong_guess) in [
        ("run --force a -- true", "--once"),
        ("each --once-per @daily a -- true", "--owner"),
        ("elect --no-wait a -- true", "-- --no-wait"),
        ("show --xyz a", "-- --xyz"),
        ("--force run a -- true", "--once"),
    ] {
        let text = says(&sandbox, line, 64, "unexpected argument");
        assert!(!text.contains("tip:") && !text.contains(wrong_guess), "{line}: {text}");
    }
    says(&sandbox, "run --tll 5s a -- true", 64, "'--ttl'");
    says(&sandbox, "run --skip a -- true", 64, "'--skip-if-busy'");
    says(&sandbox, "--ttl 5s run a -- true", 64, "'run --ttl' exists");
    says(&sandbox, "escape --xyz", 64, "'-- --xyz'");
}

#[test]
fn unknown_command_gets_a_tip_only_for_a_slip() {
    let sandbox = Sandbox::new();
    for (line, expected) in [
        ("backup -- ./job.sh", "`leaselock run LOCK -- CMD`"),
        ("backup", "unrecognized subcommand"),
        ("pause nightly", "`leaselock acquire "),
    ] {
        let text = says(&sandbox, line, 64, expected);
        assert!(!text.contains("tip:"), "{line}: {text}");
    }
    says(&sandbox, "runn a -- true", 64, "'run'");
    says(&sandbox, "hist a", 64, "'history'");
}

#[test]
fn run_says_that_each_call_makes_one_attempt() {
    let sandbox = Sandbox::new();
    let line = "run --once --max-attempts 2 a -- false";
    says(&sandbox, line, 1, "attempt 1 of 2 did not succeed; call again");
    says(&sandbox, line, 1, "attempt 2 of 2 did not succeed; no attempts are left");
    says(&sandbox, line, 123, "gave up");

    for line in ["-q run --once --max-attempts 2 b -- false", "run --once c -- false"] {
        assert_eq!(says(&sandbox, line, 1, ""), "");
    }
}

#[test]
fn bash_completes_the_program_after_the_dashes() {
    let script = stdout(&Sandbox::new().output(&["completions", "bash"]));
    for (line, word, expected) in [("run a --", "ech", "echo"), ("run a", "--tt", "--ttl")] {
        let completion = format!(
            r#"COMP_WORDS=(leaselock {line} {word}); COMP_CWORD=$((${{#COMP_WORDS[@]}} - 1))
            _leaselock_or_program leaselock {word} {}; printf '%s\n' "${{COMPREPLY[@]}}""#,
            line.rsplit(' ').next().unwrap()
        );
        let file = tempfile::NamedTempFile::new().unwrap();
        fs::write(&file, format!("{script}\n{completion}")).unwrap();
        let output = std::process::Command::new("bash").arg(file.path()).output().unwrap();
        assert!(stdout(&output).lines().any(|found| found == expected), "{output:?}");
    }
}

#[test]
fn break_warns_of_libraries_and_a_loss_names_its_lock_once() {
    let sandbox = Sandbox::new();
    says(&sandbox, "acquire --ttl 1h --handle lease.json orders", 0, "");
    says(&sandbox, "break --force orders", 0, "a library may keep running");
    for (line, code) in [("renew --handle lease.json", 120), ("release --handle lease.json", 121)] {
        let text = says(&sandbox, line, code, "broken");
        assert_eq!(text.matches("orders").count(), 1, "{text}");
    }
    says(&sandbox, "acquire --ttl 1h stock", 0, "");
    says(&sandbox, "break --force --now stock", 0, "a library, it may keep running");
}

#[test]
fn line_for_flock_leads_to_its_page() {
    let sandbox = Sandbox::new();
    let page = "docs/tasks/migrating.md";
    assert!(Path::new(env!("CARGO_MANIFEST_DIR")).join("..").join(page).exists());

    for line in [
        "run -n /run/job.pid -- pwd",
        "run -n /run/job.lock pwd",
        "run -w 10 /var/lock/job -c pwd",
        "run -n /run/job.lck -c ./job",
        "run -n /run/job.lck --command ./job",
        "run -xn job pwd",
        "--nonblock /tmp/job.lock pwd",
        "flock job pwd",
    ] {
        says(&sandbox, line, 64, page);
    }
}

#[test]
fn other_mistakes_are_not_blamed_on_flock() {
    let sandbox = Sandbox::new();
    for line in [
        "run -n job sh -c true",
        "run --tll 5s job -- rm -x /run/job.lock",
        "run --once /data/a.csv -- true",
        "run --once-per 1d --timezone UTC /data/a.csv -- true",
    ] {
        let text = says(&sandbox, line, 64, "");
        assert!(!text.contains("flock"), "{line}: {text}");
    }
}

#[test]
fn path_of_a_file_as_a_key_leads_to_escape() {
    let sandbox = Sandbox::new();
    for key in ["/data/a.csv", "./a.csv", "load//data/a.csv"] {
        says(&sandbox, &format!("run --once {key} -- true"), 64, "escape`");
    }
}

#[test]
fn guesses_at_freeing_a_lock_lead_to_break() {
    let sandbox = Sandbox::new();
    for line in ["release a", "release --force a", "unlock a", "force-unlock a"] {
        says(&sandbox, line, 64, "`leaselock break` frees");
    }
}

#[test]
fn hints_lead_from_a_path_to_a_working_store() {
    let sandbox = Sandbox::new();
    let url = format!("{}/new", sandbox.url);
    let run = |store: &str| format!("--store {store} run a -- true");
    says(&sandbox, &run("/var/locks"), 64, "write file:///var/locks");
    says(&sandbox, &run("/tmp/tmp.Np7ND1m6ab"), 64, "write file:// before its absolute path");
    let hint = says(&sandbox, &run(&url), 78, "`leaselock ");
    let command = hint.split('`').nth(1).unwrap().replace('\'', "");
    says(&sandbox, &command["leaselock ".len()..], 0, &url);
    says(&sandbox, &run(&url), 0, "");
}

#[test]
fn missing_dashes_are_shown_in_their_place() {
    let sandbox = Sandbox::new();
    says(&sandbox, "run x ./job.sh", 64, "before the command: leaselock run x -- ./job.sh\n");
    says(&sandbox, "elect --ttl 5s x ./job.sh", 64, "leaselock … -- ./job.sh\n");
    let text = says(&sandbox, "run x python3 job.py --fast", 64, "x -- python3 job.py --fast\n");
    assert!(!text.contains("-- --fast"), "{text}");
    says(&sandbox, "run --tll 5s x ./job.sh", 64, "--tll");
}

#[test]
fn name_of_another_kind_has_a_way_out() {
    let sandbox = Sandbox::new();
    says(&sandbox, "run job -- true", 0, "");
    for line in ["run --shared job -- true", "resize job 4"] {
        let text = says(&sandbox, line, 64, "choose another name");
        assert!(text.contains("is a lock, not") && text.contains("hold both until"), "{text}");
    }
}

#[test]
fn line_for_a_shell_leads_to_one_that_notices_every_failure() {
    let hint = "no shell runs the command: use bash -euo pipefail -c";
    for command in ["true&&true", "cd /app", "source env.sh", "export A=1"] {
        says(&Sandbox::new(), &format!("run x -- {command}"), 127, hint);
    }
    says(&Sandbox::new(), "run x -- . env.sh", 126, hint);
}

#[test]
fn program_that_is_not_found_gets_the_likely_reason() {
    let sandbox = Sandbox::new();
    for (name, text) in [("crlf.sh", "#!/bin/sh\r\n"), ("job.py", "#!/no/python\n")] {
        fs::write(sandbox.file(name), text).unwrap();
        fs::set_permissions(sandbox.file(name), fs::Permissions::from_mode(0o755)).unwrap();
    }
    says(&sandbox, "run x -- ./crlf.sh", 127, "interpreter is missing: its lines end with CRLF");
    says(&sandbox, "run x -- ./job.py", 127, "asks for \"/no/python\"");
    says(&sandbox, "run x -- job.py", 127, "write ./job.py");
    says(&sandbox, "run x -- FOO=/a ./job.py", 127, "`env`");
    says(&sandbox, "run x -- ./day=1/job", 127, "(os error 2)\n");
}

#[test]
fn words_of_other_tools_lead_to_ours() {
    let sandbox = Sandbox::new();
    for (line, ours) in [
        ("once a -- true", "run --once KEY"),
        ("logs a", "`history LOCK`"),
        ("run --once-per @daily --tz=UTC a -- true", "--timezone"),
        ("run --once-per @daily --zone UTC a -- true", "--timezone"),
        ("run --retries 3 a -- true", "--max-attempts"),
        ("each -P4 a -- true", "--jobs"),
        ("run --region eu-west-1 a -- true", "--store-option aws_region="),
        ("--endpoint-url=http://localhost:9000 ls", "--store-option aws_endpoint="),
        ("ls --account-name team", "--store-option azure_storage_account_name="),
        ("ls --sas-token x", "environment variable"),
        ("ls --bucket locks", "--store s3://"),
        ("show a logs", "unexpected argument"),
    ] {
        says(&sandbox, line, 64, ours);
    }
}

#[test]
fn file_after_a_format_of_status_leads_to_a_redirection() {
    let sandbox = Sandbox::new();
    says(&sandbox, "status --html out.html", 64, "write >out.html");
    says(&sandbox, "status --prometheus /var/jobs.prom", 64, "write >/var/jobs.prom");

    says(&sandbox, "run --once-per 3650d --timezone UTC out.html -- true", 0, "");
    says(&sandbox, "status --html out.html", 0, "<table");
}

#[test]
fn address_of_an_unknown_provider_leads_to_the_endpoint() {
    let line = "--store https://locks.fra1.provider.test show x";
    let text = says(&Sandbox::new(), line, 64, "its host is not recognised");
    assert!(text.contains("s3://BUCKET/PREFIX?aws_endpoint=https://HOST"), "{text}");
}

#[test]
fn address_of_azurite_leads_to_its_option() {
    for address in [
        "http://127.0.0.1:10000",
        "https://localhost:4711/devstoreaccount1/locks",
        "http://devstoreaccount1.blob.localhost:4711/locks",
        "http://azurite:4711/team/locks",
    ] {
        let line = format!("--store {address} show x");
        says(&Sandbox::new(), &line, 64, "az://CONTAINER/PREFIX?azure_storage_use_emulator=true");
    }
}

#[test]
fn url_with_one_slash_is_corrected() {
    says(&Sandbox::new(), "--store s3:/locks/demo show x", 64, "write s3://locks/demo\n");
}

#[test]
fn first_waiting_line_names_a_wrong_port() {
    let url = "s3://b?aws_endpoint=http://127.0.0.1:1&allow_http=true&aws_skip_signature=true";
    let sandbox = Sandbox::new();
    let run = ["run", "--wait", "2m", "x", "--", "true"];
    for (arguments, start) in [(&run[..], "waiting"), (&["ls"], "retrying for up to 30s")] {
        let mut command = sandbox.leaselock(&[&["--store", url], arguments].concat());
        let mut child = command.stderr(Stdio::piped()).spawn().unwrap();

        let mut line = String::new();
        BufReader::new(child.stderr.take().unwrap()).read_line(&mut line).unwrap();
        child.kill().unwrap();
        child.wait().unwrap();

        assert!(
            line.contains(&format!("{start}: no connection to 127.0.0.1:1: nothing listens")),
            "{line}"
        );
    }
}
