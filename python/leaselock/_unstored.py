"""`Unstored`: what a scheduled job's later callers get if its result isn't available."""

from __future__ import annotations

import sys

from ._public_names import created_by, keep_first_namespace, public
from .errors import ResultMissing

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any, NoReturn

#: The packages that call `len` or `bool` on every dict that they serialize. Anywhere else, that's a use of the result:
#: `if job():` must not take a branch on a value that nobody has.
SERIALIZERS = ("celery", "json", "kombu", "msgpack", "simplejson")


@public
@created_by("an Unstored", "run the work of store.once_per, which may return one", ResultMissing)
class Unstored(dict):  # type: ignore[type-arg]
    """A placeholder for a scheduled job's result that isn't available.

    A call of `Store.once_per` work returns this if the period's result couldn't
    be stored or decoded. You can ignore it, or test for it with `isinstance`.
    Using it as a value raises `ResultMissing`.

    So that a task or a view can return it, it's serialized as a dict whose only
    key is "unstored". Its `items` and `keys` therefore don't raise.
    """

    def __init__(self, error: Exception) -> None:
        self._message = str(error)
        super().__init__(unstored=self._message)

    def __reduce__(self) -> tuple[Any, ...]:
        return Unstored, (ResultMissing(self._message),)

    def __len__(self) -> int:
        if sys._getframe(1).f_globals.get("__name__", "").partition(".")[0] not in SERIALIZERS:
            self._refuse()
        return super().__len__()

    def __repr__(self) -> str:
        return f"<leaselock.Unstored: {self._message}>"

    def __getattr__(self, name: str) -> Any:
        # `pickle`, `inspect` and notebooks probe for such names, even in a value that the program ignores.
        if name.startswith("_"):
            raise AttributeError(name)
        self._refuse()

    def _refuse(self, *_: object, **__: object) -> NoReturn:
        """Raise `ResultMissing`."""
        raise ResultMissing(self._message)

    get = values = copy = pop = popitem = setdefault = update = clear = _refuse

    # Python looks up special methods on the class, without calling `__getattr__`.
    __str__ = __format__ = __bytes__ = __fspath__ = __call__ = _refuse
    __hash__ = _refuse  # type: ignore[assignment]
    __eq__ = __ne__ = __lt__ = __le__ = __gt__ = __ge__ = _refuse
    __iter__ = __reversed__ = __contains__ = __getitem__ = __setitem__ = __delitem__ = _refuse
    __int__ = __float__ = __index__ = __round__ = __abs__ = __neg__ = __pos__ = __invert__ = _refuse
    __add__ = __sub__ = __mul__ = __matmul__ = __truediv__ = __floordiv__ = __mod__ = __pow__ = _refuse
    __radd__ = __rsub__ = __rmul__ = __rmatmul__ = __rtruediv__ = __rfloordiv__ = __rmod__ = __rpow__ = _refuse
    __and__ = __or__ = __xor__ = __rand__ = __ror__ = __rxor__ = __ior__ = _refuse


keep_first_namespace(globals())
