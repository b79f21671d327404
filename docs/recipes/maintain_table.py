# Keeps vacuum, compaction and rollbacks away from the writers of a Delta Lake, Lance, Iceberg, Icechunk or DuckLake
# table. Follow the rules in docs/tasks/tables.md.
#
# Pass your own function to these helpers, and open the table inside that function. Clean up with the same tool that
# writes the table, because another tool may mistake live files for garbage.
#
# A frozen writer, for example in a suspended virtual machine, loses its lease. When it wakes up, it finishes its work,
# however long that takes, and then commits files that may have been deleted. That's why `maintain` checks the lock's
# history. If a lease expired or was broken, its holder may still commit, so `maintain` fails until LONGEST_JOB has
# passed. Don't use `guard.previous` instead, because it only describes the last holder.
#
# Three risks remain:
#
# - The history keeps 16 holders, including refused `maintain` attempts. On a busy table, an expired lease can drop out
#   within minutes once a later hold has gone wrong.
# - If the maintenance job is frozen, it resumes deleting when it wakes up, even though writers may hold the lock by
#   then.
# - `write` doesn't check the history, so a frozen writer can still commit after a rollback.
#
# So set your tool's minimum age above LONGEST_JOB too, and call `guard.check()` before each commit. Both the minimum
# age and LONGEST_JOB must exceed the job's whole duration, not just its freeze. Otherwise a cleanup can delete the
# first files of a job that has woken up and is still writing. For a job that never ends, such as a consumer, use the
# longest time it holds the lock.
#
# From the shell, use `leaselock run --exclusive orders`. Unlike `maintain`, this doesn't check the history for a frozen
# writer. Set `--wait` on a scheduled vacuum or compaction, so that calls don't pile up, but not on an append.

import os
from datetime import datetime, timedelta, timezone

import leaselock

store = leaselock.open(os.environ["LEASELOCK_STORE"])

# Longer than any job can live, including a freeze, before your platform kills it.
LONGEST_JOB = timedelta(hours=6)


def write(change_table):
    """For changing rows, as with an append, an overwrite or a rollback."""
    with store.write_lock("orders"):
        change_table()


def maintain(clean_up):
    """For cleaning up, compacting and upgrading."""
    lock = store.write_lock("orders")
    with lock:
        if not any(may_still_write(hold) for hold in lock.inspect()["history"]):
            return clean_up()
    # Outside the block, because a failed hold could push the lost one out of the history.
    raise RuntimeError("not cleaning up: a former holder may still commit")


def may_still_write(hold):
    """Whether this past holder lost the lock recently, instead of releasing it."""
    ended_at = datetime.fromisoformat(hold["to"].replace("Z", "+00:00"))
    is_recent = datetime.now(timezone.utc) - ended_at < LONGEST_JOB
    return is_recent and hold["ended"] in ("expired", "broken")
