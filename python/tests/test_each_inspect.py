"""Tests the details that `Each.inspect` gives of running and failed items."""

from datetime import datetime

import pytest

import leaselock


def test_inspect_has_start_times_last_lines_and_the_number_not_started():
    each = leaselock.open("memory:///").each("job", keep_output=True, max_attempts=1)
    seen = []

    def work(item):
        if item == "a":
            raise KeyError("currency")
        seen.append(each.inspect())

    with pytest.raises(leaselock.ItemsFailed):
        each.run(["a", "b", "c"], work)

    assert seen[0]["not_started"] == 1
    assert datetime.fromisoformat(seen[0]["running"][0]["started_at"]).tzinfo
    assert "currency" in seen[0]["failures"][0]["last_line"]
