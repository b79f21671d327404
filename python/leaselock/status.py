"""Types for annotating the results of `Store.status` and `inspect`.

The fields match `leaselock status --json` and `leaselock show --json`.
Timestamps are RFC 3339 strings.
"""

from ._overview import Overview
from ._types import (
    Completed,
    Holder,
    LockInfo,
    LockVerdict,
    Owner,
    PastHolder,
    PeriodInfo,
    PeriodVerdict,
    QuorumInfo,
    QuorumMember,
    Verdict,
    Wait,
    Waiter,
)

__all__ = [
    "Completed",
    "Holder",
    "LockInfo",
    "LockVerdict",
    "Overview",
    "Owner",
    "PastHolder",
    "PeriodInfo",
    "PeriodVerdict",
    "QuorumInfo",
    "QuorumMember",
    "Verdict",
    "Wait",
    "Waiter",
]
