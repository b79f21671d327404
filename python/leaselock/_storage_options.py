"""Translates store options from the names that other libraries use.

A program that uses object storage already has settings for s3fs, deltalake, polars, PyIceberg or obstore. This module
maps the common ones to the names used by the Rust object_store crate, and converts the values to strings. Unknown names
are passed through for the Rust core to reject, and we then restore the user's spelling in the error message.

An option that only tunes the other library is dropped. One that could choose the server or the identity never is: we
either translate it, or say why we can't.
"""

from __future__ import annotations

from ._arguments import is_bool, to_bool
from .errors import InvalidUrl

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any, Iterator, Mapping

#: Maps the option names of s3fs, gcsfs, adlfs and PyIceberg to ours, after `ICEBERG_PREFIXES` are stripped and in
#: lower case. polars, deltalake and obstore mostly use object_store's names.
NAMES = {
    "key": "aws_access_key_id",
    "secret": "aws_secret_access_key",
    "username": "aws_access_key_id",
    "password": "aws_secret_access_key",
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
    "request_timeout": "read_timeout",
    "connection_timeout": "connect_timeout",
    "root_certificate": "proxy_ca_certificate",  # Despite its name, it's trusted for every server.
    "aws_storage_allow_http": "allow_http",
    "aws_iam_role_arn": "aws_role_arn",
    "aws_s3_assume_role_arn": "aws_role_arn",
    "aws_iam_role_session_name": "aws_role_session_name",
    "aws_s3_role_session_name": "aws_role_session_name",
    # S3 request parameters, which s3fs accepts in `s3_additional_kwargs`.
    "requestpayer": "aws_request_payer",
    "serversideencryption": "aws_server_side_encryption",
    "ssekmskeyid": "aws_sse_kms_key_id",
    "bucketkeyenabled": "aws_sse_bucket_key_enabled",
    "ssekmsencryptioncontext": "aws_sse_kms_encryption_context",
    "acl": "aws_acl",
    "grantfullcontrol": "aws_grant_full_control",
    "grantread": "aws_grant_read",
    "storageclass": "aws_storage_class",
    "tagging": "aws_tagging",
    "checksumalgorithm": "aws_checksum_algorithm",
}

#: Maps the prefix of a PyIceberg property to the URLs that it applies to.
ICEBERG_PREFIXES = {"s3.": ("s3",), "client.": ("s3",), "adls.": ("az", "abfs", "adl"), "gcs.": ("gs",)}

#: Options in which s3fs nests further options for boto3.
NESTED = ("client_kwargs", "config_kwargs", "s3", "s3_additional_kwargs")

#: Options that identify the settings as written for s3fs.
S3FS_NAMES = ("key", "secret", "username", *NESTED)

#: Aliases that must agree with any other option for the same setting, as must everything in `config_kwargs`. Among the
#: rest, the last one wins, which lets a keyword argument override `storage_options`.
MUST_AGREE = frozenset(
    "account_host addressing_style aws_iam_role_arn aws_iam_role_session_name aws_s3_addressing_style "
    "aws_s3_assume_role_arn aws_s3_role_session_name aws_storage_allow_http blob_storage_authority "
    "password path_style_access proxies root_certificate signature_version ssecustomeralgorithm ssecustomerkey "
    "username verify".split()
)

#: Options for the other libraries' caches, retries, transfers and locking, none of which we use.
IGNORED = frozenset(
    # s3fs and boto3
    "asynchronous cache_regions default_block_size default_cache_type default_fill_cache fixed_upload_size "
    "listings_expiry_time local_expiry_check loop max_concurrency max_paths max_pool_connections parameter_validation "
    "payload_signing_enabled request_checksum_calculation response_checksum_validation retries skip_instance_cache "
    "tcp_keepalive use_listings_cache user_agent_extra version_aware "
    # gcsfs and adlfs
    "assume_container_exists block_size blocksize cache_timeout cache_type consistency default_location project "
    # deltalake
    "allow_unsafe_rename aws_ec2_metadata_timeout aws_force_credential_load aws_s3_allow_unsafe_rename "
    "aws_s3_get_internal_server_error_retries aws_s3_locking_provider aws_s3_pool_idle_timeout_seconds "
    "aws_sts_pool_idle_timeout_seconds backoff_config.base backoff_config.init_backoff backoff_config.max_backoff "
    "max_retries mount_allow_unsafe_rename object_store_concurrency_limit retry_timeout "
    # polars
    "file_cache_ttl rate_read_ceiling rate_read_floor rate_read_init rate_write_ceiling rate_write_floor "
    "rate_write_init retry_base_multiplier retry_init_backoff_ms retry_max_backoff_ms retry_timeout_ms "
    # PyIceberg. `_azure_endpoint` reads the Blob API's scheme.
    "default_bucket_location dfs_storage_scheme blob_storage_scheme oauth2.token_expires_at project_id resolve_region "
    "retry_strategy_impl".split()
)

#: Options that change nothing for us if they have one of these values.
USUAL_VALUES = {
    "access": ("full_control", "read_write"),
    "location_mode": ("primary",),
    "py-io-impl": ("pyiceberg.io.fsspec.FsspecFileIO", "pyiceberg.io.pyarrow.PyArrowFileIO"),
    "signature_version": ("s3v4", "v4"),
    "verify": ("true",),
    "addressing_style": ("auto",),
    "aws_s3_addressing_style": ("auto",),
}

USE_PROVIDER = "pass a function that returns the credentials as credential_provider"
ICEBERG_CATALOG = "it configures an Iceberg catalog; pass only the properties that begin with s3., adls. or gcs."

#: Says why we can't follow an option. An entry that ends with a dot covers every name that begins with it.
UNSUPPORTED = {
    "session": USE_PROVIDER,
    "credential": f"{USE_PROVIDER}, or use account_key or sas_token; an Iceberg catalog's login doesn't apply",
    "signer": f"leaselock signs its own requests; {USE_PROVIDER}",
    "signer.": f"leaselock signs its own requests; {USE_PROVIDER}",
    "signature_version": "leaselock signs with version 4; for unsigned requests, pass anon=True",
    "config": "pass its settings as a dict in config_kwargs",
    "verify": "name the CA file in the environment variable AWS_CA_BUNDLE",
    "proxies": "leaselock uses one proxy for all requests; name it in proxy_url",
    "default_headers": "leaselock can't add headers, and they may select the account",
    "sas_token.": "pass the token for this store's account as adls.sas-token, with adls.account-name",
    "dfs_storage_authority": "leaselock uses the Blob API; pass adls.blob-storage-authority too",
    "uri": ICEBERG_CATALOG,
    "warehouse": ICEBERG_CATALOG,
}


def normalised(url: str, given: Mapping[str, object]) -> dict[str, str]:
    """Return the options with the names and string values that the Rust core expects."""
    renamed = list(_renamed(url, given))
    in_config = list(_renamed(url, {"config_kwargs": given.get("config_kwargs")}))
    for name, ours, text in renamed:
        if (name, ours, text) in in_config or _short_name(name).lower() in MUST_AGREE:
            for other, its_ours, its_text in renamed:
                if its_ours.lower().removeprefix("aws_") == ours.removeprefix("aws_") and its_text != text:
                    raise InvalidUrl(f"the store options {name} and {other} contradict each other (hint: remove one)")
    return dict(sorted({ours: text for _, ours, text in renamed}.items()))


def tolerates_http_endpoint(url: str, given: Mapping[str, object]) -> bool:
    """Return True for s3fs or PyIceberg settings. Those libraries accept an http:// endpoint without `allow_http`."""
    has_endpoint = not url.startswith(("file:", "memory:"))
    return has_endpoint and any(name in S3FS_NAMES or _iceberg_prefix(name) for name in given)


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
    # One set of PyIceberg properties may serve several clouds. If it has none for this one, the URL may be wrong.
    own_prefixes = tuple(prefix for prefix, schemes in ICEBERG_PREFIXES.items() if url.startswith(schemes))
    has_own_properties = any(name.startswith(own_prefixes) for name in given)

    for name, value in given.items():
        prefix = _iceberg_prefix(name)
        is_for_other_cloud = prefix and prefix not in own_prefixes and has_own_properties
        is_overridden = prefix == "client." and given.get(name.replace(prefix, "s3.", 1))
        # Programs often forward unset options as None, which must not become the string "None".
        if value is None or is_for_other_cloud or is_overridden:
            continue
        if name in NESTED and hasattr(value, "items"):
            yield from _renamed(url, value)
            continue
        for ours, text in _translated(url, name, _short_name(name), value, given).items():
            yield name, ours, text


def _short_name(name: str) -> str:
    prefix = _iceberg_prefix(name)
    return name[len(prefix) :].replace("-", "_") if prefix else name


def _iceberg_prefix(name: str) -> str:
    return next((prefix for prefix in ICEBERG_PREFIXES if name.startswith(prefix)), "")


def _translated(url: str, name: str, short_name: str, value: Any, given: Mapping[str, Any]) -> dict[str, str]:
    """Return our options for the option `name`, which is `short_name` without its PyIceberg prefix."""
    key, text = short_name.lower(), _text(value)
    # deltalake's settings for DynamoDB are all for its own locking.
    if key in IGNORED or "dynamo" in key or text in USUAL_VALUES.get(key, ()):
        return {}

    match key, text.lower():
        case "use_ssl", _:
            return {"allow_http": _text(not to_bool(value))}
        case "verify", "false":
            return {"allow_invalid_certificates": "true"}
        case ("addressing_style" | "aws_s3_addressing_style", "path" | "virtual") | (
            "path_style_access",
            "true" | "false",
        ):
            return {"aws_virtual_hosted_style_request": _text(text.lower() in ("virtual", "false"))}
        case "signature_version", _ if type(value).__name__ == "UNSIGNED":
            return {"skip_signature": "true"}
        case "proxies", _:
            match value:
                case {"http": str(proxy), "https": other} if proxy and proxy == other:
                    return {"proxy_url": proxy}
        case "ssecustomeralgorithm", "aes256":
            return {"aws_server_side_encryption": "sse-c"}
        case "ssecustomerkey", _:
            from base64 import b64encode

            return {
                "aws_sse_customer_key_base64": b64encode(value if isinstance(value, bytes) else text.encode()).decode()
            }
        case "account_host" | "blob_storage_authority", _:
            return {"azure_storage_endpoint": _azure_endpoint(name, text, given)}
        case "dfs_storage_authority", _ if given.get("adls.blob-storage-authority"):
            return {}
        case "token", _ if url.startswith("gs:"):
            return _google_token(name, value)
        case "endpoint_url", _ if url.startswith("gs:"):
            return {"google_base_url": text}
        case "requester_pays", "false" if url.startswith("gs:"):
            return {}

    if reason := UNSUPPORTED.get(key) or UNSUPPORTED.get(key[: key.find(".") + 1]):
        raise _unsupported(name, reason)
    if key.endswith("timeout"):
        text = _duration(value, is_seconds=name != short_name)
    return {NAMES.get(key, short_name): text}


def _azure_endpoint(name: str, host: str, given: Mapping[str, Any]) -> str:
    """Return the endpoint for adlfs's `account_host`, or for PyArrow's authority, which lacks the account."""
    if name.endswith("host"):
        return host if "://" in host else f"https://{host}"
    account, scheme = given.get("adls.account-name"), given.get("adls.blob-storage-scheme") or "https"
    if not account:
        raise _unsupported(name, "it needs adls.account-name")
    return f"{scheme}://{account}{host}" if host.startswith(".") else f"{scheme}://{host}/{account}"


def _google_token(name: str, token: object) -> dict[str, str]:
    """Translate `token`, which is a bearer token in polars, but may also be a method, a key or a path in gcsfs."""
    import json
    import os

    match token:
        case "google_default":
            return {}
        case "anon":
            return {"skip_signature": "true"}
        case {"type": "service_account"}:
            return {"google_service_account_key": json.dumps(token)}
        case str() if token.startswith("ya29."):  # Google's prefix for access tokens.
            return {"google_bearer_token": token}
        case str() if not token or token.endswith(".json") or set(token) & set("/\\{") or os.path.exists(token):
            return {"google_application_credentials": token}
        case os.PathLike():
            return {"google_application_credentials": os.fspath(token)}
    raise _unsupported(
        name,
        "give the path of a credentials file, pass an access token as google_bearer_token, "
        f"leave it out to use the application default credentials, or {USE_PROVIDER}",
    )


def _duration(value: Any, *, is_seconds: bool) -> str:
    """Add the unit to a number of seconds. PyIceberg's properties are strings, but count seconds too."""
    if hasattr(value, "total_seconds"):
        value = value.total_seconds()
    is_number = isinstance(value, (int, float)) and not is_bool(value)
    return f"{value}s" if is_number or (is_seconds and _text(value)[-1:].isdigit()) else _text(value)


def _text(value: object) -> str:
    if isinstance(value, bytes):
        return value.decode(errors="replace")
    return str(value).lower() if is_bool(value) else str(value)


def _unsupported(name: str, reason: str) -> InvalidUrl:
    return InvalidUrl(f"the store option {name} is not supported as given (hint: {reason})")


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
