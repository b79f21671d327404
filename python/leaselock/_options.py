"""Options of stores, by the names that other libraries use."""

from __future__ import annotations

from collections.abc import Mapping
from urllib.parse import quote

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any, Iterator

# polars, deltalake and obstore use the names of the library object_store, as leaselock does. These are the names of
# s3fs, gcsfs, adlfs and PyIceberg, without the beginnings in PREFIXES.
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
}
PREFIXES = ("s3.", "client.", "adls.", "gcs.")

#: With these options, or those in PREFIXES, the other library needs no permission for plain HTTP.
OF_S3FS = ("key", "secret", "client_kwargs")

#: Options of deltalake that do not concern locks.
IGNORED = ("aws_s3_allow_unsafe_rename", "aws_s3_locking_provider", "delta_dynamo_table_name")


def normalised(url: str, given: Mapping[str, object]) -> dict[str, str]:
    """The options with the names and texts that the native part knows."""
    options = dict(_renamed(given))
    if url.startswith("gs:") and "token" in options:  # gcsfs means a file.
        options["google_application_credentials"] = options.pop("token")
    if any(name in OF_S3FS or name.startswith(PREFIXES) for name in given):
        options.setdefault("allow_http", "true")
    return options


def _renamed(given: Mapping[str, Any]) -> Iterator[tuple[str, str]]:
    for name, value in given.items():
        if value is None or name.lower() in IGNORED:
            continue
        if name == "client_kwargs":  # s3fs passes them to boto3.
            yield from _renamed(value)
        elif name == "use_ssl":
            yield "allow_http", _text(not value)
        else:
            for prefix in PREFIXES:
                if name.startswith(prefix):
                    name = name[len(prefix) :].replace("-", "_")
            yield NAMES.get(name, name), _text(value)


def _text(value: object) -> str:
    return str(value).lower() if isinstance(value, bool) else str(value)


def of_obstore(store: Any) -> tuple[str, dict[str, Any], Any]:
    """The URL, the options and the credential provider of a store of obstore."""
    kind = type(store).__name__
    config = dict(getattr(store, "config", None) or {})
    place = {
        "S3Store": ("s3", config.pop("bucket", "")),
        "GCSStore": ("gs", config.pop("bucket", "")),
        "AzureStore": ("az", config.pop("container_name", "")),
    }.get(kind)
    if kind == "LocalStore" and store.prefix:
        return store.prefix.resolve().as_uri(), {}, None
    if place is None:
        raise TypeError(f"expected a URL, or an S3Store, GCSStore, AzureStore or LocalStore of obstore, not {kind}")
    scheme, bucket = place
    options = {**(store.client_options or {}), **config}
    return f"{scheme}://{bucket}/{quote(store.prefix or '')}", options, store.credential_provider
