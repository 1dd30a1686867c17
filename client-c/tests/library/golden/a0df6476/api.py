"""Checks every public name that the package has gained or extended since 40add644."""

import inspect
from typing import Callable

import leasehold
from leasehold.testing import TestNode


def takes(function: Callable[..., object], released: Callable[..., object]) -> None:
    """Every call that `released` accepts means the same to `function`."""
    now = inspect.signature(function).parameters
    old = inspect.signature(released).parameters
    for index, parameter in enumerate(old.values()):
        found = now[parameter.name]
        if parameter.kind == parameter.POSITIONAL_OR_KEYWORD:
            assert (list(now).index(found.name), found.kind) == (index, parameter.kind), (function, found)
        assert found.kind != found.POSITIONAL_ONLY, (function, found)
        assert parameter.default in (parameter.empty, found.default), (function, found)
    for added in (now[name] for name in now if name not in old):
        variadic = added.kind in (added.VAR_POSITIONAL, added.VAR_KEYWORD)
        assert variadic or added.default is not added.empty, (function, added)


takes(TestNode.__init__, lambda self, *, shards=1: None)
takes(TestNode.pause, lambda self: None)
takes(TestNode.resume, lambda self: None)
# A TTL below a second is left for the cluster to judge.
with leasehold.connect("127.0.0.1:7400", ttl=0.25):
    pass
