"""The pytest plugin. pytest finds it through the wheel's entry point."""

from collections.abc import Iterator

import pytest

from .testing import TestNode


@pytest.fixture
def leasehold_node() -> Iterator[TestNode]:
    """A throw-away Leasehold node for one test; see `leasehold.testing.TestNode`."""
    with TestNode() as node:
        yield node
