"""Tests that a fence refuses headers and metadata that no cloud would accept."""

import pytest

import leaselock


@pytest.mark.parametrize(
    "attributes",
    [
        {"metadata": {"city": "Köln"}},
        {"metadata": {"Köln": "1"}},
        {"metadata": {"a": "1" * 8192}},
        {"headers": {"Content-Disposition": 'attachment; filename="Köln.csv"'}},
    ],
)
def test_attributes_that_no_cloud_accepts_are_refused_in_memory(attributes):
    with leaselock.open("memory:///").lock("x") as guard, pytest.raises(ValueError):
        guard.fence(**attributes)
