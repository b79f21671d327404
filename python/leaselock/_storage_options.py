"""Translates store options from the names that other libraries use.

A program that uses object storage already has settings for s3fs, deltalake, polars, PyIceberg or obstore. This module
maps the common ones to the names used by the Rust object_store crate, and converts the values to strings. Unknown names
are passed through for the Rust core to reject, and we then restore the user's spelling in the error message.
"""

from __future__ import annotations

from ._arguments import to_bool

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any, Iterator, Mapping

#: Maps the option names of s3fs, gcsfs, adlfs and PyIceberg to ours, after `ICEBERG_PREFIXES` are stripped. polars,
#: deltalake and obstore already use object_store's names.
NAMES = {
    "key": "aws_access_key_id",
    "secret": "aws_secret_access_key",
    "region_name": "aws_region",
    "profile": "aws_profile",
    "profile_name": "aws_profile",
    "force_virtual_addressing": "aws_virtual_hosted_style_request",
    "anon": "skip_signature",
    "anonymous": "skip_signature",
    "proxy_uri": "proxy_url",
    "oauth2.token": "google_bearer_token",
    "service.host": "google_base_url",
    "requester_pays": "aws_request_payer",
    # S3 request parameters, which s3fs accepts in `s3_additional_kwargs`.
    "RequestPayer": "aws_request_payer",
    "ServerSideEncryption": "aws_server_side_encryption",
    "SSEKMSKeyId": "aws_sse_kms_key_id",
    "BucketKeyEnabled": "aws_sse_bucket_key_enabled",
    "SSEKMSEncryptionContext": "aws_sse_kms_encryption_context",
    "ACL": "aws_acl",
    "GrantFullControl": "aws_grant_full_control",
    "GrantRead": "aws_grant_read",
    "StorageClass": "aws_storage_class",
    "Tagging": "aws_tagging",
    "ChecksumAlgorithm": "aws_checksum_algorithm",
}
ICEBERG_PREFIXES = ("s3.", "client.", "adls.", "gcs.")

#: Options that identify the settings as written for s3fs.
S3FS_NAMES = ("key", "secret", "client_kwargs", "s3_additional_kwargs")

#: Options that are irrelevant to our locks: deltalake's own locking, and s3fs's caches.
IGNORED = (
    "aws_s3_allow_unsafe_rename",
    "aws_s3_locking_provider",
    "delta_dynamo_table_name",
    "default_block_size",
    "default_cache_type",
    "default_fill_cache",
    "listings_expiry_time",
    "skip_instance_cache",
    "use_listings_cache",
)


def normalised(url: str, given: Mapping[str, object]) -> dict[str, str]:
    """Return the options with the names and string values that the Rust core expects."""
    options = {ours: text for _, ours, text in _renamed(url, given)}
    return dict(sorted(options.items()))


def tolerates_http_endpoint(url: str, given: Mapping[str, object]) -> bool:
    """Return True for s3fs or PyIceberg settings. Those libraries accept an http:// endpoint without `allow_http`."""
    has_endpoint = not url.startswith(("file:", "memory:"))
    return has_endpoint and any(name in S3FS_NAMES or name.startswith(ICEBERG_PREFIXES) for name in given)


def with_given_names(message: str, url: str, given: Mapping[str, object]) -> str:
    """Rewrite an error `message` from the Rust core to use the option names that the user wrote."""
    import re

    written = {ours: theirs for theirs, ours, _ in _renamed(url, given)}
    # Messages name an option only after these phrases. Elsewhere, a name like `endpoint` is an ordinary word.
    before = r'(store option: "|remove "|store options? |store options \S+ and )'
    for ours, theirs in written.items():
        # Double any backslash in the name, or `re.sub` would treat it as an escape.
        message = re.sub(f'{before}{re.escape(ours)}(?=[" ])', r"\g<1>" + theirs.replace("\\", r"\\"), message)
    return message


def _renamed(url: str, given: Mapping[str, Any]) -> Iterator[tuple[str, str, str]]:
    """Yield `(given name, our name, string value)` for each option."""
    for name, value in given.items():
        # Programs often forward unset options as None, which must not become the string "None".
        if value is None or name.lower() in IGNORED:
            continue
        if name in ("client_kwargs", "s3_additional_kwargs"):  # Nested options that s3fs passes to boto3.
            yield from _renamed(url, value)
        elif name == "use_ssl":
            yield name, "allow_http", _text(not to_bool(value))
        else:
            yield name, _our_name(url, name), _text(value)


def _our_name(url: str, name: str) -> str:
    for prefix in ICEBERG_PREFIXES:
        if name.startswith(prefix):
            name = name[len(prefix) :].replace("-", "_")
    # In gcsfs, `token` is the path to a credentials file, not a token.
    if name == "token" and url.startswith("gs:"):
        return "google_application_credentials"
    return NAMES.get(name, name)


def _text(value: object) -> str:
    return str(value).lower() if isinstance(value, bool) else str(value)


def from_obstore(store: Any) -> tuple[str, dict[str, Any], Any]:
    """Return the URL, options and credential provider of an obstore store.

    We recognise the store by its class name, to avoid depending on obstore.
    """
    from urllib.parse import quote

    kind = type(store).__name__
    config = dict(getattr(store, "config", None) or {})
    location = {
        "S3Store": ("s3", config.pop("bucket", "")),
        "GCSStore": ("gs", config.pop("bucket", "")),
        "AzureStore": ("az", config.pop("container_name", "")),
    }.get(kind)
    if kind == "LocalStore" and store.prefix:
        return store.prefix.resolve().as_uri(), {}, None
    if location is None:
        raise TypeError(f"expected a URL, or an obstore S3Store, GCSStore, AzureStore or LocalStore, not {kind}")
    scheme, bucket = location
    options = {**(store.client_options or {}), **config}
    return f"{scheme}://{bucket}/{quote(store.prefix or '')}", options, store.credential_provider
