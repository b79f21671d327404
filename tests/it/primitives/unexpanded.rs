//! Tests where a variable that nothing expanded is refused, and how to keep such a name. The forms
//! of a variable are tested in `src/storage/key/unexpanded.rs`.

use leaselock::schedule::Schedule;
use leaselock::{ErrorKind, Store};

#[tokio::test]
async fn key_and_batch_prefix_are_refused_unless_they_are_trusted() {
    let store = leaselock::open("memory:///").await.unwrap();
    let hourly = Schedule::parse("1h", None).unwrap();
    let key = "backup/$(date +%F)";

    for once in [store.once(key), store.once_per(key, hourly)] {
        assert_eq!(once.start().await.unwrap_err().kind(), ErrorKind::InvalidName);
    }
    assert_eq!(store.each(key).start(["a"]).unwrap_err().kind(), ErrorKind::InvalidName);

    assert!(store.once(key).trust_key(true).start().await.is_ok());
    assert!(store.each("batch").start([key]).is_ok());
    assert!(store.once("deploy/$LATEST").start().await.is_ok());
}

#[tokio::test]
async fn path_of_a_url_is_refused() {
    for url in [
        "s3://locks/${STAGE}",
        "s3://locks/$%7BSTAGE%7D",
        "s3://locks/$web",
        "gs://locks/team/$STAGE/a",
        "az://locks/$(STAGE)",
        "https://team.blob.core.windows.net/$web/$STAGE",
        "https://team.blob.core.windows.net/$website",
        "file://$HOME/locks",
        "memory:///`hostname`",
        "memory:///%STAGE%",
        "memory:///{stage}",
        "s3://id:hush@locks/${STAGE}?aws_secret_access_key=hush",
    ] {
        let error = leaselock::open(url).await.expect_err(url);
        assert_eq!(error.kind(), ErrorKind::InvalidUrl, "{error:?}");
        assert!(error.message().contains("variable"), "{error:?}");
        assert!(!format!("{error:?}").contains("hush"), "{error:?}");
    }
}

#[tokio::test]
async fn secrets_containers_and_encoded_signs_pass() {
    for url in [
        "s3://locks/a?aws_access_key_id=id&aws_secret_access_key=a/${b}/$c",
        "s3://id:$hush@locks/a",
        "az://$web/a?azure_storage_account_name=team",
        "abfss://$logs@team.dfs.core.windows.net/a",
        "https://team.blob.core.windows.net/$web/a",
    ] {
        Store::builder(url).environment([("AWS_REGION", "eu-west-1")]).open().await.expect(url);
    }
    for path in ["%24{A}", "%24%7BA%7D", "%24{{ a }}", "%24A", "%60a%60", "%25AA%25", "%7Ba}", "c$"]
    {
        let store = leaselock::open(format!("memory:///{path}")).await.expect(path);
        // Nested commands and handle files open the URL that the store reports.
        assert_eq!(leaselock::open(store.url()).await.expect(path).url(), store.url());
    }
}

#[tokio::test]
async fn prefix_option_is_checked_like_a_key() {
    let open = |prefix| Store::builder("memory:///").prefix(prefix).open();
    assert_eq!(open("${STAGE}").await.unwrap_err().kind(), ErrorKind::InvalidUrl);
    assert_eq!(open("$LATEST").await.unwrap().url(), "memory:///%24LATEST");
}

#[cfg(unix)]
#[tokio::test]
async fn tilde_is_refused_with_the_url_that_was_meant() {
    for (text, ending) in [
        ("~/locks", "file:///home/ana/locks"),
        ("file://~/locks", "file:///home/ana/locks"),
        ("file:~/locks", "file:///home/ana/locks"),
        ("~bo/locks", "absolute path"),
    ] {
        let builder = Store::builder(text).environment([("HOME", "/home/ana")]);
        let error = builder.open().await.unwrap_err();
        assert_eq!(error.kind(), ErrorKind::InvalidUrl);
        assert!(error.hint().unwrap().ends_with(ending), "{error:?}");
    }
}
