//! Tests that variables meant for other programs neither redirect nor break a store, and that
//! ignoring them never silently changes its server or identity.

use leaselock_test_support::recorder::RecordingProxy;

use super::*;

const ACCOUNT: (&str, &str) = ("AZURE_STORAGE_ACCOUNT_NAME", "team");
const TOKEN: (&str, &str) = ("AZURE_STORAGE_TOKEN", "token");
/// A key that sends no request for a token.
const KEY: &str = r#"{"type": "service_account", "disable_oauth": true, "client_email": "",
                      "private_key": "", "private_key_id": ""}"#;

/// Returns the host that gets the store's first request. The request stops at `proxy`.
async fn host_of(proxy: &RecordingProxy, builder: StoreBuilder) -> String {
    let store = builder.without_hedging().options(proxy.options()).open().await.expect("opens");
    store.lock("x").try_inspect().await.expect_err("the proxy refuses");
    proxy.take_urls()[0].split('/').nth(2).expect("has a host").to_owned()
}

/// Asserts that the store doesn't open, and that the error has each of the `names`.
async fn assert_refused(builder: StoreBuilder, names: &[&str]) {
    let error = builder.open().await.expect_err(names[0]);
    assert_eq!(error.kind(), ErrorKind::InvalidUrl, "{error:?}");
    for name in names {
        assert!(error.message().split([' ', ',']).any(|word| word == *name), "{name}: {error}");
    }
}

fn azure(variables: &[(&str, &str)]) -> StoreBuilder {
    given("az://lake", &[&[ACCOUNT, TOKEN], variables].concat())
}

#[tokio::test]
#[ignore = "needs openssl"]
async fn azure_endpoint_counts_only_if_it_is_a_storage_host() {
    let proxy = RecordingProxy::start().await;
    for other_service in [
        "https://shop.openai.azure.com/",
        "\"https://shop.cognitiveservices.azure.com\"",
        "https://blob.services.ai.azure.com/api/projects/p",
        "https://eastus.api.cognitive.microsoft.com",
        "https://shop.search.windows.net",
        "https://team.queue.core.windows.net",
        "shop.openai.azure.us",
    ] {
        let host = host_of(&proxy, azure(&[("AZURE_ENDPOINT", other_service)])).await;
        assert_eq!(host, "team.blob.core.windows.net", "{other_service}");
    }
    for storage in ["team.privatelink.blob.core.windows.net", "team.blob.core.chinacloudapi.cn"] {
        let endpoint = format!("https://{storage}");
        assert_eq!(host_of(&proxy, azure(&[("AZURE_ENDPOINT", &endpoint)])).await, storage);
    }
}

#[tokio::test]
async fn azure_endpoint_that_may_be_the_store_is_refused() {
    for unclear in [
        "https://gateway.example",
        "https://shop.azure-api.net",
        "https://vm.westeurope.cloudapp.azure.com",
        "https://team.blob.core.windows.net.example",
        "<your endpoint>",
    ] {
        assert_refused(azure(&[("AZURE_ENDPOINT", unclear)]), &["AZURE_ENDPOINT"]).await;
    }

    let generic = ("AZURE_ENDPOINT", "https://gateway.example");
    let string = ("AZURE_STORAGE_CONNECTION_STRING", "AccountName=team");
    for settled in [
        azure(&[generic]).option("azure_endpoint", ""),
        azure(&[generic, ("AZURE_STORAGE_ENDPOINT", "https://gateway.example/")]),
        azure(&[generic, string]),
    ] {
        settled.open().await.expect("opens");
    }
}

#[tokio::test]
#[ignore = "needs openssl"]
async fn google_base_url_of_another_service_is_ignored() {
    let proxy = RecordingProxy::start().await;
    for (url, host) in [
        ("https://generativelanguage.googleapis.com/v1beta", "storage.googleapis.com"),
        (
            "https://storage.me-central2.rep.googleapis.com",
            "storage.me-central2.rep.googleapis.com",
        ),
        ("https://store.test", "store.test"),
    ] {
        let google = given("gs://lake", &[("GOOGLE_BEARER_TOKEN", "t"), ("GOOGLE_BASE_URL", url)]);
        assert_eq!(host_of(&proxy, google).await, host);
    }
}

#[tokio::test]
async fn alias_of_an_endpoint_counts_alone_or_in_agreement() {
    let server = Server::start().await;
    let (url, with_slash) = (server.url(), server.url() + "/");
    let alone = [("AWS_ENDPOINT_URL", ""), ("AWS_ENDPOINT", &url)];
    read(amazon(&url, &alone)).await.expect("reads");
    read(amazon(&url, &[("AWS_ENDPOINT", &with_slash)])).await.expect("reads");

    let other = [("AWS_ENDPOINT", "https://other.test")];
    read(amazon(&url, &other).option("aws_endpoint", &url)).await.expect("the option decides");
}

#[tokio::test]
async fn alias_that_contradicts_a_documented_endpoint_is_refused() {
    let (one, other) = ("https://one.test", "https://team.blob.core.windows.net");
    for (url, alias, documented) in [
        ("s3://lake", "AWS_ENDPOINT", "AWS_ENDPOINT_URL"),
        ("s3://lake", "AWS_ENDPOINT", "AWS_ENDPOINT_URL_S3"),
        ("s3://lake", "AWS_METADATA_ENDPOINT", "AWS_EC2_METADATA_SERVICE_ENDPOINT"),
        ("az://lake", "AZURE_ENDPOINT", "AZURE_STORAGE_ENDPOINT"),
        ("az://lake", "AZURE_MSI_ENDPOINT", "IDENTITY_ENDPOINT"),
    ] {
        let variables = [ACCOUNT, ("HOME", "/nonexistent"), (alias, other), (documented, one)];
        assert_refused(given(url, &variables), &[alias, documented]).await;
    }

    let home = tempfile::tempdir().expect("a temporary folder");
    write(&home.path().join(".aws/config"), &format!("[default]\nendpoint_url = {one}"));
    let variables = [("HOME", text(home.path())), ("AWS_ENDPOINT", other)];
    assert_refused(given("s3://lake", &variables), &["AWS_ENDPOINT", "endpoint_url"]).await;

    let in_url = given("https://lake.s3.amazonaws.com", &[("AWS_ENDPOINT", one)]);
    assert_refused(in_url, &["AWS_ENDPOINT"]).await;
}

#[tokio::test]
async fn timeout_in_another_format_is_ignored_in_a_variable_only() {
    let server = Server::start().await;
    for name in ["AWS_TIMEOUT", "AWS_CONNECT_TIMEOUT", "AWS_READ_TIMEOUT"] {
        for value in ["30", "2.5", "0", "none"] {
            read(amazon(&server.url(), &[(name, value)])).await.expect(name);
        }
    }
    azure(&[("AZURE_TIMEOUT", "600"), ("AZURE_CONTAINER_NAME", "\"a b\"")])
        .open()
        .await
        .expect("opens");

    let as_option = amazon(&server.url(), &[]).option("connect_timeout", "30");
    assert_refused(as_option, &["connect_timeout"]).await;
}

#[tokio::test]
async fn aws_token_is_ignored_unless_the_key_needs_it() {
    let server = Server::start().await;
    let (foreign, temporary) = (("AWS_TOKEN", "foreign"), ("AWS_ACCESS_KEY_ID", "ASIAEXAMPLE"));
    read(amazon(&server.url(), &[foreign])).await.expect("reads");
    let session = [foreign, temporary, ("AWS_SESSION_TOKEN", "session")];
    read(amazon(&server.url(), &session)).await.expect("reads");
    assert!(server.has_seen("x-amz-security-token: session") && !server.has_seen("foreign"));

    assert_refused(amazon(&server.url(), &[foreign, temporary]), &["AWS_TOKEN"]).await;
}

#[tokio::test]
async fn service_account_is_ignored_unless_that_changes_the_identity() {
    let server = Server::start().await;
    let url = server.url();
    let google = |variables: &[(&str, &str)]| {
        let needed = [("HOME", "/nonexistent"), ("STORAGE_EMULATOR_HOST", &url)];
        given("gs://lake", &[&needed, variables].concat())
    };
    let folder = tempfile::tempdir().expect("a temporary folder");
    let (key, other) = (folder.path().join("key"), folder.path().join("other"));
    write(&key, KEY);
    write(&other, &KEY.replace(r#"email": ""#, r#"email": "other"#));

    for name in ["job@shop.iam.gserviceaccount.com", "default", text(folder.path())] {
        read(google(&[("SERVICE_ACCOUNT", name)])).await.expect(name);
    }
    let generic = ("SERVICE_ACCOUNT", text(&key));
    read(google(&[generic, ("GOOGLE_SERVICE_ACCOUNT", text(&key))])).await.expect("the same key");
    read(google(&[generic, ("GOOGLE_BEARER_TOKEN", "t")])).await.expect("the token comes first");
    read(google(&[generic]).option("google_service_account", "")).await.expect("is cancelled");

    assert_refused(google(&[generic]), &["SERVICE_ACCOUNT"]).await;
    for documented in ["GOOGLE_SERVICE_ACCOUNT", "GOOGLE_APPLICATION_CREDENTIALS"] {
        assert_refused(google(&[generic, (documented, text(&other))]), &["SERVICE_ACCOUNT"]).await;
    }
}
