//! The format of records.

mod corpus;
mod record_format;
mod results_as_json;
