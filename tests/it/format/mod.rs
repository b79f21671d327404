//! Tests the formats of stored data.

mod corpus;
mod old_store;
mod record_format;
mod results_as_json;
