"""Access to the user's own objects: `Objects` works without a lock, `Fence` and `Claimed` under one."""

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
    """Reads and writes your own objects (files) in a store.

    Created by `Store.objects`. To write objects that a lock protects, use
    `Guard.fence` instead.

    A path is the object's key below the store's URL and prefix, and is used
    exactly as given. A path that isn't a valid key, such as `a//b`, raises
    `InvalidName`.
    """

    __slots__ = ("__weakref__", "_allow_padding", "_store")

    def __init__(self, store: BaseStore, allow_padding: bool = False) -> None:
        self._store = store
        self._allow_padding = allow_padding

    def read(self, path: str) -> bytes | None:
        """Return an object's content as bytes, or None if it doesn't exist."""
        return wait(self._handle().read(path))

    def read_async(self, path: str) -> Coroutine[Any, Any, bytes | None]:
        """Async version of `read`."""
        return wait_async(self._handle().read(path))

    def put_new(self, path: str, data: Bytes) -> None:
        """Create an object without taking a lock.

        Don't use it to mark a job as started: after a crash, the object remains
        and the job can never run again. Use `Store.once` instead.

        A delayed request can recreate an object that has since been deleted.
        The call sends a single request, and needs two copies of the data in
        memory, or three for a buffer other than `bytes`.

        Don't guard a job by creating an "I have started" object. If the job
        crashes, the object remains and the job can never run again. Use
        `Store.once` instead.

        Raises `AlreadyExists` if the object exists.
        """
        wait(self._handle().put_new(path, to_bytes(data)))

    def put_new_async(self, path: str, data: Bytes) -> Coroutine[Any, Any, None]:
        """Async version of `put_new`."""
        return wait_async(self._handle().put_new(path, to_bytes(data)))

    def update(self, path: str, change: Callable[[bytes | None], Bytes | None]) -> bytes | None:
        """Update an object using optimistic concurrency instead of a lock.

        Reads the object, passes its content to `change`, and writes the result.
        If another process wrote the object in between, the update is retried,
        so `change` may be called several times. It should have no side
        effects.

        Use a lock if the object changes more than a few times a second or
        `change` is slow. A lock's waiters take turns, whereas with `update` a
        continuous writer can starve another for seconds. Also, an object
        remembers only 24 writes, so the call raises `Unconfirmed` if that many
        other writes happen while `change` runs.

        **If one writer uses `update` on an object, all writers must, or a
        change can be applied twice.** `update` recognises its own write by the
        object's metadata. Any other client's write, even a conditional one,
        erases that metadata unless the client copies it from the version it
        read. The Node.js package has no `update`, so if it also writes the
        object, use a lock and a fence in every program.

        Don't use this method on objects that are also written through a
        `Fence`.

        Args:
        - `path`: the object to update.
        - `change`: takes the current content (bytes, or None if the object
          doesn't exist). Returns the bytes to write, or None to write nothing.
          On S3 the content must be JSON, as for a `Fence`.

        Returns the content that was written.

        Raises:
        - `Conflict`: other processes kept changing the object before this call
          could write it.
        - `Unconfirmed`: the change may have been applied. Don't retry blindly,
          or a counter could be incremented twice. If that matters, store an id
          with each change and have `change` check for it.
        """
        step = wait(self._handle().update(path))
        while isinstance(step, PausedUpdate):
            step = wait(_resume(step, change(step.old)))
        return step

    def update_async(
        self, path: str, change: Callable[[bytes | None], Bytes | None]
    ) -> Coroutine[Any, Any, bytes | None]:
        """Async version of `update`.

        `change` is still an ordinary function, and runs on another thread.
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
    """Convert the arguments of `Guard.fence` to the form that the Rust core expects."""
    if objects is None:
        objects = Objects(own_store)
    if not isinstance(objects, Objects):
        raise wrong_type(objects, "Objects")
    return objects._handle(), to_pairs(headers), to_pairs(metadata)


@public
@created_by("a Fence", "call guard.fence()", (FenceHandle, Failure))
class Fence:
    """Writes objects so that a former lock holder can't overwrite them.

    Created by `Guard.fence`.

    A process can freeze, lose its lock without noticing, and write when it
    wakes up. To prevent that, a fence marks each object with the guard's
    fencing token, a number that increases with each new holder, and refuses to
    replace an object marked with a larger token. An object is protected only if
    every holder writes it through a fence.

    On S3, `claim`, `put` and `put_fenced` pad the content with whitespace. They
    therefore raise `InvalidOptions` unless the content is a JSON object or
    array, or JSON Lines of those. For other formats, write each file under a
    new name with `put_new`, or see `allow_padding` in `Store.objects`.

    Padding turns empty content into a line of whitespace, which many JSON Lines
    readers reject. YAML parsers may reject its tabs.

    In a directory store, reading or claiming a plain file fails.
    """

    __slots__ = ("__weakref__", "_handle")

    def __init__(self, handle: FenceHandle | Failure) -> None:
        self._handle = checked(handle)

    @property
    def token(self) -> int:
        """The fencing token that this fence marks objects with."""
        return checked(self._handle.token)

    def put_new(self, path: str, data: Bytes) -> None:
        """Create an object, with the same limits as `Objects.put_new`.

        Raises `AlreadyExists` if the object exists.
        """
        wait(self._handle.put_new(path, to_bytes(data)))

    def put_new_async(self, path: str, data: Bytes) -> Coroutine[Any, Any, None]:
        """Async version of `put_new`."""
        return wait_async(self._handle.put_new(path, to_bytes(data)))

    def put_fenced(self, path: str, data: Bytes) -> None:
        """Write an object, replacing what you or an earlier holder wrote.

        If the new content depends on the old, use `claim` instead.

        Raises `Fenced`, and writes nothing, if a later holder of the lock has
        already written the object.
        """
        wait(self._handle.put_fenced(path, to_bytes(data)))

    def put_fenced_async(self, path: str, data: Bytes) -> Coroutine[Any, Any, None]:
        """Async version of `put_fenced`."""
        return wait_async(self._handle.put_fenced(path, to_bytes(data)))

    def claim(self, path: str) -> Claimed:
        """Read an object, and stop earlier holders from writing it.

        Marks the object with this guard's token, and returns a `Claimed` with
        its content.

        Use this when the new content depends on the old. A former holder that's
        still running can't change the object between your read and your write.
        """
        return Claimed(wait(self._handle.claim(path)))

    def claim_async(self, path: str) -> Coroutine[Any, Any, Claimed]:
        """Async version of `claim`."""
        return wait_and_convert(self._handle.claim(path), Claimed)

    def __reduce__(self) -> NoReturn:
        raise _pickling_error("a fence")


@public
@created_by("a Claimed", "call fence.claim(path)", ClaimedHandle)
class Claimed:
    """An object that your guard has claimed with `Fence.claim`.

    Read its content from `data`, and change it with `put`. Earlier holders of
    the lock can no longer write the object through their fences.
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
        """The object's content as bytes, or None if it was never written.

        Raises `RuntimeError` while a `put` is in progress.
        """
        return checked(self._handle.data)

    def put(self, data: Bytes) -> None:
        """Replace the object's content.

        Raises:
        - `Fenced`: a later holder of the lock has since claimed the object.
          Nothing was written.
        - `Unconfirmed`: the content may have been written. In a bucket, this is
          also raised if another program overwrote or deleted the object. In
          that case the message says so, and you must claim the object again.
        """
        wait(self._handle.put(to_bytes(data)))

    def put_async(self, data: Bytes) -> Coroutine[Any, Any, None]:
        """Async version of `put`."""
        return wait_async(self._handle.put(to_bytes(data)))

    def __reduce__(self) -> NoReturn:
        raise _pickling_error(f"the claim of {self.path}")


def _pickling_error(what: str) -> TypeError:
    # A copy in another process would write with the same token, so the store couldn't tell the two writers apart.
    return TypeError(
        f"{what} cannot be pickled or copied: have the tasks return their data and write it in this process, "
        "pass guard.token to them, or get a lease and a fence in each process"
    )


keep_first_namespace(globals())
