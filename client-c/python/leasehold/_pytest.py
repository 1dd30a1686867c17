"""The pytest plugin. pytest finds it through the wheel's entry point."""

from collections.abc import Iterator

import pytest

from .testing import TestNode


@pytest.fixture
def leasehold_shards() -> int:
    """The number of shards of `leasehold_node`. Override or parametrize it to have more."""
    return 1


@pytest.fixture
def leasehold_node(leasehold_shards: int) -> Iterator[TestNode]:
    """A throw-away Leasehold node for one test; see `leasehold.testing.TestNode`."""
    with TestNode(shards=leasehold_shards) as node:
        yield node
