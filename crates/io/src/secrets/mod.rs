//! Keeps secrets out of errors, logs and variables. Used by both the library and the CLI.
//!
//! The rule is to show only text that we've written, parsed or redacted. How depends on its source:
//!
//! | source | what we show | module |
//! | --- | --- | --- |
//! | a user's setting | the parts that we could parse, or that are plain | `settings` |
//! | a server or a program | its words, without the secrets that it may echo | `values`, then `text` |
//! | another crate's error about credentials | a sentence of our own | `builder_errors`, `provider_errors` |
//!
//! Another crate can quote a secret in any form: the PEM parser, for example, prints a private key
//! as a list of numbers. No filter can know all the forms, so its error only selects our sentence.
//! An update can silently make that sentence a general one, so avoid adding phrases to the tables.

#[cfg(feature = "__http")]
pub(crate) mod builder_errors;
mod detection;
#[cfg(feature = "__http")]
pub(crate) mod provider_errors;
mod settings;
mod text;
#[cfg(feature = "__http")]
pub(crate) mod values;

#[cfg(feature = "aws-base")]
pub(crate) use detection::may_be_key;
pub use detection::{HIDDEN, is_plain, is_secret};
pub use settings::*;
pub use text::redact;
