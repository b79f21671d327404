//! The format of records, and the pure decisions about them.

mod corpus;
mod properties;
mod record_format;
mod results_as_json;
