//! Explains in our own words why `object_store` rejected a store's settings.

use std::collections::BTreeMap;

use proto::types::error::{Error, ErrorKind, chain, with_causes};

/// A client option that can't be parsed. Omits the value, which may contain a password.
#[derive(Debug, thiserror::Error)]
#[error("the option {} is invalid", .key.as_ref())]
pub(crate) struct InvalidOption {
    pub(crate) key: object_store::ClientConfigKey,
    pub(crate) hint: &'static str,
}

impl From<InvalidOption> for object_store::Error {
    fn from(option: InvalidOption) -> Self {
        Self::Generic { store: "Config", source: option.into() }
    }
}

/// A mistake that a builder reports.
struct Mistake {
    /// The builder's error contains one of these.
    phrases: &'static [&'static str],
    /// The settings that can have this mistake. The builder uses the first one that is set.
    settings: &'static [&'static str],
    fault: &'static str,
    hint: &'static str,
}

const DEFAULT_CREDENTIALS: &str = "google_application_credentials";
const GOOGLE_KEYS: &[&str] =
    &["google_service_account", "google_service_account_key", DEFAULT_CREDENTIALS];
const CHECK_SETTINGS: &str =
    "check the options in the URL and the provider's environment variables";

const MISTAKES: &[Mistake] = &[
    Mistake {
        phrases: &["Unable to decode service account file"],
        settings: GOOGLE_KEYS,
        fault: "it is not a Google credentials file",
        hint: "use the JSON exactly as Google issued it; a service account key needs type, \
               private_key, private_key_id and client_email",
    },
    Mistake {
        phrases: &["pem file", "Invalid RSA key"],
        settings: GOOGLE_KEYS,
        fault: "its private_key is not a valid RSA key in PEM format",
        hint: "use the JSON exactly as Google issued it, with each line break in private_key \
               written as \\n",
    },
    Mistake {
        phrases: &["Invalid Access Key"],
        settings: &["azure_storage_account_key"],
        fault: "the account key is not in Base64",
        hint: "copy it again from `az storage account keys list`",
    },
    Mistake {
        phrases: &["SAS key", "SAS query pair"],
        settings: &["azure_storage_sas_key"],
        fault: "the shared access signature is not a query string with sv and sig",
        hint: "copy the whole signature again",
    },
    Mistake {
        phrases: &["Invalid encryption key"],
        settings: &["azure_storage_encryption_key"],
        fault: "it is not a 256-bit key in Base64",
        hint: "copy the whole key again",
    },
    Mistake {
        phrases: &["Unknown credential type"],
        settings: &["azure_credential_type"],
        fault: "there is no such credential type",
        hint: "use auto, bearer_token, access_key, client_secret, workload_identity, sas_token, \
               azure_cli or managed_identity",
    },
    Mistake {
        phrases: &["was requested but required configuration is missing"],
        settings: &["azure_credential_type"],
        fault: "the settings for that credential type are missing",
        hint: "add them, or use the type auto",
    },
    Mistake {
        phrases: &["Account must be specified"],
        settings: &[],
        fault: "the storage account is missing",
        hint: "set AZURE_STORAGE_ACCOUNT_NAME or AZURE_STORAGE_CONNECTION_STRING",
    },
    Mistake {
        phrases: &["Missing AccessKeyId"],
        settings: &[],
        fault: "there is a secret access key, but no access key ID",
        hint: "set both AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or neither",
    },
    Mistake {
        phrases: &["Missing SecretAccessKey"],
        settings: &[],
        fault: "there is an access key ID, but no secret access key",
        hint: "set both AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or neither",
    },
    Mistake {
        phrases: &["x-amz-server-side-encryption-customer-key"],
        settings: &["aws_sse_customer_key_base64"],
        fault: "SSE-C needs a key in Base64",
        hint: "set AWS_SSE_CUSTOMER_KEY_BASE64 to a 256-bit key in Base64",
    },
    Mistake {
        phrases: &["Invalid encryption type"],
        settings: &["aws_server_side_encryption"],
        fault: "there is no such encryption type",
        hint: "use AES256, aws:kms, aws:kms:dsse or sse-c",
    },
    Mistake {
        phrases: &["is not a valid checksum algorithm"],
        settings: &["aws_checksum_algorithm"],
        fault: "that checksum algorithm is not supported",
        hint: "use sha256",
    },
    Mistake {
        phrases: &["Invalid Zone suffix"],
        settings: &[],
        fault: "the bucket's name is not that of an S3 Express directory bucket",
        hint: "use a name that ends in --ZONE--x-s3, or turn off aws_s3_express",
    },
    Mistake {
        phrases: &["URL did not match any known pattern", "Unable parse source url"],
        settings: &[],
        fault: "the URL has none of the provider's forms",
        hint: "write it as s3://BUCKET/PREFIX, gs://BUCKET/PREFIX or az://CONTAINER/PREFIX",
    },
];

/// What we need from a store's settings to say which of them is at fault.
#[derive(Clone, Default)]
pub(crate) struct Diagnosis {
    /// Maps each setting's canonical name to a phrase that says where it was set.
    origins: BTreeMap<String, String>,
    values: BTreeMap<String, String>,
}

impl Diagnosis {
    /// Records the setting with this canonical `name`.
    pub(crate) fn add(&mut self, name: &str, value: &str, origin: String) {
        self.origins.insert(name.to_owned(), origin);
        self.values.insert(name.to_owned(), value.to_owned());
    }

    /// Records the application default credentials file, unless a setting already names it.
    #[cfg(feature = "gcp-base")]
    pub(crate) fn add_default_credentials(&mut self, path: &str) {
        self.origins.entry(DEFAULT_CREDENTIALS.to_owned()).or_insert(format!("the file {path}"));
    }

    /// Says where the setting `name` was set, as in "the environment variable AWS_REGION".
    pub(crate) fn origin(&self, name: &str) -> String {
        self.origins.get(name).cloned().unwrap_or_else(|| format!("the setting {name}"))
    }

    /// Converts a builder's error into one that quotes no setting, and has no cause that could.
    pub(crate) fn explain(&self, error: &object_store::Error) -> Error {
        // Our own errors, such as the one for missing root certificates, are safe to show.
        if let Some(own) = chain(error).find_map(|cause| cause.downcast_ref::<Error>()) {
            return own.clone();
        }
        if let Some(option) = chain(error).find_map(|cause| cause.downcast_ref::<InvalidOption>()) {
            let origin = self.origin(option.key.as_ref());
            return invalid(&origin, "its value cannot be parsed", option.hint);
        }
        // This error is about TLS or the user agent. A proxy's URL, which is the client's only
        // secret, causes an `InvalidOption` instead.
        if let Some(error) = chain(error).find(|cause| cause.is::<reqwest::Error>()) {
            let fault = format!("no HTTP client can be created: {}", with_causes(error));
            return incomplete(&fault, CHECK_SETTINGS);
        }

        // The builder's error for a boolean has the value, but not the setting's name.
        let text = with_causes(error);
        let mut switches = Vec::new();
        for (name, value) in &self.values {
            if text.contains(&format!("\"{value}\" as boolean")) {
                switches.push(self.origin(name));
            }
        }
        if !switches.is_empty() {
            return invalid(&switches.join(" or "), "it is not a boolean", "use true or false");
        }

        let is_reported = |mistake: &&Mistake| mistake.phrases.iter().any(|it| text.contains(it));
        let Some(mistake) = MISTAKES.iter().find(is_reported) else {
            return incomplete("the provider's client rejects them", CHECK_SETTINGS);
        };
        let mut fault = mistake.fault.to_owned();
        if let Some(json) = chain(error).find_map(|cause| cause.downcast_ref()) {
            fault = format!("{fault}: {}", json_fault(json));
        }
        match mistake.settings.iter().find_map(|name| self.origins.get(*name)) {
            Some(origin) => invalid(origin, &fault, mistake.hint),
            None => incomplete(&fault, mistake.hint),
        }
    }
}

/// Describes a JSON parser's error without its message, which quotes unexpected values.
pub(crate) fn json_fault(error: &serde_json::Error) -> String {
    // This one message quotes the name from a struct's definition, and nothing from the input.
    let message = error.to_string();
    if let Some(rest) = message.strip_prefix("missing field `")
        && let Some((field, _)) = rest.split_once('`')
    {
        format!("the JSON lacks the field {field}")
    } else if error.is_io() {
        "it cannot be read".to_owned()
    } else if error.is_data() {
        "the JSON has an unexpected value".to_owned()
    } else {
        format!("the JSON is malformed at line {}, column {}", error.line(), error.column())
    }
}

fn invalid(origin: &str, fault: &str, hint: &'static str) -> Error {
    Error::new(ErrorKind::InvalidUrl, format!("{origin} is invalid: {fault}")).with_hint(hint)
}

fn incomplete(fault: &str, hint: &'static str) -> Error {
    let message = format!("the store's URL or options are incomplete or wrong: {fault}");
    Error::new(ErrorKind::InvalidUrl, message).with_hint(hint)
}
