"""Credentials from a function of the program."""

from __future__ import annotations

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any

#: New credentials are fetched this long before the old ones expire, and this often if they do not tell. Seconds.
MARGIN = 300

# Without underscores, in lower case, and without the provider: AccessKeyId is access_key_id is aws_access_key_id.
NAMES = {
    "accesskeyid": "access_key_id",
    "secretaccesskey": "secret_access_key",
    "sessiontoken": "token",
    "token": "token",
    "bearertoken": "token",
    "accesskey": "account_key",
    "accountkey": "account_key",
    "sastoken": "sas_token",
    "expiresat": "expires",
    "expiration": "expires",
}


def fetch(provider: Any) -> tuple[dict[str, str], list[tuple[str, str]], float]:
    """Call `provider`. Returns values by name, a shared access signature, and for how many seconds to use them.

    It can be a function for boto3, polars or obstore. So it returns an object of botocore, or a mapping, or a mapping
    and its expiry.
    """
    import time
    from datetime import datetime
    from urllib.parse import parse_qsl

    given, expires = provider(), None
    if hasattr(given, "__await__"):
        import asyncio

        given = asyncio.run(asyncio.wait_for(given, None))
    if hasattr(given, "get_frozen_credentials"):
        given = given.get_frozen_credentials()
    if hasattr(given, "secret_key"):
        given = {"access_key_id": given.access_key, "secret_access_key": given.secret_key, "token": given.token}
    elif isinstance(given, tuple):
        given, expires = given
    values: dict[str, Any] = {"expires": expires}
    for name, value in given.items():
        short = name.lower().replace("_", "")
        for prefix in ("aws", "azurestorage", "azure", "google"):
            short = short[len(prefix) :] if short.startswith(prefix) else short
        if short not in NAMES:
            raise ValueError(f"the credential provider returned {name!r}, which is unknown")
        if value is not None:
            values[NAMES[short]] = value
    expires = values.pop("expires")
    if isinstance(expires, str):
        expires = datetime.fromisoformat(expires.replace("Z", "+00:00"))
    if isinstance(expires, datetime):
        expires = expires.timestamp()
    signature = values.pop("sas_token", "")
    if isinstance(signature, str):
        signature = parse_qsl(signature.lstrip("?"))
    return values, list(signature), MARGIN if expires is None else max(0, expires - time.time() - MARGIN)
