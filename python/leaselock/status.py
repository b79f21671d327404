"""Types for annotating the results of `Store.status` and `inspect`.

The fields match `leaselock status --json` and `leaselock show --json`.
Timestamps are RFC 3339 strings.
"""

from ._overview import Overview
from ._types import Completed, LockInfo, PeriodInfo, QuorumInfo, QuorumMember, Waiter
from ._types import Holder, Owner, PastHolder, PeriodVerdict, Verdict

__all__ = ["Holder", "Overview", "Owner", "PastHolder", "PeriodVerdict", "Verdict"]
__all__ += ["Completed", "LockInfo", "PeriodInfo", "QuorumInfo", "QuorumMember", "Waiter"]
