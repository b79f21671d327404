//! Tests that a nested `leaselock` either uses the outer one's credentials or fails.

use std::process::{Command, Output, Stdio};

use leaselock_test_support::emulators::Backend;

use super::{Home, write};
use crate::support::{assert_code, finish, stderr, stdout};

on_every_emulator!(
    #[ignore = "needs an emulator"]
    inner_command_has_the_keys_of_variables_and_of_the_users_file,
    #[ignore = "needs an emulator"]
    inner_command_says_which_secret_it_lacks,
);

const INNER: &str = env!("CARGO_BIN_EXE_leaselock");

/// A store on an emulator, with its options in the various forms that the CLI accepts.
struct Bucket {
    url: String,
    place: String,
    /// Each option as `NAME=VALUE`.
    options: Vec<String>,
    /// The name and value of the secret option.
    secret: (String, String),
}

impl Bucket {
    fn new(backend: Backend) -> Self {
        let url = url::Url::parse(backend.fresh_url().as_str()).unwrap();
        let pairs: Vec<_> = url.query_pairs().into_owned().collect();
        Self {
            url: url.to_string(),
            place: url[..url::Position::AfterPath].to_owned(),
            options: pairs.iter().map(|(name, value)| format!("{name}={value}")).collect(),
            secret: pairs.into_iter().find(|(name, _)| name.ends_with("_key")).unwrap(),
        }
    }

    fn flags(&self) -> Vec<&str> {
        self.options.iter().flat_map(|option| ["--store-option", option]).collect()
    }

    /// Formats the options as a config file table.
    fn table(&self, title: &str) -> String {
        let pairs = self.options.iter().map(|option| option.split_once('=').unwrap());
        let lines: String = pairs.map(|(name, value)| format!("{name} = {value:?}\n")).collect();
        format!("[{title}]\n{lines}")
    }

    /// Returns a `leaselock` command for this store, without the store's options. The environment
    /// has different credentials, standing in for the host's own.
    fn outer(&self, home: &Home) -> Command {
        let mut command = home.leaselock(&[]);
        command.env("LEASELOCK_STORE", &self.place).env("LEASELOCK_NO_CHECK", "true");
        command.env("AWS_ACCESS_KEY_ID", "host").env("AWS_SECRET_ACCESS_KEY", "host");
        command.env("AZURE_STORAGE_TOKEN", "").env("AZURE_STORAGE_ACCOUNT_KEY", "aG9zdA==");
        // If a command loses the emulator's address, it must not reach the real cloud.
        command.env("HTTPS_PROXY", "http://127.0.0.1:1");
        command
    }
}

/// Runs `inner` nested under `subcommand`, after printing the store URL that it inherits.
fn nest(outer: &mut Command, subcommand: &str, inner: &[&str]) -> Output {
    let script = "echo \"$LEASELOCK_STORE\"; exec \"$@\"";
    outer.args([subcommand, "outer", "--", "sh", "-c", script, "sh", INNER]).args(inner);
    // Keep stdin open, because `hold` gives up at EOF.
    let (input, _open) = std::io::pipe().unwrap();
    finish(outer.stdin(Stdio::from(input)))
}

fn inner_command_has_the_keys_of_variables_and_of_the_users_file(backend: Backend) {
    let bucket = Bucket::new(backend);
    // This `show`, nested two levels down, sees `outer` as held only if it reaches the same store.
    let inner = ["run", "middle", "--", INNER, "show", "--json", "outer"];
    let check = |outer: &mut Command, subcommand| {
        let output = nest(outer, subcommand, &inner);
        assert_code(&output, 0);
        assert!(stdout(&output).contains("\"held\""), "{}", stdout(&output));
        stdout(&output).lines().next().unwrap().to_owned()
    };

    let home = Home::new();
    let (name, _) = &bucket.secret;
    for subcommand in ["run", "elect"] {
        let passed = check(bucket.outer(&home).env("LEASELOCK_STORE", &bucket.url), subcommand);
        assert!(passed.contains(name) && !passed.contains("withheld"), "{passed}");
    }

    let options = bucket.options.join("\n");
    let passed = check(bucket.outer(&home).env("LEASELOCK_STORE_OPTIONS", options), "run");
    assert!(passed.contains(&format!("withheld.{name}=LEASELOCK_STORE_OPTIONS")), "{passed}");

    home.write(&bucket.table("store-options"));
    let passed = check(&mut bucket.outer(&home), "run");
    assert!(passed.contains(&format!("withheld.{name}=")), "{passed}");

    // The default file's top-level options now have a wrong key, so the inner commands must not use
    // them.
    let wrong = format!("[store-options]\n{name} = \"d3Jvbmc=\"\n");
    home.write(&(wrong + &bucket.table("profile.p.store-options")));
    check(bucket.outer(&home).args(["--profile", "p"]), "run");
    write(&home.path().join("other.toml"), &bucket.table("store-options"));
    check(bucket.outer(&home).current_dir(home.path()).args(["--config", "other.toml"]), "run");
}

#[test]
fn inner_command_reads_no_file_if_the_outer_one_reads_none() {
    let home = Home::new();
    home.write("[store-options]\naws_access_key_id = \"somebody-else\"\n");
    let mut outer = home.leaselock(&["--config", "", "--store", &home.store()]);

    let output = nest(&mut outer, "run", &["config"]);

    assert_code(&output, 0);
    assert!(!stdout(&output).contains("aws_access_key_id"), "{}", stdout(&output));
}

fn inner_command_says_which_secret_it_lacks(backend: Backend) {
    let bucket = Bucket::new(backend);
    let home = Home::new();
    let (name, secret) = &bucket.secret;
    // The inner command can find these credentials, but can't tell whether they're the outer one's.
    home.write(&bucket.table("store-options"));
    let file = write(&home.path().join("other.toml"), &bucket.table("store-options"));
    let url_file = write(&home.path().join("url.toml"), &format!("store = {:?}", bucket.url));

    let run = ["run", "inner", "--", "true"];
    let without_file = ["--config", "", "run", "inner", "--", "true"];
    let cases: [(Vec<&str>, &str, &[&str], &str); 5] = [
        (vec!["--store", &bucket.url], "run", &run, "(from --store)"),
        (vec!["--store", &bucket.url], "elect", &["hold", "inner"], "(from --store)"),
        (bucket.flags(), "run", &["elect", "inner", "--", "true"], "(from --store-option)"),
        (vec!["--config", file.to_str().unwrap()], "run", &without_file, "other.toml:"),
        (vec!["--config", url_file.to_str().unwrap()], "run", &run, "url.toml:1"),
    ];
    for (arguments, subcommand, inner, origin) in cases {
        let mut outer = bucket.outer(&home);
        if origin == "url.toml:1" {
            outer.env_remove("LEASELOCK_STORE");
        }
        let output = nest(outer.args(arguments), subcommand, inner);

        assert_code(&output, 77);
        let said = stderr(&output);
        assert!(said.contains(name) && said.contains(origin), "{said}");
        let encoded: String = url::form_urlencoded::byte_serialize(secret.as_bytes()).collect();
        let shown = stdout(&output) + &said;
        assert!(!shown.contains(secret) && !shown.contains(&encoded), "{shown}");
    }

    // Following the hint, which says to pass the options again, must work.
    let inner = [&bucket.flags()[..], &run].concat();
    assert_code(&nest(bucket.outer(&home).args(["--store", &bucket.url]), "run", &inner), 0);
}
