"""Asks for one lock through the Python package: see tests/library/waiting/waiter.rs."""

import sys

import leasehold

LEASE_LOST = 313

endpoints, key, limit_ms, patient = sys.argv[1:]
wait = None if limit_ms == "-1" else int(limit_ms) / 1000
client = leasehold.connect(endpoints, ttl=3)
print("ready", flush=True)
input()
try:
    client.lead(key, "me", wait=wait, patient=patient == "1").acquire()
    print("granted", flush=True)
except leasehold.TimedOut:
    print("taken", flush=True)
except leasehold.Unavailable as error:
    print("expired" if error.code == LEASE_LOST else "away", flush=True)
