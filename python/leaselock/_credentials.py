"""Calls the user's `credential_provider` and normalises its result.

The provider may have been written for boto3, polars or obstore, which each
use a different format. The Rust library decides when it needs new
credentials, and the provider is then called on its own thread.
"""

from __future__ import annotations

import sys
from types import MethodType

from . import _threads
from ._arguments import to_json, to_text
from ._outcomes import describe

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any

    from ._leaselock import Question

#: Maps each field name that a provider may return, as normalised by `_short_name`, to our name for it.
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


def listen_for_credentials(provider: Any) -> tuple[str, int]:
    """Register a listener that calls `provider`.

    Returns an id for the provider, and the listener's number. Stores with the
    same provider id share credentials.
    """

    def answer(question: Question) -> None:
        try:
            question.reply(True, to_json(_fetch(provider)))
        except BaseException as error:
            question.reply(False, describe(error))

    # Python creates a new bound method each time it evaluates `session.get_credentials`, so use the ids of its parts.
    parts = (provider.__self__, provider.__func__) if isinstance(provider, MethodType) else (provider,)
    return str([id(part) for part in parts]), _threads.add_answerer(answer)


def _fetch(provider: Any) -> tuple[dict[str, Any], float | None]:
    """Call `provider`. Return the credentials and their expiry in Unix time.

    The credentials have the format of `Secret` in `src/handles/credentials.rs`.
    """
    from urllib.parse import quote, urlencode

    given, expires = _call(provider)
    values: dict[str, Any] = {"expires": expires}
    for name, value in given.items():
        short = _short_name(name)
        if short not in NAMES:
            field = f"{name!r}, which" if _is_like_a_name(name) else "a field that"
            raise ValueError(f"the credential provider returned {field} is unknown")
        if value is not None and value != "":
            values[NAMES[short]] = value

    # obstore represents an Azure shared access signature as name-value pairs.
    signature = values.pop("sas_token", None)
    if signature:
        values["sas_token"] = signature if isinstance(signature, str) else urlencode(signature, quote_via=quote)
    expiry = _timestamp(values.pop("expires"))
    if expiry is not None and not 0 <= expiry < float("inf"):
        raise ValueError(
            f"the credential provider returned the expiry {expiry:g}: expected Unix time (seconds since 1970), or None"
        )

    texts = {name: to_text(value) for name, value in values.items()}
    if "access_key_id" in texts and "secret_access_key" in texts:
        return {"aws_keys": [texts["access_key_id"], texts["secret_access_key"], texts.get("token")]}, expiry
    for name in ("sas_token", "account_key", "token"):
        if name in texts:
            return {name: texts[name]}, expiry
    raise ValueError("the credential provider returned neither access keys nor a token")


def check_picklable(provider: Any) -> None:
    """Raise a `TypeError` with advice if a store's `provider` can't be pickled.

    A pickler doesn't tell an object when one of its parts fails, so we try
    pickling the provider first. cloudpickle and dill support more than `pickle`
    does, such as lambdas. The only way to tell that one of them is running is
    to inspect the stack.
    """
    import pickle
    from traceback import walk_stack

    modules = [frame.f_globals for frame, _ in walk_stack(sys._getframe())]
    dumps = pickle.dumps
    for module in modules:
        if {"cloudpickle", "dill"} & set(module.get("__name__", "").split(".")) and "dumps" in module:
            dumps = module["dumps"]
            break

    try:
        dumps(provider)
    except Exception as error:
        raise TypeError(
            "this store cannot be pickled, because its credential_provider cannot. Pass a function that is defined at "
            "the top level of a module, such as `def credentials(): return boto3.Session().get_credentials()`, or "
            "open the store in each process"
        ) from error


def _call(provider: Any) -> tuple[Any, Any]:
    """Return a mapping of credentials, and their expiry if returned separately."""
    given = provider()
    if hasattr(given, "__await__"):
        import asyncio

        # `asyncio.run` only takes coroutines, and `wait_for` wraps any awaitable in one.
        given = asyncio.run(asyncio.wait_for(given, None))

    # botocore credentials can refresh between two attribute reads. Freeze them so that the key and secret match.
    if hasattr(given, "get_frozen_credentials"):
        given = given.get_frozen_credentials()
    # Frozen credentials are a named tuple, so check for them before checking for polars's tuple.
    if hasattr(given, "secret_key"):
        return {"access_key_id": given.access_key, "secret_access_key": given.secret_key, "token": given.token}, None
    if isinstance(given, tuple):
        mapping, expires = given
        return mapping, expires
    return given, None


def _short_name(name: str) -> str:
    """Normalise the spelling of a field name.

    `AccessKeyId`, `access_key_id` and `aws_access_key_id` all become
    `accesskeyid`.
    """
    short: str = name.lower().replace("_", "")
    for prefix in ("aws", "azurestorage", "azure", "google"):
        short = short.removeprefix(prefix)
    return short


def _is_like_a_name(text: str) -> bool:
    """Return whether `text` looks like a field name, not a misplaced secret.

    Matches names such as `region_name`, `AccountId` and `AWS_REGION`.
    """
    import re

    return len(text) <= 24 and re.fullmatch("[A-Z]?[a-z]+([A-Z_][a-z]+)*|[A-Z]+(_[A-Z]+)+", text) is not None


def _timestamp(expires: Any) -> float | None:
    """Convert an expiry to Unix time.

    Accepts None, seconds since 1970, a `datetime` or an ISO 8601 string.
    """
    from datetime import datetime

    if expires is None:
        return None
    try:
        if isinstance(expires, str):
            expires = datetime.fromisoformat(expires)
        return expires.timestamp() if isinstance(expires, datetime) else float(expires)
    except (TypeError, ValueError):
        # Hide Python's own message, because it quotes the value, which may be a misplaced token.
        raise ValueError(
            "the credential provider returned an expiry that is not a time: expected a datetime, "
            "an ISO 8601 string, Unix time (seconds since 1970), or None"
        ) from None
