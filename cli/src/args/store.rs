//! Options of stores, from the command line, variables and `leaselock.toml`.

use std::collections::BTreeMap;

use url::{Url, form_urlencoded};

use crate::output::exit::CliError;
use crate::output::redact;

#[derive(Debug, Default)]
pub(crate) struct StoreSettings {
    pub(crate) options: Vec<StoreOption>,
    /// The source of the store's URL, unless that is the command line.
    pub(crate) url_origin: Option<String>,
}

#[derive(Debug)]
pub(crate) struct StoreOption {
    pub(crate) name: String,
    pub(crate) value: String,
    pub(crate) is_from_command_line: bool,
}

impl StoreSettings {
    /// The options for the store at `url`. Options of another provider are left out, unless they come from
    /// the command line. So secrets stay with their provider, and `--store file:///…` works everywhere.
    pub(crate) fn options(&self, url: &str) -> impl Iterator<Item = (&str, &str)> {
        let provider = match url.split("://").next().unwrap_or_default() {
            "s3" | "s3a" => Some("aws"),
            "gs" => Some("google"),
            "az" | "adl" | "azure" | "abfs" | "abfss" => Some("azure"),
            "file" | "memory" => Some(""),
            _ => None,
        };
        let fits = move |option: &&StoreOption| {
            let prefix = option.name.split('_').next().unwrap_or_default();
            let is_foreign = ["aws", "google", "azure"].contains(&prefix)
                && provider.is_some_and(|provider| provider != prefix);
            !is_foreign || option.is_from_command_line
        };
        self.options.iter().filter(fits).map(|option| (&*option.name, &*option.value))
    }

    /// `opened`, the URL of the store that was opened at `url`, with the options that locate it.
    ///
    /// Programs that CMD starts need the endpoint to find the lock. They must find secrets themselves.
    pub(crate) fn address(&self, url: &str, opened: &str) -> String {
        let Ok(mut address) = Url::parse(opened) else { return opened.to_owned() };
        let mut options: BTreeMap<_, _> =
            self.options(url).map(|(name, value)| (name.to_owned(), value.to_owned())).collect();
        // A plus sign in a store's URL is a plus sign.
        let query = Url::parse(url).ok().and_then(|url| Some(url.query()?.replace('+', "%2B")));
        let own = form_urlencoded::parse(query.as_deref().unwrap_or_default().as_bytes());
        options.extend(own.map(|(name, value)| (name.to_ascii_lowercase(), value.into_owned())));
        let has_secrets = options.keys().any(|name| redact::is_secret(name));
        // A key's id without its secret would count as half of a pair.
        options
            .retain(|name, _| !(redact::is_secret(name) || has_secrets && name.ends_with("_id")));
        if !options.is_empty() {
            let shown = options.iter().map(|(name, value)| (name, redact::redact(value)));
            let query =
                form_urlencoded::Serializer::new(String::new()).extend_pairs(shown).finish();
            address.set_query(Some(&query.replace('+', "%20")));
        }
        address.into()
    }

    /// Adds the source of the store's URL to a failure of that store.
    pub(crate) fn explain(&self, failure: CliError) -> CliError {
        match &self.url_origin {
            Some(origin) => failure.detail(&format!("the store is set by {origin}")),
            None => failure,
        }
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
}
