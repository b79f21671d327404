"""Converts the exception that ended some work into an outcome for the lock's history.

The history records only the exception's class. The message may contain secrets or personal data, and anyone who can
read the store can read the history.
"""

from __future__ import annotations


def mark_for(exception: object) -> tuple[bool, str]:
    """Return `(failed, reason)`, where `failed` is False if the work was only interrupted."""
    # Code that calls `__exit__` itself sometimes passes only the class.
    kind = exception if isinstance(exception, type) else type(exception)

    # Stop requests such as `KeyboardInterrupt`, `CancelledError` and `GeneratorExit` derive directly from
    # `BaseException`, so that `except Exception` doesn't catch them. Only an `Exception` counts as a failure here.
    if not isinstance(exception, SystemExit):
        return issubclass(kind, Exception) and not is_successful_click_exit(exception), kind.__name__

    # Exit code 0 says nothing about the work, because many programs handle SIGTERM with `sys.exit(0)`.
    if exception.code is None or exception.code == 0:
        return False, kind.__name__
    # If the code isn't an integer, Python prints it and exits with 1.
    code = int(exception.code) if isinstance(exception.code, int) else 1
    return True, f"{kind.__name__} with exit code {code}"


def is_successful_click_exit(exception: object) -> bool:
    """Return True for `Exit(0)`, which click and typer turn into `sys.exit(0)`. Each has its own class."""
    if not any([kind.__name__ == "Exit" for kind in type(exception).__mro__]):
        return False
    code = getattr(exception, "exit_code", 1)
    return not code or isinstance(code, str)  # `ExitIsFailure` replaces the 0 with a message.


def message_of(exception: object) -> str:
    """Return the exception's message as valid Unicode, or "" if it has none or `str()` fails."""
    try:
        return str(exception).encode(errors="replace").decode() if isinstance(exception, BaseException) else ""
    except Exception:
        return ""


def describe(exception: BaseException) -> str:
    """Return the exception's class name and message."""
    return f"{type(exception).__name__}: {message_of(exception)}"
