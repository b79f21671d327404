//! Tests the stores: their checks, dialects, permissions and clients.

mod changed_bucket;
mod check_cache;
mod check_crowds;
mod check_timeouts;
mod cloud_quirks;
mod conformance;
mod deletions;
mod diagnosis;
mod environment;
mod kms_keys;
mod minio;
mod names;
mod own_client;
mod plain_files;
mod policies;
mod profiles;
mod proofs;
mod proxy_404;
mod request_queue;
mod s3_dialects;
mod shared_clients;
mod spellings;
mod store;
mod store_answers;
