//! Tests that secrets never appear in any output.

use std::process::{Command, Output};
use std::thread;

use leaselock_test_support::emulators::Backend;

use super::Home;
use crate::support::{assert_code, finish, stderr, stdout};

/// Contains a quote, because messages about a URL are often cut there. We search for both halves.
const SECRET: &str = "hunter2'Xyzzy";

#[track_caller]
fn assert_kept(way: &str, text: &str) {
    for part in ["hunter2", "Xyzzy"] {
        assert!(!text.contains(part), "{way} shows it: {text}");
    }
}

/// Options for an endpoint where nothing is listening.
const NOWHERE: &str = "aws_endpoint=http://127.0.0.1:9&aws_allow_http=true&aws_region=r";
const OPTIONS: [&str; 4] = [
    "aws_endpoint=http://127.0.0.1:9",
    "aws_allow_http=true",
    "aws_region=r",
    "aws_access_key_id=a",
];

fn toml(options: &[String]) -> String {
    let options = options.iter().map(|option| option.split_once('=').unwrap());
    let lines = options.map(|(name, value)| format!("{name} = {value:?}\n"));
    format!("store = 's3://b'\n[store-options]\n{}", lines.collect::<String>())
}

/// One way of passing a secret to the CLI.
#[derive(Clone, Default)]
struct Way {
    name: &'static str,
    arguments: Vec<String>,
    variables: Vec<(&'static str, String)>,
    file: Option<String>,
}

impl Way {
    fn new(name: &'static str) -> Self {
        Self { name, ..Self::default() }
    }

    fn arguments(mut self, arguments: &[&str]) -> Self {
        self.arguments.extend(arguments.iter().map(ToString::to_string));
        self
    }

    fn variable(mut self, name: &'static str, value: impl Into<String>) -> Self {
        self.variables.push((name, value.into()));
        self
    }

    fn file(self, text: impl Into<String>) -> Self {
        Self { file: Some(text.into()), ..self }
    }

    fn leaselock(&self, home: &Home) -> Command {
        let mut command = home.leaselock(&[]);
        command.args(&self.arguments).envs(self.variables.iter().cloned());
        if let Some(text) = &self.file {
            home.write(text);
        }
        command
    }
}

/// Returns URLs that contain a secret, each passed as an option, as a variable and in a file.
fn in_a_url() -> Vec<Way> {
    let query = format!("s3://b?{NOWHERE}&aws_access_key_id=a&aws_secret_access_key={SECRET}");
    let endpoint = format!("http://u:{SECRET}@");
    let azure = "az://c?azure_storage_account_name=a";
    let ways = [
        ("query", query.clone()),
        ("session token", format!("{query}&aws_session_token={SECRET}")),
        ("user of the endpoint", query.replacen("http://", &endpoint, 1)),
        ("user", format!("s3://{SECRET}@b?{NOWHERE}&aws_skip_signature=true")),
        ("password", format!("s3://u:{SECRET}@b?{NOWHERE}&aws_skip_signature=true")),
        ("mistyped scheme", format!("s3//u:{SECRET}@b")),
        ("mistyped scheme, user", format!("s3:/{SECRET}@b")),
        ("no scheme", format!("{SECRET}@b?aws_secret_access_key={SECRET}")),
        ("unknown scheme", format!("s4://{SECRET}@b?token={SECRET}#{SECRET}")),
        ("unknown option", format!("s3://b?my_secret={SECRET}")),
        ("option without a name", format!("s3://b?{SECRET}")),
        ("password of a host", format!("http://u:{SECRET}@b/p")),
        ("key that is not base64", format!("{azure}&azure_storage_account_key={SECRET}")),
        ("signature", format!("{azure}&azure_storage_sas_key={SECRET}")),
        ("service account", format!("gs://b?google_service_account_key=\"{SECRET}\"")),
        ("option of a directory", format!("file:///tmp?aws_secret_access_key={SECRET}")),
    ];
    let each_way = |(name, url): (_, String)| {
        [
            Way::new(name).arguments(&["--store", &url]),
            Way::new(name).variable("LEASELOCK_STORE", &url),
            Way::new(name).file(format!("store = {url:?}")),
        ]
    };
    ways.into_iter().flat_map(each_way).collect()
}

fn in_options() -> Vec<Way> {
    let mut options: Vec<_> = OPTIONS.iter().map(ToString::to_string).collect();
    let plain = toml(&options);
    options.push(format!("aws_secret_access_key={SECRET}"));
    let flags: Vec<_> = options.iter().flat_map(|it| ["--store-option", it]).collect();
    let in_profile = toml(&options).replace("[store-options]", "[profile.p.store-options]");
    let json = format!("\"{SECRET}\"");
    vec![
        Way::new("--store-option").arguments(&["--store", "s3://b"]).arguments(&flags),
        Way::new("LEASELOCK_STORE_OPTIONS")
            .variable("LEASELOCK_STORE", "s3://b")
            .variable("LEASELOCK_STORE_OPTIONS", options.join("\n")),
        Way::new("store-options").file(toml(&options)),
        Way::new("a profile").arguments(&["--profile", "p"]).file(in_profile),
        Way::new("the provider's environment variables")
            .file(plain)
            .variable("AWS_SECRET_ACCESS_KEY", SECRET)
            .variable("AWS_SESSION_TOKEN", SECRET),
        Way::new("a wrong variable of the provider")
            .variable("LEASELOCK_STORE", "gs://b")
            .variable("GOOGLE_SERVICE_ACCOUNT_KEY", json),
        Way::new("an option without a name").arguments(&["--store-option", SECRET]),
        Way::new("a word that is no command").arguments(&[&format!("s3://u:{SECRET}@b")]),
        Way::new("a variable without a name").variable("LEASELOCK_STORE_OPTIONS", SECRET),
    ]
}

fn in_wrong_files() -> Vec<Way> {
    let texts = [
        format!("aws_secret_access_key = \"{SECRET}"),
        format!("aws_secret_access_key = {SECRET}"),
        format!("aws_secret_access_key = \"{SECRET}\""),
        format!("[store-options]\naws_secret_access_key = [\"{SECRET}\"]"),
        format!("store-options = \"aws_secret_access_key={SECRET}\""),
        format!("store = {{ url = \"{SECRET}\" }}"),
        format!("profile = \"{SECRET}\""),
        SECRET.to_owned(),
    ];
    texts.into_iter().map(|text| Way::new("a wrong file").file(text)).collect()
}

fn everything(output: &Output) -> String {
    stdout(output) + &stderr(output)
}

#[test]
#[cfg_attr(not(feature = "test-clock"), ignore = "needs the feature test-clock")]
fn no_command_shows_a_secret() {
    let commands: [&[&str]; 5] = [
        &["config"],
        &["doctor"],
        &["ls"],
        &["show", "etl"],
        &["run", "-n", "--json", "etl", "--", "true"],
    ];
    // Run the commands in parallel, because they spend most of their time waiting for timeouts.
    let hidden: usize = thread::scope(|scope| {
        let tried = commands.map(|arguments| scope.spawn(|| hidden_by(arguments)));
        tried.into_iter().map(|trial| trial.join().unwrap()).sum()
    });
    // `config` should have hidden the secret in each URL and each option.
    assert!(hidden >= 48, "it came to where it could be shown only {hidden} times");
}

/// Runs a command with each `Way`, and checks that no secret is printed. Returns how many times
/// `config` showed a value as hidden.
fn hidden_by(arguments: &[&str]) -> usize {
    let mut hidden = 0;
    for way in [in_a_url(), in_options(), in_wrong_files()].concat() {
        let name = way.name;
        let home = Home::new();
        let mut command = way.leaselock(&home);
        if matches!(arguments[0], "ls" | "show") {
            // These retry for half a minute, so run their clock a hundred times as fast.
            command.env("LEASELOCK_TEST_CLOCK", "0 99000000");
        }
        // `-vvv` logs even more than `-vv`.
        let output = finish(command.arg("-vvv").args(arguments));
        let message = everything(&output);
        assert_kept(&format!("{name}, {arguments:?}"), &message);
        match arguments[0] {
            "config" => hidden += usize::from(message.contains("hidden")),
            _ => assert_ne!(output.status.code(), Some(0), "{name}: {message}"),
        }
    }
    hidden
}

#[test]
fn setting_in_the_wrong_argument_shows_no_secret() {
    let as_one_word = format!("--store s3://id:{SECRET}@b");
    let store = format!("s3://b?aws_secret_access_key={SECRET}");
    let settings = format!("store = {store:?}");
    let home = Home::new();
    for (arguments, expected) in [
        (&["ls", as_one_word.as_str()][..], "as two arguments"),
        (&["run", "a", "true", "--store", store.as_str()][..], "put `--` before the command"),
        (&["--config", settings.as_str(), "ls"][..], "cannot read (hidden)"),
        (&["--store", &home.store(), "ls", store.as_str()][..], "--store names another"),
    ] {
        let shown = everything(&home.output(arguments));

        assert_kept(expected, &shown);
        assert!(shown.contains(expected), "{shown}");
    }
}

/// Appears in the middle of every secret. Hosts are printed in lower case, so we search for both
/// cases.
const MARK: &str = "MARK";
/// Secrets with the characters that matter to URL parsers: slashes, plus signs and padding.
const SECRETS: [&str; 5] = ["xMARKx", "ab/MARK+x", "/MARKx", "12/xMARK/y", "x+MARKx=="];
/// Ways that people specify a store, either correctly or in another tool's syntax. `{}` stands for
/// the secret.
const FORMS: [&str; 14] = [
    "s3://b/p?aws_secret_access_key={}&aws_access_key_id=id&aws_region=r",
    "s3://b?aws_region=r&aws_access_key_id=id&aws_secret_access_key={}",
    "s3://b/p?aws_endpoint=http://127.0.0.1:9&aws_session_token={}",
    "s3://b/p?aws_endpoint=https://u:{}@localhost/s3",
    "s3://b/p?aws_profile=p&aws_session_token={}",
    "s3://ID:{}@b/p",
    "https://b.s3.eu-west-1.amazonaws.com/p?X-Amz-Expires=60&X-Amz-Signature={}",
    "az://c/p?azure_storage_account_name=a&azure_storage_account_key={}",
    "az://c/p?connection_string=AccountName=a;AccountKey={};EndpointSuffix=core.windows.net",
    "https://a.blob.core.windows.net/c?sv=2022-11-02&sig={}&sp=rw",
    "DefaultEndpointsProtocol=https;AccountName=a;AccountKey={};EndpointSuffix=core.windows.net",
    "BlobEndpoint=https://a.blob.core.windows.net/;SharedAccessSignature=sv=2022-11-02&sig={}",
    "gs://b/p?google_bearer_token={}",
    r#"{"type":"service_account","private_key":"{}"}"#,
];

/// Returns one of the [`FORMS`] with a punctuation character removed, replaced or doubled. The
/// result may also be quoted or escaped.
fn damaged_store(random: &mut fastrand::Rng) -> String {
    let form = random.choice(FORMS).unwrap();
    let mut store = form.replace("{}", random.choice(SECRETS).unwrap());

    let signs: Vec<_> = store.match_indices(|it: char| it.is_ascii_punctuation()).collect();
    let (at, sign) = random.choice(signs).unwrap();
    let doubled = sign.repeat(2);
    let escaped = format!("%{:02X}", sign.as_bytes()[0]);
    let damage = ["", " ", "\n", "?", "&", ";", ":", "/", "=", "#", ",", "@", &doubled, &escaped];
    store.replace_range(at..=at, random.choice(damage).unwrap());

    match random.u8(..10) {
        0 => format!("\"{store}\""),
        1 => format!("LEASELOCK_STORE={store}"),
        2 => store.replace('?', "%3F").replace('&', "%26").replace('=', "%3D"),
        _ => store,
    }
}

fn has_mark(shown: &str) -> bool {
    shown.to_uppercase().contains(MARK)
}

#[test]
fn damaged_store_shows_no_secret_in_the_library() {
    let mut random = fastrand::Rng::with_seed(1);
    let mut leaks = Vec::new();
    let mut opened = 0;
    for _ in 0..1000 {
        let store = damaged_store(&mut random);
        let builder = leaselock::Store::builder(&store).environment([("HOME", "/nonexistent")]);
        let before = format!("{builder:?} {}", leaselock::redact::shown_url(&store));

        let result = leaselock::block_on(builder.open());

        opened += usize::from(result.is_ok());
        let shown = format!("{before} {result:?}");
        if has_mark(&shown) {
            leaks.push(format!("{store:?} is shown as {shown}"));
        }
    }
    assert!(leaks.is_empty(), "{}", leaks.join("\n"));
    // About 50 of the damaged URLs should still be valid.
    assert!((10..950).contains(&opened), "{opened} stores were opened");
}

#[test]
fn damaged_store_shows_no_secret_in_the_command() {
    let mut random = fastrand::Rng::with_seed(1);
    let home = Home::new();
    // A line break makes two stores, and the first one's endpoint is the start of the password.
    // So it is if a `#` cuts the password off, or if its `@` is lost.
    let split = ["\ny@localhost/s3", "\nlocalhost/s3", "\nmo:re@h", "#y@localhost", "localhost/s3"]
        .map(|rest| format!("s3://b/p?aws_endpoint=https://u:12/xMARK{rest}"));
    for store in split.into_iter().chain((0..30).map(|_| damaged_store(&mut random))) {
        let options = store.split_once('?').map_or(&*store, |(_, options)| options);
        let as_store = ["--store", &store];
        let as_option = ["--store", "s3://b", "--store-option", options];
        for setting in [&as_store[..], &as_option] {
            // The unknown option makes `ls` exit before it sends a request.
            for command in [&["config"][..], &["ls", "--store-option", "zzz=1"]] {
                let shown = everything(&home.output(&[command, setting].concat()));
                assert!(!has_mark(&shown), "{setting:?} is shown as {shown}");
            }
        }
    }
}

/// Prints the variables that leaselock sets for CMD.
const PRINT: &str = "\
echo $LEASELOCK_STORE; env | grep ^LEASELOCK_ | grep -v ^LEASELOCK_STORE_OPTIONS";

fn run_output(home: &Home, way: &Way) -> String {
    let mut command = way.leaselock(home);
    let output = finish(command.args(["-vvv", "run", "etl", "--", "sh", "-c", PRINT]));
    assert_code(&output, 0);
    let message = everything(&output);
    assert!(message.contains("LEASELOCK_TOKEN="), "{message}");
    message
}

#[test]
fn environment_of_cmd_has_no_secret() {
    let home = Home::new();
    let option = format!("aws_secret_access_key={SECRET}");
    let text = toml(std::slice::from_ref(&option)).replace("s3://b", &home.store());
    let token = format!("aws_session_token={SECRET}");
    let way = Way::new("a directory").file(text).variable("LEASELOCK_STORE_OPTIONS", token);
    let message = run_output(&home, &way);
    assert_kept(way.name, &message);
    assert!(message.starts_with(&home.store()), "{message}");
}

#[test]
#[ignore = "needs an emulator"]
fn cmd_gets_the_address_of_a_bucket_without_credentials() {
    let url = Backend::Ministack.fresh_url().as_str().to_owned();
    let (place, query) = url.split_once('?').unwrap();
    let mut options: Vec<_> = query.split('&').collect();
    options.retain(|option| !option.starts_with("aws_secret_access_key="));
    // The emulator accepts any secret key.
    let query = format!("{}&aws_secret_access_key={SECRET}", options.join("&"));
    let url = format!("{}?{query}", place.replacen("s3://", &format!("s3://{SECRET}@"), 1));
    let home = Home::new();
    for way in [
        Way::new("an option").arguments(&["--store", &url]),
        Way::new("a file").file(format!("store = {url:?}")),
    ] {
        let message = run_output(&home, &way);
        assert_kept(way.name, &message);
        assert!(
            message.starts_with(&format!("{place}?aws_allow_http=true&aws_endpoint=")),
            "{message}"
        );
    }
}
