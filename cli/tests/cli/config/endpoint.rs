//! Tests that `config` and `doctor` show which setting chose the endpoint.

use leaselock_test_support::emulators::Backend;

use super::*;
use crate::schema::Schema;

#[test]
fn config_names_the_variable_that_chose_the_endpoint() {
    let home = Home::new();
    let url = "http://127.0.0.1:1";
    let string = format!("BlobEndpoint={url};AccountName=a;AccountKey=hush");
    for (store, variable, value) in [
        ("s3://lake", "AWS_ENDPOINT", url),
        ("s3://lake", "AWS_ENDPOINT_URL_S3", "http://ana:hush@127.0.0.1:1"),
        ("az://lake", "AZURE_STORAGE_CONNECTION_STRING", &string),
        ("az://lake?use_emulator=true", "AZURITE_BLOB_STORAGE_URL", url),
        ("gs://lake", "STORAGE_EMULATOR_HOST", "127.0.0.1:1"),
    ] {
        let shown = setting(home.leaselock(&["--store", store]).env(variable, value), "endpoint");
        assert_eq!(shown, [url.to_owned(), format!("the environment variable {variable}")]);
    }
}

#[test]
fn config_shows_why_an_endpoint_is_refused() {
    let home = Home::new();
    for (store, variable) in [("az://lake", "AZURE_ENDPOINT"), ("gs://lake", "GOOGLE_BASE_URL")] {
        let mut command = home.leaselock(&["config", "--store", store]);
        let output = finish(command.env(variable, "http://127.0.0.1:1"));
        assert_code(&output, 0);
        assert!(stdout(&output).contains(variable), "{}", stdout(&output));
    }
}

#[test]
fn config_shows_no_endpoint_if_any_store_does_not_parse() {
    let home = Home::new();
    for other in ["no URL", "no:scheme", "s3://lake#fragment"] {
        let stores = format!("s3://lake?aws_endpoint=https://u:12\n{other}");
        let shown = setting(&mut home.leaselock(&["--store", &stores]), "endpoint");
        assert!(shown[0].starts_with("(unknown)"), "{shown:?}");
    }
}

#[test]
#[ignore = "needs an emulator"]
fn doctor_names_the_variable_that_chose_the_endpoint() {
    let home = Home::new();
    let mut store = url::Url::parse(Backend::Ministack.fresh_url().as_str()).unwrap();
    let (endpoint, others): (Vec<_>, Vec<_>) =
        store.query_pairs().into_owned().partition(|(name, _)| name == "aws_endpoint");
    store.query_pairs_mut().clear().extend_pairs(others);
    let doctor = |arguments: &[&str]| {
        let mut command = home.leaselock(arguments);
        command.env("LEASELOCK_STORE", store.as_str()).env("AWS_ENDPOINT", &endpoint[0].1);
        stdout(&finish(&mut command))
    };

    let text = doctor(&["doctor"]);
    assert!(text.contains(&endpoint[0].1) && text.contains("AWS_ENDPOINT"), "{text}");
    let printed: Value = serde_json::from_str(&doctor(&["doctor", "--json"])).unwrap();
    Schema::read().check("diagnosis", &printed);
    assert_eq!(printed["endpoint"]["origin"], "the environment variable AWS_ENDPOINT");
}
