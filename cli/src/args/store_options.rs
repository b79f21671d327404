//! Store options, such as a region or credentials.
//!
//! The configuration collects options from the command line, environment variables and
//! `leaselock.toml`. This module decides which of them apply to a given store, and which ones the
//! child (the user's command) may see.

use std::collections::BTreeMap;

use url::{Url, form_urlencoded};

use crate::output::exit::CliError;
use crate::output::redact;

/// Marks a secret option that we've removed from the child's store URL, as `withheld.NAME=ORIGIN`.
/// The library rejects such a URL unless the option is supplied some other way.
const WITHHELD: &str = "withheld.";

#[derive(Debug, Default)]
pub(crate) struct StoreSettings {
    options: Vec<StoreOption>,
    /// Where the store's URL was set. `None` for the command line.
    url_origin: Option<String>,
}

#[derive(Debug)]
pub(crate) struct StoreOption {
    /// The name in lower case.
    pub(crate) name: String,
    /// The name as the user wrote it.
    pub(crate) written_name: String,
    pub(crate) value: String,
    /// The command-line option, environment variable or configuration file line that set it.
    pub(crate) origin: String,
    pub(crate) is_from_command_line: bool,
}

impl StoreSettings {
    /// Adds an option. The configuration has already resolved precedence and passes each name only
    /// once, so there's no check for duplicates.
    pub(crate) fn add_option(&mut self, option: StoreOption) {
        self.options.push(option);
    }

    /// Records which environment variable or configuration file line set the store's URL.
    pub(crate) fn set_url_origin(&mut self, origin: String) {
        self.url_origin = Some(origin);
    }

    /// Returns the name and value of each option that applies to the store at `url`.
    pub(crate) fn options(&self, url: &str) -> impl Iterator<Item = (&str, &str)> {
        self.options_for(url).into_iter().map(|option| (&*option.name, &*option.value))
    }

    /// Returns the options that apply to the store at `url`.
    ///
    /// Options from the command line always apply, since the user meant them for this store.
    /// Options from other sources are skipped in two cases:
    ///
    /// - The option belongs to another provider. This keeps secrets with their provider, and lets
    ///   `--store file:///…` work even if `aws_region` is configured.
    /// - An outer leaselock withheld this secret, and got it from a different origin. Using ours,
    ///   perhaps from another profile, would authenticate us as someone else.
    fn options_for(&self, url: &str) -> Vec<&StoreOption> {
        let foreign = foreign_prefixes(url);
        let in_url = options_in(url);
        let applies = |option: &&StoreOption| {
            let prefix = option.name.split('_').next().unwrap_or_default();
            let outer_origin = in_url.get(&format!("{WITHHELD}{}", option.name));
            let is_other_secret = outer_origin.is_some_and(|origin| *origin != option.origin);
            option.is_from_command_line || !(foreign.contains(&prefix) || is_other_secret)
        };
        self.options.iter().filter(applies).collect()
    }

    /// Builds the store URL to pass to the child: `opened` plus the store's options. `url` is what
    /// the user gave, and `opened` is the URL that the library reports for it, which has no
    /// options.
    ///
    /// The options are included because a nested call that lacked the endpoint, say, would look for
    /// the lock on another server. Secrets are [`WITHHELD`], because the URL may end up in logs. If
    /// `url` came from `LEASELOCK_STORE` (`is_inherited`), its own secrets are kept: the child
    /// would have inherited them in that same variable anyway.
    pub(crate) fn address(&self, url: &str, opened: &str, is_inherited: bool) -> String {
        // Defensive: we can't add options to something that isn't a URL.
        let Ok(mut address) = Url::parse(opened) else { return opened.to_owned() };

        // Maps each name to its value and origin. The origin is `None` if the child may see the
        // value even if it's a secret. Options in the URL override configured ones.
        let mut options = BTreeMap::new();
        for option in self.options_for(url) {
            options.insert(option.name.clone(), (option.value.clone(), Some(&*option.origin)));
        }
        let url_origin = self.url_origin.as_deref().unwrap_or("--store");
        for (name, value) in options_in(url) {
            let is_public = is_inherited || name.starts_with(WITHHELD);
            options.insert(name, (value, if is_public { None } else { Some(url_origin) }));
        }

        // Withhold a key id along with its secret. Otherwise it would override the id of a key pair
        // that the child gets elsewhere. If there are no secrets, an id works on its own (a managed
        // identity's, for example), so it's passed on.
        let has_secrets = options
            .iter()
            .any(|(name, (value, origin))| origin.is_some() && is_secret(name, value));
        let mut passed = BTreeMap::new();
        for (name, (value, origin)) in options {
            let is_id_of_secret = has_secrets && name.ends_with("_id") && !name.contains("kms");
            match origin {
                Some(origin) if is_id_of_secret || is_secret(&name, &value) => {
                    passed.insert(format!("{WITHHELD}{name}"), origin.to_owned());
                }
                // Don't overwrite our own `withheld.` marker with one from an outer leaselock.
                _ => {
                    passed.entry(name).or_insert(value);
                }
            }
        }

        // An empty query would leave a bare `?`. The serializer encodes a space as `+`, but in a
        // store URL that's a literal plus sign, so use `%20`.
        if !passed.is_empty() {
            let query =
                form_urlencoded::Serializer::new(String::new()).extend_pairs(passed).finish();
            address.set_query(Some(&query.replace('+', "%20")));
        }
        address.into()
    }

    /// Adds to a store error where the store's URL was set, since the user may not know that an
    /// environment variable or a file chose it. Adds nothing for `--store`.
    ///
    /// Also restores the user's spelling of any option name that the error quotes, so that they can
    /// find it. The library saw only the lower-case name, and so couldn't tell whether it looks
    /// like a secret.
    pub(crate) fn explain(&self, mut failure: CliError) -> CliError {
        for StoreOption { name, written_name, value, .. } in &self.options {
            let shown = redact::shown_name(written_name, value);
            failure.message = failure.message.replace(&format!("{name:?}"), &format!("{shown:?}"));
        }
        match &self.url_origin {
            Some(origin) => failure.detail(&format!("the store is set by {origin}")),
            None => failure,
        }
    }
}

/// Returns the options in the query string of `url`, with lower-case names.
fn options_in(url: &str) -> BTreeMap<String, String> {
    // In a store URL `+` is a literal plus sign, but this parser would decode it as a space.
    let query = Url::parse(url).ok().and_then(|url| Some(url.query()?.replace('+', "%2B")));
    let options = form_urlencoded::parse(query.as_deref().unwrap_or_default().as_bytes());
    options.map(|(name, value)| (name.to_ascii_lowercase(), value.into_owned())).collect()
}

/// Whether `url` contains a password or a secret option.
pub(crate) fn url_has_secret(url: &str) -> bool {
    Url::parse(url).is_ok_and(|url| url.password().is_some())
        || options_in(url).iter().any(|(name, value)| is_secret(name, value))
}

/// Whether this option must be hidden from the child.
///
/// Redacting too much is harmless in a message, but here it would break nested calls. The store has
/// already accepted the option, so we can trust its name to distinguish a flag or a path from a
/// secret. The value matters too: an empty one only cancels an environment variable, while one such
/// as an endpoint may be a URL with a password.
pub(crate) fn is_secret(name: &str, value: &str) -> bool {
    // A proxy address may have no scheme, in which case `redact` doesn't recognise it as a URL.
    let has_password = value.split_once('@').is_some_and(|(user, _)| user.contains(':'));
    if has_password || redact::redact(value) != value {
        return true;
    }
    let harmless = [
        "_enabled",
        "_file",
        "_uri",
        "application_credentials",
        "credential_type",
        "skip_signature",
    ];
    let is_harmless = value.is_empty() || harmless.iter().any(|ending| name.ends_with(ending));
    redact::is_secret(name) && !is_harmless
}

/// Returns the option prefixes of every provider except the one that serves `url`. A prefix is the
/// part of the name before the first `_`, such as `aws` in `aws_region`.
///
/// Configured options with these prefixes aren't passed to the store, which would reject them or
/// receive another provider's secret. For local stores, every provider is foreign.
fn foreign_prefixes(url: &str) -> &'static [&'static str] {
    match url.split("://").next().unwrap_or_default() {
        "s3" | "s3a" => &["google", "azure"],
        "gs" => &["aws", "azure"],
        "az" | "adl" | "azure" | "abfs" | "abfss" => &["aws", "google"],
        "file" | "memory" => &["aws", "google", "azure"],
        // A scheme such as `https` doesn't identify the provider, so the store may need any option.
        _ => &[],
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn address_has_the_endpoint_but_no_secret() {
        for (url, opened, address) in [
            ("s3://b/a+b", "s3://b/a+b", "s3://b/a+b"),
            (
                "s3://b/p?aws_access_key_id=i&AWS_ENDPOINT=http://h:1&aws_secret_access_key=S",
                "s3://b/p",
                "s3://b/p?aws_endpoint=http%3A%2F%2Fh%3A1&withheld.aws_access_key_id=--store\
                 &withheld.aws_secret_access_key=--store",
            ),
            (
                "s3://b?aws_endpoint=http://u:S@h:1",
                "s3://b",
                "s3://b?withheld.aws_endpoint=--store",
            ),
            ("s3://b?proxy_url=u:S@h:1", "s3://b", "s3://b?withheld.proxy_url=--store"),
            (
                "s3://b?aws_container_credentials_relative_uri=x",
                "s3://b",
                "s3://b?aws_container_credentials_relative_uri=x",
            ),
            (
                "s3://b?aws_skip_signature=true&aws_token=&withheld.aws_secret=file",
                "s3://b",
                "s3://b?aws_skip_signature=true&aws_token=&withheld.aws_secret=file",
            ),
            (
                "az://c?azure_client_id=i&x=a+b%20c",
                "az://c",
                "az://c?azure_client_id=i&x=a%2Bb%20c",
            ),
        ] {
            assert_eq!(StoreSettings::default().address(url, opened, false), address, "{url}");
        }
    }

    #[test]
    fn configured_option_stays_with_its_provider() {
        let mut settings = StoreSettings::default();
        let (name, value) = ("aws_region".to_owned(), "r".to_owned());
        let origin = "leaselock.toml:1".to_owned();
        let written_name = String::clone(&name);
        settings.add_option(StoreOption {
            name,
            written_name,
            value,
            origin,
            is_from_command_line: false,
        });

        for (url, count) in [("s3://b", 1), ("https://h/b", 1), ("gs://b", 0), ("file:///d", 0)] {
            assert_eq!(settings.options(url).count(), count, "{url}");
        }
    }
}
