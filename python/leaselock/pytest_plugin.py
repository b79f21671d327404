"""The `fake_store` fixture.

pytest loads this plugin automatically once the package is installed. If you
have turned that off, pass `-p leaselock.pytest_plugin`.
"""

from __future__ import annotations

import logging
from collections.abc import Iterator

import pytest

from .testing import FakeStore

# Our log thread would otherwise create this logger at its first warning. pytest 9.2 iterates over all
# loggers before each test, and fails with a RuntimeError if one is added at that moment.
logging.getLogger("leaselock")


@pytest.fixture
def fake_store() -> Iterator[FakeStore]:
    """A new `leaselock.testing.FakeStore`. Give its `store` to the code under test."""
    with FakeStore() as fake:
        yield fake
