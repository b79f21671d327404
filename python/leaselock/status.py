"""Types for annotating the result of `Store.status`.

The fields match `leaselock status --json`. Timestamps are RFC 3339 strings.
"""

from ._overview import Overview
from ._types import Holder, Owner, PastHolder, PeriodVerdict, Verdict

__all__ = ["Holder", "Overview", "Owner", "PastHolder", "PeriodVerdict", "Verdict"]
