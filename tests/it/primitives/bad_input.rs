//! Tests that each kind of bad input gets its own error, which says what is wrong and where, and
//! that nothing is written.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use leaselock::credentials::Credentials;
use leaselock::{ErrorKind, Payload, Store};
use leaselock_test_support::emulators::{Backend, TestUrl};

async fn fails_to_open(url: &str) -> leaselock::Error {
    leaselock::open(url).await.expect_err("is no usable URL")
}

#[tokio::test]
async fn each_invalid_url_has_a_specific_error() {
    let cases = [
        ("not a url", "not a URL"),
        ("ftp://host/dir", "use s3, gs"),
        ("https://example.com/locks", "its host is not recognised"),
        ("s3://bucket?no_such_option=1", "no_such_option"),
        ("az://container?no_such_option=1", "no_such_option"),
        ("gs://bucket?no_such_option=1", "no_such_option"),
        #[cfg(unix)]
        ("file:///tmp/x?ttl=3", "has no options"),
        ("memory:///?x=1", "has no options"),
        ("file://host/dir", "use s3, gs"),
        ("AccountName=team;AccountKey=a2V5", "AZURE_STORAGE_CONNECTION_STRING"),
        ("\"s3://bucket\"", "remove the quotes"),
        ("${STORE}/locks", "no shell has expanded"),
        ("s3://bucket/p&aws_region=r", "write a ? before the first option"),
        ("s3://id:/secret@bucket/p", "seems to have a password"),
        ("s3://bucket?aws_profile=p?aws_session_token=t", "separate options with &"),
    ];
    for (url, expected) in cases {
        let error = fails_to_open(url).await;
        assert_eq!(error.kind(), ErrorKind::InvalidUrl, "{url}: {error:?}");
        assert!(format!("{error:?}").contains(expected), "{url}: {error:?}");
    }
}

#[cfg(unix)]
#[tokio::test]
async fn name_of_the_local_store_is_refused_with_its_url() {
    let error = fails_to_open("local").await;

    assert_eq!(error.kind(), ErrorKind::InvalidUrl);
    let url = error.hint().and_then(|hint| hint.rsplit(' ').next()).expect("has a hint");
    let user = nix::unistd::User::from_uid(nix::unistd::geteuid()).unwrap().unwrap();
    let directory = user.dir.join(".local/state/leaselock/locks");
    assert_eq!(url::Url::parse(url).unwrap().to_file_path(), Ok(directory));
}

#[tokio::test]
async fn secrets_in_a_url_are_never_shown() {
    let url = "s3://bucket/locks?aws_secret_access_key=hunter2&aws_access_key_id=id";
    let store = leaselock::open(url).await.expect("opens");
    assert_eq!(store.url(), "s3://bucket/locks");
    assert!(!format!("{store:?}").contains("hunter2"));
    let error = fails_to_open("s3://bucket?aws_secret_access_key=hunter2&bad=1").await;
    assert!(!format!("{error:?}").contains("hunter2"), "{error:?}");
    for url in [
        "nope://user:hunter2@host/x?key=hunter2",
        "s3://user:hunter2@bucket:port/x",
        "s3//user:hunter2@bucket",
        "abfs://container:hunter2@account/x",
        // Typos, and secrets in the wrong place.
        "s3//hunter2@bucket",
        "s3:/hunter2@bucket",
        "user:hunter2@bucket",
        "hunter2@bucket",
        "nope://hunter2@bucket",
        "s3://bucket?hunter2",
        "file:///tmp?hunter2",
        "gs://bucket?google_service_account_key=%22hunter2%22",
        "gs://bucket?google_service_account={hunter2}",
    ] {
        let error = fails_to_open(url).await;
        assert!(!format!("{error:?} {error}").contains("hunter2"), "{url}: {error:?}");
    }
    let store = leaselock::open("s3://hunter2@bucket/locks").await.expect("opens");
    assert_eq!(store.url(), "s3://bucket/locks");
    let store = leaselock::open("abfs://locks@account.dfs.core.windows.net/x").await;
    assert_eq!(store.expect("opens").url(), "abfs://locks@account.dfs.core.windows.net/x");
}

#[tokio::test]
#[cfg(unix)]
async fn file_instead_of_a_directory_is_an_absent_store() {
    let file = tempfile::NamedTempFile::new().expect("is made");
    let error = fails_to_open(&format!("file://{}", file.path().display())).await;
    assert_eq!(error.kind(), ErrorKind::StoreNotFound, "{error:?}");
}

#[tokio::test]
#[cfg(unix)]
async fn invalid_names_and_options_write_nothing() {
    let directory = tempfile::tempdir().expect("is made");
    let url = format!("file://{}", directory.path().display());
    let store = leaselock::open(url).await.expect("opens");
    let before = entries(directory.path());
    for name in
        ["", "..", "a/../b", "a//b", "/a", "a/", "a\nb", "a\0b", ".leaselock", &"x".repeat(513)]
    {
        let error = store.lock(name).acquire().await.expect_err(name);
        assert_eq!(error.kind(), ErrorKind::InvalidName, "{name:?}: {error:?}");
    }
    let lock = store.lock("x");
    let second = Duration::from_secs(1);
    for bad in [
        lock.clone().ttl(Duration::from_millis(999)),
        lock.clone().ttl(second * 90_000),
        lock.clone().ttl(second * 10).renew_every(second * 8),
        lock.clone().max_hold(Duration::ZERO),
        lock.clone().owner("x".repeat(200)),
    ] {
        let error = bad.acquire().await.expect_err("does not fit");
        assert_eq!(error.kind(), ErrorKind::InvalidOptions, "{error:?}");
    }
    assert_eq!(entries(directory.path()), before, "nothing was written");
}

#[cfg(unix)]
fn entries(directory: &std::path::Path) -> Vec<String> {
    let entries = std::fs::read_dir(directory).expect("is readable");
    let name = |entry: std::io::Result<std::fs::DirEntry>| {
        entry.expect("is readable").file_name().to_string_lossy().into_owned()
    };
    let mut names: Vec<_> = entries.map(name).collect();
    names.sort();
    names
}

#[tokio::test]
#[cfg(unix)]
async fn link_out_of_the_directory_is_not_followed() {
    let directory = tempfile::tempdir().expect("is made");
    let outside = tempfile::tempdir().expect("is made");
    std::os::unix::fs::symlink(outside.path(), directory.path().join("etl")).expect("is made");
    let url = format!("file://{}", directory.path().display());
    let store = leaselock::open(url).await.expect("opens");
    let error = store.lock("etl/nightly").acquire().await.expect_err("leads out");
    assert_eq!(error.kind(), ErrorKind::OutsideRoot, "{error:?}");
    assert_eq!(entries(outside.path()).len(), 0, "nothing was written");
}

/// Returns a port that nothing listens on, and the socket that keeps it reserved.
fn port_without_listener() -> (tokio::net::TcpSocket, u16) {
    let socket = tokio::net::TcpSocket::new_v4().expect("is made");
    socket.bind(([127, 0, 0, 1], 0).into()).expect("binds");
    let port = socket.local_addr().expect("is bound").port();
    (socket, port)
}

#[cfg_attr(target_os = "macos", ignore = "a reserved port does not refuse connections there")]
#[tokio::test]
async fn unreachable_store_is_unavailable() {
    let (_reserved, port) = port_without_listener();
    let url = format!(
        "s3://locks?aws_endpoint=http://127.0.0.1:{port}&aws_allow_http=true\
         &aws_access_key_id=a&aws_secret_access_key=b"
    );
    let store = leaselock::open(url).await.expect("opens");
    let error = store.lock("x").try_acquire().await.expect_err("no server listens");
    assert_eq!(error.kind(), ErrorKind::Unavailable, "{error:?}");
    assert!(error.message().contains("no connection"), "{error:?}");
}

#[tokio::test]
async fn plain_http_without_permission_is_refused_at_once() {
    for url in [
        "s3://locks?aws_endpoint=http://127.0.0.1:1",
        "s3://locks?aws_endpoint_url_s3=HTTP://127.0.0.1:1",
        "az://locks?azure_storage_account_name=a&azure_storage_endpoint=http://127.0.0.1:1",
        "gs://locks?google_base_url=http://127.0.0.1:1",
    ] {
        let error = leaselock::open(url).await.expect_err("is refused");
        assert_eq!(error.kind(), ErrorKind::InvalidUrl, "{error:?}");
        let (text, hint) = (error.message(), error.hint().unwrap_or_default());
        assert!(text.contains("127.0.0.1:1") && hint.contains("allow_http"), "{text}: {hint}");

        let variable = hint.split(['(', '=']).nth(2).expect("names a variable");
        let allowed = Store::builder(url).environment([(variable, "true")]);
        allowed.open().await.expect(variable);
    }
}

#[cfg_attr(target_os = "macos", ignore = "a reserved port does not refuse connections there")]
#[tokio::test]
async fn credentials_of_the_program_are_used() {
    let (_reserved, port) = port_without_listener();
    let url = format!(
        "s3://locks?aws_endpoint=http://127.0.0.1:{port}&aws_allow_http=true&aws_region=x\
         &aws_access_key_id=a&aws_secret_access_key=b"
    );
    let calls = Arc::new(AtomicU32::new(0));
    let counter = Arc::clone(&calls);
    let builder = leaselock::Store::builder(&url).credentials(Arc::new(move |_| {
        counter.fetch_add(1, Ordering::Relaxed);
        async { Ok(Credentials::aws_keys("test", "test", None)) }
    }));
    let store = builder.open().await.expect("opens");
    let error = store.lock("x").try_acquire().await.expect_err("no server listens");
    assert_eq!(error.kind(), ErrorKind::Unavailable, "{error:?}");
    assert!(calls.load(Ordering::Relaxed) > 0);

    let sealed = Arc::new(|_| async { Err("the vault is sealed".into()) });
    let builder = leaselock::Store::builder(&url).credentials(sealed);
    let store = builder.open().await.expect("opens");
    let error = store.lock("x").try_acquire().await.expect_err("has no credentials");
    assert_eq!(error.kind(), ErrorKind::MissingCredentials, "{error:?}");
    assert!(error.hint().is_some_and(|hint| hint.contains("provider of this program")));
}

#[cfg_attr(target_os = "macos", ignore = "a reserved port does not refuse connections there")]
#[tokio::test]
async fn missing_credentials_have_a_specific_error() {
    // Point the metadata endpoint at a port that nothing listens on.
    let (_reserved, port) = port_without_listener();
    let url = format!(
        "s3://locks?aws_endpoint=http://127.0.0.1:{port}&aws_allow_http=true\
         &aws_metadata_endpoint=http://127.0.0.1:{port}"
    );
    let store = leaselock::open(url).await.expect("opens");
    let error = store.lock("x").try_acquire().await.expect_err("no credentials");
    assert_eq!(error.kind(), ErrorKind::MissingCredentials, "{error:?}");
}

/// Returns `url` with its bucket or container replaced by `bucket`.
fn in_bucket(url: &TestUrl, bucket: &str) -> String {
    let mut other = url::Url::parse(url.as_str()).expect("is a URL");
    other.set_host(Some(bucket)).expect("has a bucket");
    other.into()
}

async fn check_absent_bucket(backend: Backend) {
    let url = backend.fresh_url();
    let store = leaselock::open(in_bucket(&url, "no-such-bucket-here")).await.expect("opens");
    let error = store.lock("x").acquire().await.expect_err("is absent");
    assert_eq!(error.kind(), ErrorKind::StoreNotFound, "{error:?}");
}

#[tokio::test]
#[ignore = "needs an emulator"]
async fn absent_bucket_on_ministack_is_an_absent_store() {
    check_absent_bucket(Backend::Ministack).await;
}

#[tokio::test]
#[ignore = "needs an emulator"]
async fn absent_bucket_on_minio_is_an_absent_store() {
    check_absent_bucket(Backend::Minio).await;
}

#[tokio::test]
#[ignore = "needs an emulator"]
async fn absent_container_on_azurite_is_an_absent_store() {
    check_absent_bucket(Backend::Azurite).await;
}

#[tokio::test]
#[ignore = "needs an emulator"]
async fn wrong_credentials_are_denied() {
    let url = Backend::Minio.fresh_url();
    let wrong = url.as_str().replace("aws_secret_access_key=test", "aws_secret_access_key=wrong");
    assert_ne!(wrong, url.as_str());
    let error = leaselock::open(wrong).await.expect("opens").lock("x").acquire().await;
    let error = error.expect_err("is denied");
    assert_eq!(error.kind(), ErrorKind::PermissionDenied, "{error:?}");
    let url = Backend::Azurite.fresh_url();
    let wrong =
        url.as_str().replace("azure_storage_account_key=Eby8", "azure_storage_account_key=AAAA");
    assert_ne!(wrong, url.as_str());
    let error = leaselock::open(wrong).await.expect("opens").lock("x").acquire().await;
    let error = error.expect_err("is denied");
    assert_eq!(error.kind(), ErrorKind::PermissionDenied, "{error:?}");
}

#[tokio::test]
#[cfg(unix)]
async fn directory_without_write_permission_is_denied() {
    use std::os::unix::fs::PermissionsExt;
    // Root ignores file permissions.
    if rustix::process::geteuid().is_root() {
        return run_as_nobody("directory_without_write_permission_is_denied");
    }
    let directory = tempfile::tempdir().expect("is made");
    let locked = directory.path().join("locked");
    std::fs::create_dir(&locked).expect("is made");
    std::fs::set_permissions(&locked, PermissionsExt::from_mode(0o500)).expect("is set");
    let store = leaselock::open(format!("file://{}", locked.display())).await.expect("opens");
    let error = store.lock("x").acquire().await.expect_err("is denied");
    assert_eq!(error.kind(), ErrorKind::PermissionDenied, "{error:?}");
}

/// Runs `test` from this test binary in a child process, as the user `nobody`.
#[cfg(unix)]
fn run_as_nobody(test: &str) {
    use std::os::unix::process::CommandExt;
    // `nobody` may not have access to the binary's real path.
    let mut command = std::process::Command::new("/proc/self/exe");
    let output = command.arg(test).current_dir("/").uid(65534).output().expect("starts");
    assert!(String::from_utf8_lossy(&output.stdout).contains("ok. 1 passed"), "{output:?}");
}

#[tokio::test]
async fn setting_without_effect_on_locks_is_not_judged() {
    let store = |variables: &[(&str, &str)]| {
        let url = "s3://bucket?aws_skip_signature=true&aws_region=r";
        Store::builder(url).environment(variables.iter().copied())
    };
    for (name, value) in [
        ("AWS_COPY_IF_NOT_EXISTS", "header: cf-copy-destination-if-none-match: *"),
        ("AWS_CONDITIONAL_PUT", "dynamo:table"),
        ("AWS_DISABLE_TAGGING", "of course"),
    ] {
        store(&[(name, value)]).open().await.expect(name);
        store(&[]).option(name, value).open().await.expect(name);
    }
    store(&[("AWS_REGION", "<replaced by the option>")]).open().await.expect("opens");
}

#[tokio::test]
async fn prefix_with_an_empty_segment_is_refused() {
    let error =
        Store::builder("memory:///").prefix("a//b").open().await.expect_err("has an empty segment");
    assert_eq!(error.kind(), ErrorKind::InvalidUrl, "{error:?}");
}

#[tokio::test]
async fn googles_s3_endpoint_is_refused_with_a_hint() {
    let url = "s3://bucket?aws_endpoint=https://storage.googleapis.com&aws_skip_signature=true";
    let error = Store::builder(url).open().await.expect_err("it ignores If-Match");
    assert_eq!(error.kind(), ErrorKind::UnfitStore, "{error:?}");
    assert!(error.hint().is_some_and(|hint| hint.contains("gs://")), "{error:?}");
}

/// Hazard H49.
#[tokio::test]
async fn names_that_look_like_others_are_refused() {
    let store = leaselock::open("memory:///").await.expect("opens");
    let cases: [(&str, &[&str]); 3] = [
        ("whitespace", &["a ", " a", "a\u{a0}", "\u{3000}a"]),
        (
            "invisible",
            &[
                "a\u{200b}",
                "\u{feff}a",
                "a\u{ad}b",
                "a\u{a0}b",
                "a\u{202e}b",
                "a\u{fe0f}",
                "a\u{3164}",
            ],
        ),
        ("NFC", &["cafe\u{301}", "\u{212a}", "\u{1112}\u{1161}"]),
    ];
    for (fault, parts) in cases {
        for part in parts {
            for name in [(*part).to_owned(), format!("x/{part}/y")] {
                let errors = [
                    store.lock(&name).acquire().await.err(),
                    store.once(&name).start().await.err(),
                ];
                for error in errors.map(|error| error.expect(&name)) {
                    assert_eq!(error.kind(), ErrorKind::InvalidName);
                    assert!(error.message().contains(fault), "{error}");
                }
            }
        }
    }
    for name in ["a b", "café", "夜間/バッチ", "하나", "हिन्दी"] {
        drop(store.lock(name).acquire().await.expect(name));
    }
}

#[tokio::test]
async fn payload_with_too_many_levels_is_refused() {
    #[derive(serde::Serialize)]
    struct Nested(Vec<Nested>);
    let mut nested = Nested(Vec::new());
    for _ in 0..200 {
        nested = Nested(vec![nested]);
    }
    let error = Payload::from_serialize(&nested).expect_err("too deep");
    assert_eq!(error.kind(), ErrorKind::InvalidOptions);
    assert!(Payload::from_json_str("[[[1]]]").is_ok());
}
