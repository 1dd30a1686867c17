"""Checks every public name of the package, with its parameters."""

import inspect

import leasehold


def takes(function, released):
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


assert set(leasehold.__all__) >= set(['Change', 'Client', 'Closed', 'Error', 'InvalidArgument', 'Leader', 'Lock', 'LockLost', 'Stream', 'TimedOut', 'Unavailable', 'connect'])
assert isinstance(leasehold.__version__, str)
assert leasehold.version() == leasehold.__version__
assert leasehold.Change._fields == ('kind', 'key', 'token', 'value', 'label', 'shard', 'code', 'cursor')
takes(leasehold.Client.lock, lambda self, key, *, wait=None, shared=False, value=b'', lock_delay=0: None)
takes(leasehold.Client.permits, lambda self, key, count=1, *, of, wait=None, value=b'', lock_delay=0: None)
takes(leasehold.Client.lead, lambda self, key, value, *, wait=None: None)
takes(leasehold.Client.observe, lambda self, key: None)
takes(leasehold.Client.watch, lambda self, prefix='', *, cursor=b'': None)
takes(leasehold.Client.close, lambda self, timeout=5: None)
takes(leasehold.Client.__enter__, lambda self: None)
takes(leasehold.Client.__exit__, lambda self, kind, error, trace: None)
assert issubclass(leasehold.Closed, leasehold.Error)
takes(leasehold.Closed.__init__, lambda self, text, code=0, applied=False, holder=None, retry_after=None: None)
assert issubclass(leasehold.Error, Exception)
takes(leasehold.Error.__init__, lambda self, text, code=0, applied=False, holder=None, retry_after=None: None)
assert issubclass(leasehold.InvalidArgument, leasehold.Error)
assert issubclass(leasehold.InvalidArgument, ValueError)
takes(leasehold.InvalidArgument.__init__, lambda self, text, code=0, applied=False, holder=None, retry_after=None: None)
assert leasehold.Leader._fields == ('value', 'token', 'label')
takes(leasehold.Lock.acquire, lambda self: None)
takes(leasehold.Lock.release, lambda self: None)
assert isinstance(leasehold.Lock.remaining, property)
takes(leasehold.Lock.check, lambda self: None)
takes(leasehold.Lock.set_value, lambda self, value: None)
takes(leasehold.Lock.__enter__, lambda self: None)
takes(leasehold.Lock.__exit__, lambda self, kind, error, trace: None)
takes(leasehold.Lock.__aenter__, lambda self: None)
takes(leasehold.Lock.__aexit__, lambda self, kind, error, trace: None)
assert issubclass(leasehold.LockLost, leasehold.Error)
takes(leasehold.LockLost.__init__, lambda self, text, code=0, applied=False, holder=None, retry_after=None: None)
takes(leasehold.Stream.__iter__, lambda self: None)
takes(leasehold.Stream.__aiter__, lambda self: None)
assert issubclass(leasehold.TimedOut, leasehold.Error)
assert issubclass(leasehold.TimedOut, TimeoutError)
takes(leasehold.TimedOut.__init__, lambda self, text, code=0, applied=False, holder=None, retry_after=None: None)
assert issubclass(leasehold.Unavailable, leasehold.Error)
assert issubclass(leasehold.Unavailable, ConnectionError)
takes(leasehold.Unavailable.__init__, lambda self, text, code=0, applied=False, holder=None, retry_after=None: None)
takes(leasehold.connect, lambda address, *, ttl=10, timeout=10: None)
assert leasehold.Stream[leasehold.Change]

error = leasehold.Error("text", 1, None, 2, 3.0)
assert (error.text, error.code, error.applied, error.holder, error.retry_after) == ("text", 1, None, 2, 3.0)
with leasehold.connect("127.0.0.1:7400") as client, client.lock("api") as lock:
    assert isinstance(client, leasehold.Client) and isinstance(lock, leasehold.Lock)
    assert lock.token == lock.floor > 0
