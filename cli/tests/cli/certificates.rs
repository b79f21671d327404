//! Tests when the root certificates are loaded: only for TLS, and again when a store switches to a
//! new certificate authority (hazard H51).

use std::fs::{self, File};
use std::os::unix::fs::OpenOptionsExt;
use std::process::Command;

use leaselock_test_support::emulators::Backend;
use leaselock_test_support::relay::Relay;
use nix::fcntl::OFlag;
use nix::sys::stat::Mode;

use crate::support::{
    Running, Sandbox, assert_code, finish, leaselock, line_of, stderr, wait_until,
};

/// Creates two certificate authorities, `old` and `new`, and a server certificate signed by each.
const AUTHORITIES: &str = "
    make() { openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 2 \"$@\"; }
    for it in old new; do
        make -subj /CN=$it -keyout $it-ca.key -out $it-ca.pem
        make -subj /CN=store -keyout $it.key -out $it.pem -CA $it-ca.pem -CAkey $it-ca.key \
            -addext basicConstraints=critical,CA:FALSE -addext subjectAltName=IP:127.0.0.1
    done
    cp old-ca.pem trusted.pem";

#[test]
#[ignore = "needs an emulator and openssl"]
fn job_trusts_an_authority_that_was_added_after_its_start() {
    let url = Backend::Minio.fresh_url();
    let ((proxy, url), sandbox) = (url.proxied(), Sandbox::new());
    let file = |name| sandbox.file(name);
    let made = finish(Command::new("sh").args(["-ec", AUTHORITIES]).current_dir(sandbox.files()));
    assert_code(&made, 0);
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let relay = runtime.block_on(Relay::start(proxy.addr()));
    relay.present(&file("old.pem"), &file("old.key"));
    let url =
        url.replace(&format!("http://{}", proxy.addr()), &format!("https://{}", relay.address));
    let start = |trusted, arguments: &[&str]| {
        let mut command = leaselock(&url, sandbox.files());
        Running::start(command.env("SSL_CERT_FILE", file(trusted)).args(arguments))
    };
    let script = "echo >started; until [ -e done ]; do sleep 0.1; done";
    let job =
        start("trusted.pem", &["run", "--no-check", "--ttl=12s", "x", "--", "sh", "-c", script]);
    line_of(&file("started"));

    fs::copy(file("new-ca.pem"), file("trusted.pem")).unwrap();
    relay.present(&file("new.pem"), &file("new.key"));
    proxy.cut_all();
    let stranger = start("old-ca.pem", &["show", "x"]).output();
    assert!(stderr(&stranger).contains("is not trusted"), "{}", stderr(&stranger));
    let writes = proxy.requests("PUT");
    wait_until("a renewal", || proxy.requests("PUT") > writes);
    fs::write(file("done"), "").unwrap();
    assert_code(&job.output(), 0);
}

#[test]
#[ignore = "needs an emulator"]
fn roots_are_not_loaded_for_a_directory_or_plain_http() {
    let (http, sandbox) = (Backend::Minio.fresh_url(), Sandbox::new());
    // Opening a FIFO blocks until it has a writer.
    let roots = sandbox.file("roots");
    nix::unistd::mkfifo(&roots, Mode::S_IRWXU).unwrap();
    let start = |url: &str| {
        let mut command = leaselock(url, sandbox.files());
        Running::start(command.env("SSL_CERT_FILE", &roots).args(["run", "x", "--", "true"]))
    };

    assert_code(&start(&sandbox.url).output(), 0);
    assert_code(&start(http.as_str()).output(), 0);

    let _https = start(&http.as_str().replace("http://", "https://"));
    let mut writer = File::options();
    writer.write(true).custom_flags(OFlag::O_NONBLOCK.bits());
    wait_until("a reader of the roots", || writer.open(&roots).is_ok());
}
