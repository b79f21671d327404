"""Decides which hold `lock.release()` or the end of `with lock:` ends.

Python programmers write `lock.acquire()` without keeping the result, and `lock.release()` later. A dropped
guard releases its lock, so the `Lock` has to keep each guard alive, and to find the right one again. There
can be several at once, because threads share the object, and a read lock or a semaphore has many holders. A
caller only ever finds its own guards. One whose attempt has failed would otherwise end the hold of another,
by the usual `finally: lock.release()`.

As in `_held.py`, each change is one operation of a dict, and readers make a copy.
"""

from __future__ import annotations

from ._caller import Place

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Callable

    from ._guard import Guard

#: How many failed attempts a lock remembers before it first forgets those of callers that have ended.
FIRST_SWEEP = 8


class GuardRegistry:
    """The guards that one `Lock` object has handed out."""

    def __init__(self) -> None:
        #: In the order of acquisition, each with whether `with lock:` has acquired it. Such a guard stays
        #: until its block ends, even if it is released earlier. `__exit__` would otherwise take that of another.
        self._guards: dict[Guard, bool] = {}
        #: The latest attempt of each caller, unless it has succeeded.
        self._failed_attempts: dict[object, Place] = {}
        self._next_sweep = FIRST_SWEEP

    def note_attempt(self) -> Place:
        """Note that the caller begins an acquisition. It counts as failed until its guard is added."""
        place = Place()
        # Sweeping only when the dict has doubled keeps the average cost constant.
        if len(self._failed_attempts) >= self._next_sweep:
            for earlier in list(self._failed_attempts.values()):
                if earlier.caller.is_gone():
                    self._failed_attempts.pop(earlier.caller.id, None)
            self._next_sweep = FIRST_SWEEP + 2 * len(self._failed_attempts)
        self._failed_attempts[place.caller.id] = place
        return place

    def add(self, guard: Guard, is_for_block: bool) -> None:
        self._failed_attempts.pop(guard._place.caller.id, None)
        # `guard.release()` does not tell us. Without this sweep, the dict would grow with every acquisition.
        for earlier, has_block in self._guards.copy().items():
            if not has_block and not earlier._needs_release:
                self.remove(earlier)
        self._guards[guard] = is_for_block

    def remove(self, guard: Guard) -> None:
        self._guards.pop(guard, None)

    def remove_unless_in_block(self, guard: Guard) -> None:
        if not self._guards.get(guard):
            self.remove(guard)

    def is_held_by_anybody(self) -> bool:
        return any([guard._lease.is_in_use for guard in list(self._guards)])

    def guard_of_caller(self) -> Guard | None:
        """The guard that `lock.release()` ends, and that `lock.is_held` describes."""
        here = Place()
        # A `release()` after a failed attempt is probably in its `finally`, and so has nothing to release.
        failed_at = self._failed_attempts.get(here.caller.id)
        return _latest(
            list(self._guards),
            lambda guard: _belongs_to(guard, here, failed_at) and guard._needs_release,
            lambda guard: failed_at is None and _is_left_to(guard, here) and guard._needs_release,
            # A guard that has ended already tells the caller how, for example by a shutdown.
            lambda guard: _belongs_to(guard, here, failed_at),
        )

    def take_guard_of_block(self, notes: list[Guard]) -> Guard:
        """Remove the guard of the `with lock:` block that is ending.

        It goes into `notes` first. A call that is repeated after a cancellation then finds the same guard,
        where it would otherwise end a second block.
        """
        while not notes:
            guard = self._guard_of_block(Place())
            if guard is None:
                raise RuntimeError("this block has not been entered")
            notes.append(guard)
            if self._guards.pop(guard, None) is None:
                notes.clear()  # Another thread has had to guess, and has taken it.
        self.remove(notes[0])
        return notes[0]

    def _guard_of_block(self, here: Place) -> Guard | None:
        places = {guard: guard._block_at or guard._place for guard, has_block in self._guards.copy().items() if has_block}
        return _latest(
            list(places),
            lambda guard: places[guard].is_in_generator_of(here),
            lambda guard: places[guard].caller.id == here.caller.id and places[guard].generator == here.generator,
            # The program has passed the block on, for example in an `ExitStack`, so we have to guess. A hold
            # that has ended comes first. If that is wrong, a lock stays held for too long, whereas the
            # opposite mistake would free it under a block that is still running.
            lambda guard: places[guard].caller.id == here.caller.id,
            lambda guard: not guard._lease.is_in_use,
            lambda guard: True,
        )


def _latest(guards: list[Guard], *rules: Callable[[Guard], bool]) -> Guard | None:
    """The latest guard that the first rule accepts, or else the second, and so on."""
    for accepts in rules:
        for guard in reversed(guards):
            if accepts(guard):
                return guard
    return None


def _belongs_to(guard: Guard, here: Place, failed_at: Place | None) -> bool:
    """Whether the code at `here` has made this hold, or has begun its block."""
    owner = guard._block_at or guard._place

    def is_owner(place: Place) -> bool:
        # While a generator is suspended, its thread may serve another request.
        return owner.caller.id == place.caller.id if owner.generator is None else owner.is_in_generator_of(place)

    # Inside `with lock:`, a function may try the same lock, fail, and release it in a `finally`. A block
    # releases its hold by itself, so it is safe to refuse that. Without a block we cannot refuse: a
    # program may well acquire permits until that fails, and then release them.
    is_refused = guard._block_at is not None and failed_at is not None and is_owner(failed_at)
    return is_owner(here) and not is_refused


def _is_left_to(guard: Guard, here: Place) -> bool:
    """Whether a generator or a finished task may have acquired this hold for the code at `here`.

    A fixture does that for a test, and one cell of a notebook for the next.
    """
    acquirer = guard._place.caller
    if guard._block_at is not None or (guard._place.generator is not None and here.generator is not None):
        return False
    return acquirer.id == here.caller.id or (acquirer.thread == here.caller.thread and acquirer.is_finished_task())
