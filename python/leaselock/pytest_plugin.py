"""The `fake_store` fixture.

pytest loads this plugin automatically once the package is installed. If
you've disabled plugin autoloading, pass `-p leaselock.pytest_plugin`.
"""

from __future__ import annotations

import logging
from collections.abc import Iterator

import pytest

from .testing import FakeStore

# Create the logger up front, or our log thread would create it on its first warning. pytest 9.2 iterates over all
# loggers before each test, and fails with a RuntimeError if one is added during the iteration.
logging.getLogger("leaselock")


@pytest.fixture
def fake_store() -> Iterator[FakeStore]:
    """A fresh `leaselock.testing.FakeStore`. Pass its `store` to the code under test."""
    with FakeStore() as fake:
        yield fake
