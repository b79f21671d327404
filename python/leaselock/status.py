"""The types in the result of `Store.status`, for your annotations.

The fields are those of `leaselock status --json`. Timestamps are RFC 3339 strings.
"""

from ._overview import Overview
from ._types import Holder, Owner, PastHolder, PeriodVerdict, Verdict

__all__ = ["Holder", "Overview", "Owner", "PastHolder", "PeriodVerdict", "Verdict"]
