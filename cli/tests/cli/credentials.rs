//! Tests that bad credentials, variables and addresses fail quickly, with an error that names the
//! cause.

mod jobs;
mod malformed;
mod plugin_endpoint;

use std::fs;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::process::{Command, Output, Stdio};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use leaselock_test_support::proxy::HEDGE_HEADER;
use nix::time::{ClockId, clock_gettime};
use tempfile::TempDir;

use crate::container::first_process;
use crate::support::{Sandbox, assert_code, boot, finish, stderr, under};

/// Below the 30 s that retrying a permanent error would take, but with slack for a busy host.
const SOON: Duration = Duration::from_secs(25);

/// An HTTP server that sends the same response to every request, and records the request heads.
///
/// It doesn't record hedges (duplicates of slow requests), because it may not read those until
/// after the sender has exited.
struct Server {
    address: String,
    heads: Arc<Mutex<Vec<String>>>,
}

impl Server {
    fn answering(status: u16, body: &str) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let heads = Arc::<Mutex<Vec<String>>>::default();
        let (kept, length) = (Arc::clone(&heads), body.len());
        let answer = format!(
            "HTTP/1.1 {status} X\r\ncontent-length: {length}\r\nconnection: close\r\n\r\n{body}"
        );
        std::thread::spawn(move || {
            for client in listener.incoming().map_while(Result::ok) {
                exchange(client, &answer, |head| {
                    if !head.contains(HEDGE_HEADER) {
                        kept.lock().unwrap().push(head);
                    }
                });
            }
        });
        Self { address, heads }
    }

    /// Returns the first recorded value of a header.
    fn header(&self, name: &str) -> String {
        let heads = self.heads.lock().unwrap();
        let mut lines = heads.iter().flat_map(|head| head.lines());
        let value = lines.find_map(|line| line.strip_prefix(name)?.strip_prefix(": "));
        value.unwrap_or_else(|| panic!("no {name} in {heads:?}")).to_owned()
    }

    fn url(&self, options: &str) -> String {
        format!("s3://bucket?aws_endpoint=http://{}&aws_allow_http=true{options}", self.address)
    }
}

/// Reads one request and responds to it. Passes the head to `note` first, because the CLI may exit
/// as soon as it has the response.
fn exchange(client: TcpStream, answer: &str, note: impl FnOnce(String)) -> Option<()> {
    let mut reader = BufReader::new(client);
    let mut head = String::new();
    while !head.ends_with("\r\n\r\n") {
        match reader.read_line(&mut head) {
            Ok(0) => return None,
            Ok(_) => {}
            // The request isn't HTTP. Respond in HTTP anyway, as real servers do.
            Err(_) => break,
        }
    }
    let head = head.to_lowercase();
    let length = head.lines().find_map(|line| line.strip_prefix("content-length: ")?.parse().ok());
    let mut body = vec![0; length.unwrap_or(0)];
    reader.read_exact(&mut body).ok()?;
    note(head);
    reader.into_inner().write_all(answer.as_bytes()).ok()
}

/// Returns a `leaselock` command for a new user, who has only a home directory and no cloud
/// metadata service.
fn newcomer(home: &TempDir, url: &str, variables: &[(&str, &str)]) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_leaselock"));
    command.env_clear().env("HOME", home.path()).env("LEASELOCK_CONFIG", "");
    command.env("PATH", std::env::var_os("PATH").unwrap_or_default());
    command.env("AWS_EC2_METADATA_DISABLED", "true").env("LEASELOCK_STORE", url);
    command.envs(variables.iter().copied());
    command
}

const RUN: [&str; 4] = ["run", "x", "--", "true"];

/// Runs `leaselock run` as a new user, and checks that it exits within `SOON`.
fn soon(url: &str, variables: &[(&str, &str)]) -> Output {
    let began = boot();
    let output = finish(newcomer(&TempDir::new().unwrap(), url, variables).args(RUN));
    assert!(boot() - began < SOON, "{:?}: {}", boot() - began, stderr(&output));
    output
}

const KEYS: &str = "&aws_access_key_id=a&aws_secret_access_key=b";

#[test]
fn permanent_errors_are_reported_with_their_cause() {
    let object_lock =
        "<Code>InvalidRequest</Code>Content-MD5 OR x-amz-checksum- HTTP header is required";
    for (status, answer, code, message, hint) in [
        (403, "<Code>RequestTimeTooSkewed</Code>", 77, "clock is wrong", "NTP"),
        (400, "<Code>ExpiredToken</Code>", 77, "have expired", "log in again"),
        (
            400,
            "<Code>AuthorizationHeaderMalformed</Code><Region>eu-7</Region>",
            64,
            "eu-7",
            "AWS_REGION",
        ),
        (301, "", 64, "another region", "AWS_REGION"),
        (400, object_lock, 64, "checksum", "aws_checksum_algorithm=sha256"),
        (400, "<Code>KMS.NotFoundException</Code>", 64, "refuses an option", "encryption"),
        (501, "", 78, "does not support a request", ""),
        (405, "", 64, "the endpoint is wrong", ""),
    ] {
        let output = soon(&Server::answering(status, answer).url(KEYS), &[]);
        assert_code(&output, code);
        let printed = stderr(&output);
        assert!(
            printed.contains(message) && printed.contains("hint: ") && printed.contains(hint),
            "{printed}"
        );
    }
}

#[test]
fn wrong_endpoint_is_reported_at_once() {
    let server = Server::answering(200, "");
    let (http, tls) = (format!("http://{}", server.address), format!("https://{}", server.address));
    for (endpoint, message) in [
        (server.address.as_str(), "must be a URL such as https://"),
        (http.as_str(), "allow_http=true"),
        (tls.as_str(), "does not speak TLS"),
    ] {
        let output = soon(&format!("s3://bucket?aws_endpoint={endpoint}{KEYS}"), &[]);
        assert_code(&output, 64);
        assert!(stderr(&output).contains(message), "{}", stderr(&output));
    }
}

#[test]
fn unreachable_proxy_is_reported_as_such() {
    let url = format!("s3://bucket?aws_endpoint=https://store.invalid{KEYS}");
    let home = TempDir::new().unwrap();
    let mut command = newcomer(&home, &url, &[("HTTPS_PROXY", "http://127.0.0.1:1")]);
    let output = finish(command.args(["run", "-n", "x", "--", "true"]));
    let printed = stderr(&output);
    assert!(printed.contains("the proxy 127.0.0.1:1 cannot be reached"), "{printed}");
    assert!(printed.contains("store.invalid") && printed.contains("NO_PROXY"), "{printed}");
}

#[test]
fn unusable_proxy_is_refused_before_anything_is_sent() {
    let server = Server::answering(403, "");
    let home = TempDir::new().unwrap();
    for address in ["http://ana:HUSH^@127.0.0.1:1", "socks5://ana:HUSH@127.0.0.1:1"] {
        for arguments in [&RUN[..], &["ls"]] {
            let output = finish(
                newcomer(&home, &server.url(KEYS), &[("HTTP_PROXY", address)]).args(arguments),
            );
            assert_code(&output, 64);
            let printed = stderr(&output);
            assert!(
                printed.contains("variable HTTP_PROXY") && !printed.contains("HUSH"),
                "{printed}"
            );
        }
    }
    let option = format!("{KEYS}&proxy_url=socks5://127.0.0.1:1");
    assert_code(&soon(&server.url(&option), &[]), 64);
    assert!(server.heads.lock().unwrap().is_empty());
}

#[test]
fn unusable_proxy_that_does_not_apply_is_passed_over() {
    let server = Server::answering(403, "");
    let socks = "socks5://127.0.0.1:1";
    let own_proxy = format!("{KEYS}&proxy_url=http://{}", server.address);
    for (options, variables, warnings) in [
        (KEYS, [("HTTP_PROXY", ""), ("HTTPS_PROXY", socks)], 0),
        (KEYS, [("HTTP_PROXY", socks), ("NO_PROXY", "127.0.0.1")], 0),
        (&own_proxy, [("HTTP_PROXY", socks), ("ALL_PROXY", socks)], 0),
        (KEYS, [("HTTP_PROXY", ""), ("ALL_PROXY", socks)], 1),
    ] {
        let output = soon(&server.url(options), &variables);
        assert_code(&output, 77);
        assert_eq!(stderr(&output).matches("_PROXY").count(), warnings, "{}", stderr(&output));
    }
}

#[test]
fn missing_credentials_are_reported_soon_with_their_variables() {
    let nobody = "127.0.0.1:1";
    let metadata = format!("http://{nobody}");
    let s3 =
        [("AWS_EC2_METADATA_DISABLED", "false"), ("AWS_EC2_METADATA_SERVICE_ENDPOINT", &metadata)];
    let azure = [("AZURE_STORAGE_ACCOUNT", "account"), ("IDENTITY_ENDPOINT", &metadata)];
    let google = [("GCE_METADATA_HOST", nobody), ("GCE_METADATA_IP", nobody)];
    for (url, variables, read) in [
        ("s3://bucket", s3, "AWS_PROFILE"),
        ("az://container", azure, "AZURE_STORAGE_ACCOUNT_KEY"),
        ("gs://bucket", google, "GOOGLE_APPLICATION_CREDENTIALS"),
    ] {
        let output = soon(url, &variables);
        assert_code(&output, 77);
        let printed = stderr(&output);
        assert!(printed.contains("no credentials") && printed.contains(read), "{printed}");
    }
}

#[test]
fn missing_key_file_is_reported_with_its_variable() {
    let output = soon("gs://bucket", &[("GOOGLE_APPLICATION_CREDENTIALS", "/no/such/file.json")]);
    assert_code(&output, 64);
    let printed = stderr(&output);
    assert!(
        printed.contains("GOOGLE_APPLICATION_CREDENTIALS")
            && printed.contains("/no/such/file.json"),
        "{printed}"
    );
}

#[test]
fn variables_are_trimmed_and_other_faults_reported() {
    let server = Server::answering(403, "");
    let padded = [
        ("AWS_ACCESS_KEY_ID", "id\n"),
        ("AWS_SECRET_ACCESS_KEY", " b "),
        ("AWS_REGION", "eu-7\r\n"),
    ];
    assert_code(&soon(&server.url(""), &padded), 77);
    let signed = server.header("authorization");
    assert!(signed.contains("credential=id/") && signed.contains("/eu-7/s3/"), "{signed}");
    for secret in ["HU\nSH", "'HUSH'", "HUSH\u{200b}", "HÜSH"] {
        let output = soon(&server.url(""), &[padded[0], ("AWS_SECRET_ACCESS_KEY", secret)]);
        assert_code(&output, 64);
        let printed = stderr(&output);
        assert!(printed.contains("AWS_SECRET_ACCESS_KEY is invalid"), "{printed}");
        assert!(!printed.contains("SH"), "{printed}");
    }
}

#[test]
fn plus_in_a_url_is_a_plus() {
    let server = Server::answering(403, "");
    assert_code(&soon(&server.url(&format!("{KEYS}&aws_session_token=a+b%2Bc")), &[]), 77);
    assert_eq!(server.header("x-amz-security-token"), "a+b+c");
}

#[test]
fn profiles_of_aws_are_read() {
    let server = Server::answering(403, "");
    let home = TempDir::new().unwrap();
    fs::create_dir(home.path().join(".aws")).unwrap();
    let keys = |id: &str| format!("aws_access_key_id = {id}\naws_secret_access_key = b\n");
    let credentials = format!("[default]\n{}[work]\n{}", keys("first"), keys("second"));
    fs::write(home.path().join(".aws/credentials"), credentials).unwrap();
    let process = r#"credential_process = echo '{"Version":1}'"#.replace('\'', "");
    let config = format!(
        "[default]\nregion = eu-1\n[profile work]\nregion = eu-2\n[profile broken]\n{process}\n"
    );
    fs::write(home.path().join(".aws/config"), config).unwrap();
    for (profile, signed) in [("", "credential=first/"), ("work", "credential=second/")] {
        server.heads.lock().unwrap().clear();
        let output =
            finish(newcomer(&home, &server.url(""), &[("AWS_PROFILE", profile)]).args(RUN));
        assert_code(&output, 77);
        let region = if profile.is_empty() { "/eu-1/s3/" } else { "/eu-2/s3/" };
        let sent = server.header("authorization");
        assert!(sent.contains(signed) && sent.contains(region), "{sent}");
    }
    for (profile, message) in
        [("absent", "no profile \"absent\""), ("broken", "credential process")]
    {
        let output =
            finish(newcomer(&home, &server.url(""), &[("AWS_PROFILE", profile)]).args(RUN));
        assert_code(&output, 77);
        assert!(stderr(&output).contains(message), "{}", stderr(&output));
    }
}

#[test]
fn endpoint_of_a_profile_needs_permission_for_plain_http() {
    let server = Server::answering(403, "");
    let endpoint = format!("http://{}", server.address);
    let home = TempDir::new().unwrap();
    fs::create_dir(home.path().join(".aws")).unwrap();
    let keys = "aws_access_key_id = a\naws_secret_access_key = b";
    let config = format!("[default]\nregion = r\nendpoint_url = {endpoint}\n{keys}\n");
    fs::write(home.path().join(".aws/config"), config).unwrap();
    for (allowed, code) in [("true", 77), ("1", 77), ("Yes", 77), ("false", 64), ("", 64)] {
        let mut command = newcomer(&home, "s3://locks", &[("AWS_ALLOW_HTTP", allowed)]);
        assert_code(&finish(command.args(RUN)), code);
    }
}

/// Starts a container credentials endpoint that responds only once, and returns its URL. The
/// credentials expire after three minutes.
fn once(id: &str) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("http://{}/credentials", listener.local_addr().unwrap());
    let now = clock_gettime(ClockId::CLOCK_REALTIME).unwrap();
    let end = std::time::UNIX_EPOCH + Duration::from(now) + Duration::from_mins(3);
    let end = humantime::format_rfc3339_seconds(end);
    let body = format!(
        r#"{{"AccessKeyId":"{id}","SecretAccessKey":"b","Token":"c","Expiration":"{end}"}}"#
    );
    let length = body.len();
    let answer =
        format!("HTTP/1.1 200 OK\r\ncontent-length: {length}\r\nconnection: close\r\n\r\n{body}");
    std::thread::spawn(move || exchange(listener.accept().unwrap().0, &answer, drop));
    url
}

#[test]
fn valid_credentials_are_used_while_their_source_is_down() {
    // A 503 makes the client retry.
    let server = Server::answering(503, "");
    let source = once("lasting");
    let home = TempDir::new().unwrap();
    let variables = [("AWS_CONTAINER_CREDENTIALS_FULL_URI", source.as_str())];
    let run = ["run", "-w", "3s", "x", "--", "true"];
    let output = finish(newcomer(&home, &server.url(""), &variables).args(run));
    let heads = server.heads.lock().unwrap();
    assert!(heads.len() > 1, "{}", stderr(&output));
    assert!(heads.iter().all(|head| head.contains("credential=lasting/")), "{heads:?}");
}

#[test]
fn full_quota_is_reported_at_once_without_markup() {
    let answer =
        "<Code>XMinioAdminBucketQuotaExceeded</Code><Message>Bucket quota exceeded</Message>";
    let output = soon(&Server::answering(400, answer).url(KEYS), &[]);
    assert_code(&output, 69);
    let said = stderr(&output);
    assert!(said.contains("the store is full") && !said.contains('<'), "{said}");
}

/// Keeps a script's output open after the script exits. The library collects the exit code only at
/// EOF, so any other code that reaps children gets there first.
const LINGER: &str = "sleep 0.3 &";

/// Returns a `leaselock` command that uses `server` as its store, and gets its credentials from a
/// `credential_process` that exits with `code`.
fn with_credential_process(
    sandbox: &Sandbox,
    server: &Server,
    starter: &[&str],
    arguments: &[&str],
    code: u8,
) -> Command {
    let keys = r#"{"Version": 1, "AccessKeyId": "printed", "SecretAccessKey": "b"}"#;
    let script = sandbox.file("keys");
    fs::write(&script, format!("echo '{keys}'\n{LINGER}\nexit {code}\n")).unwrap();
    fs::create_dir_all(sandbox.file(".aws")).unwrap();
    let config = format!("[default]\ncredential_process = sh {}\n", script.display());
    fs::write(sandbox.file(".aws/config"), config).unwrap();

    let mut command = under(sandbox, starter, arguments);
    command.env_clear().env("PATH", std::env::var_os("PATH").unwrap());
    command.env("HOME", sandbox.files()).env("TMPDIR", sandbox.files());
    command.env("AWS_EC2_METADATA_DISABLED", "true").env("LEASELOCK_STORE", server.url(""));
    command
}

#[test]
fn credential_process_keeps_its_exit_code() {
    check_exit_code_of_credential_process(&["env"]);
}

#[test]
#[ignore = "needs a PID namespace"]
fn credential_process_of_a_first_process_keeps_its_exit_code() {
    check_exit_code_of_credential_process(first_process());
}

fn check_exit_code_of_credential_process(starter: &[&str]) {
    let commands: [&[&str]; 3] = [&RUN, &["elect", "x", "--", "true"], &["hold", "x"]];
    for arguments in commands {
        for code in [0, 1] {
            let (sandbox, server) = (Sandbox::new(), Server::answering(403, ""));
            let mut command = with_credential_process(&sandbox, &server, starter, arguments, code);
            // Keep stdin open, because `hold` gives up at EOF.
            let (input, _open) = std::io::pipe().unwrap();
            let output = finish(command.stdin(Stdio::from(input)));

            let (printed, case) = (stderr(&output), format!("{starter:?} {arguments:?}"));
            assert_code(&output, 77);
            assert!(!printed.contains("No child"), "{case}: {printed}");
            if code == 0 {
                assert!(server.header("authorization").contains("credential=printed/"));
            } else {
                assert!(server.heads.lock().unwrap().is_empty(), "{case}: {printed}");
            }
        }
    }
}

/// If a process ignores SIGCHLD, the kernel reaps its children, and `leaselock` can inherit that
/// setting.
#[test]
fn credential_process_works_if_children_are_ignored() {
    let (sandbox, server) = (Sandbox::new(), Server::answering(403, ""));
    let starter = ["env", "--ignore-signal=CHLD"];
    let output =
        finish(&mut with_credential_process(&sandbox, &server, &starter, &["show", "x"], 0));

    assert!(!stderr(&output).contains("No child"), "{}", stderr(&output));
    assert!(server.header("authorization").contains("credential=printed/"));
}

#[test]
fn oversized_response_of_a_credential_service_is_refused_at_once() {
    let (home, store) = (TempDir::new().unwrap(), Server::answering(403, ""));
    let keys = r#"{"AccessKeyId":"a","SecretAccessKey":"b","Token":"c","Expiration":"2100-01-01T00:00:00Z"}"#;
    let service = Server::answering(200, &format!("{keys}{}", " ".repeat(1 << 20)));
    let address = format!("http://{}/", service.address);

    let variables = [("AWS_CONTAINER_CREDENTIALS_FULL_URI", address.as_str())];
    assert_code(&finish(newcomer(&home, &store.url(""), &variables).args(["show", "x"])), 77);
    assert!(store.heads.lock().unwrap().is_empty());
}
