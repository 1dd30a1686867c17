"""Checks every public name that the package has gained or extended since 647c72dd."""

import inspect
from typing import Callable

import leasehold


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


takes(leasehold.Client.group, lambda self, name, partitions, *, grace=0, lock_delay=0, progress_timeout=0: None)
takes(leasehold.Client.lead, lambda self, key, value, *, wait=None, patient=False, progress_timeout=0, on_risk=None, on_lost=None, on_release_request=None, on_wanted=None: None)
takes(leasehold.Client.lock, lambda self, key, *, wait=None, patient=False, shared=False, value=b'', lock_delay=0, min_hold=0, progress_timeout=0, on_risk=None, on_lost=None, on_release_request=None, on_wanted=None: None)
takes(leasehold.Client.permits, lambda self, key, count=1, *, of, wait=None, patient=False, value=b'', lock_delay=0, progress_timeout=0, on_risk=None, on_lost=None, on_release_request=None, on_wanted=None: None)
takes(leasehold.Lock.progress, lambda self: None)
takes(leasehold.Partition.progress, lambda self: None)
with leasehold.connect("127.0.0.1:7400") as client, client.lock("api", progress_timeout=60) as lock:
    lock.progress()
