"""Reads the jobs of `bench interfaces`, and runs their tasks. See bench/src/interfaces/job.rs."""

import asyncio
import sys
import time
from collections.abc import Awaitable, Callable, Collection, Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import NamedTuple

TTL, MIN_HOLD = 15, 2


class Job(NamedTuple):
    """What each task does, and with which key."""

    feature: str
    steps: range
    value: bytes
    keys: list[str]


def _jobs(features: Collection[str]) -> Iterator[Job]:
    for line in sys.stdin:
        feature, tasks, steps, size, key = line.split()
        is_common = feature in ("queue", "get", "list")
        keys = [key if is_common else f"{key}/{task}" for task in range(int(tasks))]
        if feature in features:
            yield Job(feature, range(int(steps)), b"v" * int(size), keys)
        else:
            print(flush=True)


def on_threads(features: Collection[str], task: Callable[[Job, str], int]) -> None:
    """Runs the first task on the main thread, and each other one on a thread of its own."""
    for job in _jobs(features):
        began = time.monotonic_ns()
        with ThreadPoolExecutor(len(job.keys)) as pool:
            others = [pool.submit(task, job, key) for key in job.keys[1:]]
            items = task(job, job.keys[0]) + sum(other.result() for other in others)
        print(time.monotonic_ns() - began, items, flush=True)


async def on_loop(features: Collection[str], task: Callable[[Job, str], Awaitable[int]]) -> None:
    """Runs all tasks on the event loop."""
    for job in _jobs(features):
        began = time.monotonic_ns()
        items = sum(await asyncio.gather(*(task(job, key) for key in job.keys)))
        print(time.monotonic_ns() - began, items, flush=True)
