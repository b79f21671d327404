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
    let mut command = home.leaselock(&["config", "--store", "az://lake"]);
    let output = finish(command.env("AZURE_ENDPOINT", "http://127.0.0.1:1"));
    assert_code(&output, 0);
    assert!(stdout(&output).contains("AZURE_ENDPOINT"), "{}", stdout(&output));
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
