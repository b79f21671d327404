//! Tests the record format.

mod corpus;
mod record_format;
mod results_as_json;
