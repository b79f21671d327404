"""The classes that read and write the program's own objects: `Objects` without a lock, `Fence` and `Claimed` under one."""

from __future__ import annotations

from ._arguments import pickled_call, to_bytes, to_pairs, wrong_type
from ._base_store import BaseStore
from ._calls import call_in_thread, checked, wait, wait_and_convert, wait_async
from ._leaselock import ClaimedHandle, Failure, FenceHandle, PausedUpdate
from ._public_names import created_by, keep_first_namespace, public

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any, Callable, Coroutine, NoReturn

    from ._leaselock import Call, ObjectsHandle
    from ._types import Bytes


@public
@created_by("an Objects", "call store.objects()", BaseStore)
class Objects:
    """Reads and writes your own objects (files) in a store. Created by
    `Store.objects`. A path is the object's key below the store's URL and
    prefix, exactly as you write it. One that cannot be a key, such as `a//b`,
    raises `InvalidName`. To write objects that a lock protects, use
    `Guard.fence` instead.
    """

    __slots__ = ("__weakref__", "_allow_padding", "_store")

    def __init__(self, store: BaseStore, allow_padding: bool = False) -> None:
        self._store = store
        self._allow_padding = allow_padding

    def read(self, path: str) -> bytes | None:
        """Reads an object. Returns bytes, or None if there is none."""
        return wait(self._handle().read(path))

    def read_async(self, path: str) -> Coroutine[Any, Any, bytes | None]:
        """`read` as a coroutine."""
        return wait_async(self._handle().read(path))

    def put_new(self, path: str, data: Bytes) -> None:
        """Creates an object, without a lock. Raises `AlreadyExists` if it exists."""
        wait(self._handle().put_new(path, to_bytes(data)))

    def put_new_async(self, path: str, data: Bytes) -> Coroutine[Any, Any, None]:
        """`put_new` as a coroutine."""
        return wait_async(self._handle().put_new(path, to_bytes(data)))

    def update(self, path: str, change: Callable[[bytes | None], Bytes | None]) -> bytes | None:
        """Updates an object with optimistic concurrency, without a lock. It calls
        `change` with the content (bytes, or None if there is no object), and
        writes the bytes that `change` returns. If another process has written
        in between, it retries, so `change` may be called several times. If
        `change` returns None, nothing is written. On S3 the content must be
        JSON, as for a `Fence`.

        Returns what was written. Raises `Conflict` if other processes keep
        changing the object before this call can write it. After `Unconfirmed`
        the change may have been applied, so do not repeat it blindly: a counter
        could count twice. Do not use this method on objects that are also
        written through a `Fence`.

        **If one writer changes an object with `update`, all must, or a change
        can be applied twice.** Another client's write, even a conditional one,
        erases the metadata by which `update` recognises its own, unless that
        client passes on the metadata that it has read. The Node.js package has
        no `update`, so if it writes the object too, use a lock and a fence in
        all programs.
        """
        step = wait(self._handle().update(path))
        while isinstance(step, PausedUpdate):
            step = wait(_resume(step, change(step.old)))
        return step

    def update_async(
        self, path: str, change: Callable[[bytes | None], Bytes | None]
    ) -> Coroutine[Any, Any, bytes | None]:
        """`update` as a coroutine. It calls `change`, an ordinary function, on
        another thread.
        """
        first_call = self._handle().update(path)

        async def update() -> bytes | None:
            step = await wait_async(first_call)
            while isinstance(step, PausedUpdate):
                step = await wait_async(_resume(step, await call_in_thread(change, step.old)))
            return step

        return update()

    def __reduce__(self) -> tuple[Any, ...]:
        store: Any = self._store
        return pickled_call(store.objects, named={"allow_padding": self._allow_padding})

    def _handle(self) -> ObjectsHandle:
        return checked(self._store._handle().objects(self._allow_padding))


def _resume(update: PausedUpdate, new: Bytes | None) -> Call[PausedUpdate | bytes | None]:
    return update.resume(None if new is None else to_bytes(new))


def destination_of_fence(own_store: BaseStore, objects: object, headers: Any, metadata: Any) -> Any:
    """The arguments of `Guard.fence`, as the native core takes them."""
    if objects is None:
        objects = Objects(own_store)
    if not isinstance(objects, Objects):
        raise wrong_type(objects, "Objects")
    return objects._handle(), to_pairs(headers), to_pairs(metadata)


@public
@created_by("a Fence", "call guard.fence()", (FenceHandle, Failure))
class Fence:
    """Writes objects to a store in a way that is safe against former holders
    of the lock. Created by `Guard.fence`.

    A process can freeze, lose its lock without noticing, and write when it
    wakes up. A fence therefore marks each object with the guard's fencing
    token, a number that increases with each new holder. It refuses to replace
    an object that is marked with a larger token. An object is protected
    only if every holder writes it through a fence.

    On S3, `claim`, `put` and `put_fenced` add whitespace to the content. So
    they raise `InvalidOptions` unless that is a JSON object or array, or JSON
    Lines of them. Write other files under new names with `put_new`, or see
    `allow_padding` in `Store.objects`.
    """

    __slots__ = ("__weakref__", "_handle")

    def __init__(self, handle: FenceHandle | Failure) -> None:
        self._handle = checked(handle)

    @property
    def token(self) -> int:
        """The fencing token with which this fence marks the objects that it
        writes.
        """
        return checked(self._handle.token)

    def put_new(self, path: str, data: Bytes) -> None:
        """Creates an object. Raises `AlreadyExists` if it exists."""
        wait(self._handle.put_new(path, to_bytes(data)))

    def put_new_async(self, path: str, data: Bytes) -> Coroutine[Any, Any, None]:
        """`put_new` as a coroutine."""
        return wait_async(self._handle.put_new(path, to_bytes(data)))

    def put_fenced(self, path: str, data: Bytes) -> None:
        """Writes an object, and replaces whatever you or an earlier holder of the
        lock have written there. Raises `Fenced` and writes nothing if a later
        holder has already written it. If the new content depends on the old,
        use `claim` instead.
        """
        wait(self._handle.put_fenced(path, to_bytes(data)))

    def put_fenced_async(self, path: str, data: Bytes) -> Coroutine[Any, Any, None]:
        """`put_fenced` as a coroutine."""
        return wait_async(self._handle.put_fenced(path, to_bytes(data)))

    def claim(self, path: str) -> Claimed:
        """Reads an object and marks it with this guard's token, so that earlier
        holders can no longer write it. Returns a `Claimed` with its content.
        Use `claim` when the new content depends on the old. A former holder
        that is still running cannot change the object between your read and
        your write.
        """
        return Claimed(wait(self._handle.claim(path)))

    def claim_async(self, path: str) -> Coroutine[Any, Any, Claimed]:
        """`claim` as a coroutine."""
        return wait_and_convert(self._handle.claim(path), Claimed)

    def __reduce__(self) -> NoReturn:
        raise _pickling_error("a fence")


@public
@created_by("a Claimed", "call fence.claim(path)", ClaimedHandle)
class Claimed:
    """An object in the store that your guard has claimed with `Fence.claim`.
    Read its content from `data`, and change it with `put`. Earlier holders
    of the lock can no longer write it through their fences.
    """

    __slots__ = ("__weakref__", "_handle")

    def __init__(self, handle: ClaimedHandle) -> None:
        self._handle = handle

    @property
    def path(self) -> str:
        """The path of the object."""
        return self._handle.path

    @property
    def token(self) -> int:
        """The fencing token of the guard that claimed the object."""
        return self._handle.token

    @property
    def data(self) -> bytes | None:
        """The object's content as bytes, or None if it has never been written.
        Raises `RuntimeError` while a `put` is in progress.
        """
        return checked(self._handle.data)

    def put(self, data: Bytes) -> None:
        """Replaces the object's content. Raises `Fenced` and writes nothing if a
        later holder of the lock has claimed the object since.

        After `Unconfirmed`, the content may have been written. In a bucket, you
        also get that if another program has overwritten or deleted the object.
        The message then says so, and you have to claim the object again.
        """
        wait(self._handle.put(to_bytes(data)))

    def put_async(self, data: Bytes) -> Coroutine[Any, Any, None]:
        """`put` as a coroutine."""
        return wait_async(self._handle.put(to_bytes(data)))

    def __reduce__(self) -> NoReturn:
        raise _pickling_error(f"the claim of {self.path}")


def _pickling_error(what: str) -> TypeError:
    # A copy in another process would write with the same token, so the store could not tell the two apart.
    return TypeError(
        f"{what} belongs to its process: let the tasks return their data and write it here, pass guard.token to "
        "them, or get a lease and a fence in each process"
    )


keep_first_namespace(globals())
