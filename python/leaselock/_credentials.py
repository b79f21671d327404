"""Calls the program's `credential_provider`, and brings its answer into one form.

The function may have been written for boto3, polars or obstore, each of which has its own form. The
library decides when it needs new credentials, and the function is then called on a thread of its own.
"""

from __future__ import annotations

from . import _threads
from ._arguments import to_json, to_text
from ._outcomes import describe

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any

    from ._leaselock import Question

#: Our name for each name that a function may return, as `_short_name` spells it.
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
    """Return an id of `provider`, and the number of a listener that calls it. Stores with one id share their credentials."""
    from types import MethodType

    def answer(question: Question) -> None:
        try:
            question.reply(True, to_json(_fetch(provider)))
        except BaseException as error:
            question.reply(False, describe(error))

    # Python makes a new method object each time that it evaluates `session.get_credentials`.
    parts = (provider.__self__, provider.__func__) if isinstance(provider, MethodType) else (provider,)
    return str([id(part) for part in parts]), _threads.add_answerer(answer)


def _fetch(provider: Any) -> tuple[dict[str, Any], float | None]:
    """Call `provider`, and return a `Secret` of `src/handles/credentials.rs`, and its expiry in seconds since 1970."""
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

    # obstore has Azure's shared access signature as pairs of names and values.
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
    """Raise a `TypeError` that says what to do, if the store that is being pickled has a `provider` that cannot be.

    A pickler does not tell an object that one of its parts has failed, so we have to try beforehand. cloudpickle and
    dill can pickle more than `pickle` can, such as lambdas. Only the stack shows that one of them is at work.
    """
    import pickle
    import sys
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
    """The credentials as a mapping, and their expiry if the function returns that beside them."""
    given = provider()
    if hasattr(given, "__await__"):
        import asyncio

        # `asyncio.run` takes only coroutines. `wait_for` makes one from any awaitable.
        given = asyncio.run(asyncio.wait_for(given, None))

    # botocore's credentials can refresh themselves between the reads of two attributes. The frozen
    # form has a key and a secret that belong together.
    if hasattr(given, "get_frozen_credentials"):
        given = given.get_frozen_credentials()
    # That form is a named tuple, so it has to be recognised before the tuple of polars.
    if hasattr(given, "secret_key"):
        return {"access_key_id": given.access_key, "secret_access_key": given.secret_key, "token": given.token}, None
    if isinstance(given, tuple):
        mapping, expires = given
        return mapping, expires
    return given, None


def _short_name(name: str) -> str:
    """One spelling for `AccessKeyId`, `access_key_id` and `aws_access_key_id`: `accesskeyid`."""
    short: str = name.lower().replace("_", "")
    for prefix in ("aws", "azurestorage", "azure", "google"):
        short = short.removeprefix(prefix)
    return short


def _is_like_a_name(text: str) -> bool:
    """Whether `text` is like `region_name`, `AccountId` or `AWS_REGION`, and so is no secret in the place of a name."""
    import re

    return len(text) <= 24 and re.fullmatch("[A-Z]?[a-z]+([A-Z_][a-z]+)*|[A-Z]+(_[A-Z]+)+", text) is not None


def _timestamp(expires: Any) -> float | None:
    """`expires` is None, seconds since 1970, a `datetime`, or its text in ISO 8601."""
    from datetime import datetime

    if expires is None:
        return None
    try:
        if isinstance(expires, str):
            expires = datetime.fromisoformat(expires)
        return expires.timestamp() if isinstance(expires, datetime) else float(expires)
    except (TypeError, ValueError):
        # Python's own message would quote the value, which may be a token in the wrong place.
        raise ValueError(
            "the credential provider returned an expiry that is not a time: expected a datetime, "
            "an ISO 8601 string, Unix time (seconds since 1970), or None"
        ) from None
