"""Types for annotating the results of `Store.status`, `Store.show`, `Store.forget` and `inspect`.

The fields match `leaselock status --json` and `leaselock show --json`.
Timestamps are RFC 3339 strings.
"""

from ._overview import Overview
from ._types import (
    BatchInfo,
    Completed,
    Holder,
    ItemFailure,
    LockInfo,
    LockVerdict,
    Owner,
    PastHolder,
    PeriodInfo,
    PeriodVerdict,
    QuorumInfo,
    QuorumMember,
    RepairReport,
    RunningItem,
    Verdict,
    View,
    Wait,
    Waiter,
)

__all__ = [
    "BatchInfo",
    "Completed",
    "Holder",
    "ItemFailure",
    "LockInfo",
    "LockVerdict",
    "Overview",
    "Owner",
    "PastHolder",
    "PeriodInfo",
    "PeriodVerdict",
    "QuorumInfo",
    "QuorumMember",
    "RepairReport",
    "RunningItem",
    "Verdict",
    "View",
    "Wait",
    "Waiter",
]
