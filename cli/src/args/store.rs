//! Store options, such as a region or credentials, and which of them go where.
//!
//! The configuration collects them from the command line, from variables and from `leaselock.toml`.
//! This module decides which of them a given store gets, and which the child may see.

use std::collections::BTreeMap;

use url::{Url, form_urlencoded};

use crate::output::exit::CliError;
use crate::output::redact;

#[derive(Debug, Default)]
pub(crate) struct StoreSettings {
    options: Vec<StoreOption>,
    /// The source of the store's URL, unless that is the command line.
    url_origin: Option<String>,
}

#[derive(Debug)]
pub(crate) struct StoreOption {
    /// In lower case.
    pub(crate) name: String,
    pub(crate) value: String,
    pub(crate) is_from_command_line: bool,
}

impl StoreSettings {
    /// Adds an option that has won in the configuration. That has one for each name, so we need not
    /// look for duplicates.
    pub(crate) fn add_option(&mut self, option: StoreOption) {
        self.options.push(option);
    }

    /// Notes the variable or the line of the file that has set the store's URL.
    pub(crate) fn set_url_origin(&mut self, origin: String) {
        self.url_origin = Some(origin);
    }

    /// The names and values of the options for the store at `url`.
    ///
    /// We leave out the options of other providers, so that secrets stay with their provider, and
    /// `--store file:///…` works in spite of a configured `aws_region`. What the user has typed on
    /// the command line is meant for this store, so we always pass that on.
    pub(crate) fn options(&self, url: &str) -> impl Iterator<Item = (&str, &str)> {
        let foreign = foreign_prefixes(url);
        let applies = move |option: &&StoreOption| {
            let prefix = option.name.split('_').next().unwrap_or_default();
            option.is_from_command_line || !foreign.contains(&prefix)
        };
        self.options.iter().filter(applies).map(|option| (&*option.name, &*option.value))
    }

    /// The URL by which the child can find the store: `opened`, with all options but the secret
    /// ones. `url` is what the user gave, and `opened` is what the library reports for it, without
    /// options.
    ///
    /// Without an option such as the endpoint, a nested command would look for the lock on another
    /// server. It has to find credentials by itself, because the URL may end up in logs.
    pub(crate) fn address(&self, url: &str, opened: &str) -> String {
        // This is only defensive. Options cannot be added to something that is no URL.
        let Ok(mut address) = Url::parse(opened) else { return opened.to_owned() };
        let mut options: BTreeMap<_, _> =
            self.options(url).map(|(name, value)| (name.to_owned(), value.to_owned())).collect();

        // Options in the URL win over the configured ones. In a store's URL a plus sign is a plus
        // sign, but this parser would read it as a space.
        let query = Url::parse(url).ok().and_then(|url| Some(url.query()?.replace('+', "%2B")));
        let own = form_urlencoded::parse(query.as_deref().unwrap_or_default().as_bytes());
        options.extend(own.map(|(name, value)| (name.to_ascii_lowercase(), value.into_owned())));

        // If we remove a secret, we also remove the ids. The library would take a key's id without
        // its secret for half of a pair. Without any secret, an id stands for itself, as that of a
        // managed identity does, and the child needs it.
        let has_secrets = options.keys().any(|name| redact::is_secret(name));
        options.retain(|name, _| {
            let is_id_of_secret = has_secrets && name.ends_with("_id");
            !redact::is_secret(name) && !is_id_of_secret
        });

        // A value such as an endpoint may itself be a URL with a password. Without options we set
        // no query, which would leave a bare `?`. The serializer writes a space as `+`, which a
        // store's URL would read as a plus sign.
        if !options.is_empty() {
            let shown = options.iter().map(|(name, value)| (name, redact::redact(value)));
            let query =
                form_urlencoded::Serializer::new(String::new()).extend_pairs(shown).finish();
            address.set_query(Some(&query.replace('+', "%20")));
        }
        address.into()
    }

    /// Adds the source of the store's URL to a failure of that store. The user may not know that a
    /// variable or a file has chosen it. There is nothing to add if they have typed `--store`, or
    /// if it is the default store.
    pub(crate) fn explain(&self, failure: CliError) -> CliError {
        match &self.url_origin {
            Some(origin) => failure.detail(&format!("the store is set by {origin}")),
            None => failure,
        }
    }
}

/// The prefixes of the options that belong to other providers than that of `url`. A prefix is the
/// part of the name before its first `_`, such as `aws` in `aws_region`. A configured option with
/// one of them is kept from this store, so that it neither refuses the option nor gets another
/// provider's secret. Local stores have no provider.
fn foreign_prefixes(url: &str) -> &'static [&'static str] {
    match url.split("://").next().unwrap_or_default() {
        "s3" | "s3a" => &["google", "azure"],
        "gs" => &["aws", "azure"],
        "az" | "adl" | "azure" | "abfs" | "abfss" => &["aws", "google"],
        "file" | "memory" => &["aws", "google", "azure"],
        // A scheme such as `https` does not tell the provider. We pass all options on, since the
        // store may need any of them.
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
                "s3://b/p?aws_access_key_id=i&AWS_ENDPOINT=http://u:S@h:1&aws_secret_access_key=S",
                "s3://b/p",
                "s3://b/p?aws_endpoint=http%3A%2F%2Fh%3A1",
            ),
            (
                "az://c?azure_client_id=i&x=a+b%20c",
                "az://c",
                "az://c?azure_client_id=i&x=a%2Bb%20c",
            ),
        ] {
            assert_eq!(StoreSettings::default().address(url, opened), address, "{url}");
        }
    }

    #[test]
    fn configured_option_stays_with_its_provider() {
        let mut settings = StoreSettings::default();
        let (name, value) = ("aws_region".to_owned(), "r".to_owned());
        settings.add_option(StoreOption { name, value, is_from_command_line: false });

        for (url, count) in [("s3://b", 1), ("https://h/b", 1), ("gs://b", 0), ("file:///d", 0)] {
            assert_eq!(settings.options(url).count(), count, "{url}");
        }
    }
}
