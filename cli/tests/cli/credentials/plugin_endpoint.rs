//! Tests that an `endpoint_url` under `s3 =` is neither followed nor silently ignored.

use std::fs;
use std::process::Output;

use tempfile::TempDir;

use super::{Server, newcomer};
use crate::support::{assert_code, finish, stderr};

/// Runs `leaselock show` with a default profile that has keys, followed by `settings`.
fn show(url: &str, settings: &str, variables: &[(&str, &str)]) -> Output {
    let home = TempDir::new().unwrap();
    fs::create_dir(home.path().join(".aws")).unwrap();
    let config = format!("[default]\naws_access_key_id = a\naws_secret_access_key = b\n{settings}");
    fs::write(home.path().join(".aws/config"), config).unwrap();

    let mut command = newcomer(&home, url, variables);
    // The proxy keeps a request for Amazon on this host.
    command.env("AWS_ALLOW_HTTP", "true").env("HTTPS_PROXY", "http://127.0.0.1:9");
    finish(command.args(["show", "x"]))
}

#[test]
fn two_endpoints_are_refused_and_named() {
    let (general, plugin) = (Server::answering(403, ""), Server::answering(403, ""));
    let endpoint = format!("http://{}", general.address);
    let in_profile = format!("endpoint_url = {endpoint}");

    for block in ["s3 =", "s3api =", "s3 = # for the plugin"] {
        for (setting, variable, named) in [
            (in_profile.as_str(), "", general.address.as_str()),
            ("", &endpoint, &general.address),
            ("", "", "amazonaws.com"),
        ] {
            let settings =
                format!("{setting}\n{block}\n  endpoint_url = http://me:HUSH@{}", plugin.address);
            let output = show("s3://locks", &settings, &[("AWS_ENDPOINT_URL", variable)]);

            assert_code(&output, 78);
            let said = stderr(&output);
            assert!(said.contains(named) && said.contains(&plugin.address), "{said}");
            assert!(!said.contains("HUSH"), "{said}");
        }
    }
    assert!(general.heads.lock().unwrap().is_empty() && plugin.heads.lock().unwrap().is_empty());
}

#[test]
fn block_that_agrees_does_not_hide_one_that_differs() {
    let ours = "endpoint_url = http://127.0.0.1:9";
    let settings = format!("{ours}\ns3 =\n  {ours}\ns3api =\n  endpoint_url = http://127.0.0.1:10");
    assert_code(&show("s3://locks", &settings, &[]), 78);
}

#[test]
fn endpoints_that_agree_or_are_overridden_are_accepted() {
    let server = Server::answering(403, "");
    let same = format!(
        "endpoint_url = http://{0}\ns3 =\n  endpoint_url = http://{0}/ # ours",
        server.address
    );
    assert_code(&show("s3://locks", &same, &[]), 77);
    assert_code(&show(&server.url(""), "s3 =\n  endpoint_url = http://127.0.0.1:9", &[]), 77);
}
