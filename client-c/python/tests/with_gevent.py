"""The package under gevent. With the argument `late`, it is imported before gevent patches."""

import importlib
import os
import signal
import socket
import sys

import gevent
from gevent import monkey

if sys.argv[1:] == ["late"]:
    importlib.import_module("leasehold")
monkey.patch_all()
leasehold = importlib.import_module("leasehold")

inside, tokens = [], []


def work(client):
    with client.lock("gevent/lock") as lock:
        inside.append(lock)
        gevent.sleep(0.01)  # The others wait meanwhile, and must not block this one.
        assert inside == [lock]
        assert client.get(lock.key).holders[0].token == lock.token
        tokens.append(inside.pop().token)


def own(partition):
    tokens.append(partition.token)
    if len(tokens) == 23:
        group.leave()
    partition.wait()


def resolve_during_an_outage(client):
    """More calls wait for the cluster than gevent's pool has threads."""
    nodes = [int(pid) for pid in os.environ["LEASEHOLD_NODE_PIDS"].split(",")]
    for node in nodes:
        os.kill(node, signal.SIGSTOP)
    calls = [gevent.spawn(leasehold.connect, timeout=20) for _ in range(15)]
    killed = gevent.spawn(client.get, "gevent/lock")
    gevent.sleep(0.05)
    killed.kill()
    socket.getaddrinfo("localhost", 5432)
    for node in nodes:
        os.kill(node, signal.SIGCONT)
    for call in calls:
        call.get().close()


ticks = gevent.spawn(lambda: [gevent.sleep(0.01) for _ in range(3)])
try:
    leasehold.connect("127.0.0.1:1", timeout=1)
except leasehold.Unavailable:
    assert ticks.ready(), "other greenlets run while one connects"
else:
    raise AssertionError("nobody listens there")

with leasehold.connect(os.environ["LEASEHOLD_ENDPOINTS"]) as client:
    gevent.joinall([gevent.spawn(work, client) for _ in range(20)], raise_error=True)
    assert len(tokens) == 20 and tokens == sorted(set(tokens))
    assert next(iter(client.observe("gevent/lock/nobody"))) is None
    group = client.group("gevent/group", 3)
    group.run(own)
    assert len(tokens) == 23
    resolve_during_an_outage(client)
leasehold.connect().lock("gevent/left").acquire()  # The end of the program closes it.
