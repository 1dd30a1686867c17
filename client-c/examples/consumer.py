"""A worker of a partition group under asyncio. Each record's result is stored exactly once.

Usage: python3 consumer.py DATABASE PARTITIONS

Start several. LEASEHOLD_ENDPOINTS names the cluster, and SQLite stands in for your shared database. To add
partitions, restart the workers one at a time with a higher number.
"""

import asyncio
import logging
import signal
import sqlite3
import sys
from contextlib import closing

import leasehold

TABLES = """
CREATE TABLE IF NOT EXISTS checkpoints (part INTEGER PRIMARY KEY, token BIGINT, next BIGINT);
CREATE TABLE IF NOT EXISTS results (part INTEGER, record BIGINT, result TEXT);
"""
CLAIM = """INSERT INTO checkpoints VALUES (?, ?, 0)
           ON CONFLICT (part) DO UPDATE SET token = max(token, excluded.token) RETURNING next"""
ADVANCE = "UPDATE checkpoints SET next = next + 1 WHERE part = ? AND token = ?"

log = logging.getLogger("consumer")


class Store:
    """The fenced store. Its methods block, so they run in threads."""

    def __init__(self, path: str) -> None:
        self._path = path
        with self._connect() as db:
            db.executescript(TABLES)

    def _connect(self) -> closing[sqlite3.Connection]:
        return closing(sqlite3.connect(self._path, timeout=30))

    def claim(self, part: int, token: int) -> int:
        """Shuts out the earlier owners, and returns the next record."""
        with self._connect() as db, db:
            [(record,)] = db.execute(CLAIM, (part, token))
            return int(record)

    def add(self, part: int, token: int, record: int, result: str) -> bool:
        """Stores a result and the checkpoint in one transaction. Returns False if a newer owner has taken over."""
        with self._connect() as db, db:
            is_owner = db.execute(ADVANCE, (part, token)).rowcount == 1
            if is_owner:
                db.execute("INSERT INTO results VALUES (?, ?, ?)", (part, record, result))
            return is_owner


async def consume(store: Store, partition: leasehold.Partition) -> None:
    """Runs in a task of its own, which is cancelled if the partition is lost."""
    part, token = partition.number, partition.token
    record = await asyncio.to_thread(store.claim, part, token)
    log.info("partition %d starts at record %d", part, record)
    while not await partition.wait_async(0.2):  # returns True when the work must stop
        result = f"order {record}"  # read and process your record here
        if not await asyncio.to_thread(store.add, part, token, record, result):
            break
        partition.progress()
        record += 1
    log.info("partition %d stops at record %d", part, record)


def report(partition: leasehold.Partition, error: Exception) -> None:
    """Only that partition restarts."""
    log.error("partition %d failed and will restart: %r", partition.number, error)


async def main(store: Store, partitions: int) -> None:
    """Works until INT or TERM, and then hands its partitions over."""
    async with await leasehold.connect_async(ttl=5) as client:
        # A record's partition comes from the stream, and not from a hash of ours, so the partitions are independent.
        group = client.group("orders", partitions, independent=True, progress_timeout=60)
        for stop in (signal.SIGINT, signal.SIGTERM):
            asyncio.get_running_loop().add_signal_handler(stop, group.leave)
        await group.run_async(lambda partition: consume(store, partition), on_error=report)


if __name__ == "__main__":
    logging.basicConfig(level=logging.INFO, format="%(message)s")
    asyncio.run(main(Store(sys.argv[1]), int(sys.argv[2])))
