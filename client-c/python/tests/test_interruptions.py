"""Only work that succeeds is not followed by the lock-delay."""

import asyncio
import contextlib
import unittest

import leasehold
from cluster import connect, eventually


class Interruption(BaseException):
    """Like gevent's Timeout."""


class Endings(unittest.IsolatedAsyncioTestCase):
    def assert_delays(self, key, count):
        with connect() as client:
            found = client.get(key)
            self.assertEqual((found.holders, found.delays), ([], count), key)

    def test_blocks(self):
        for kind, delays in ((Interruption, 1), (OSError, 1), (SystemExit, 0), (KeyboardInterrupt, 1)):
            key = f"endings/{kind.__name__}"
            with contextlib.suppress(kind), connect() as client, client.lock(key, lock_delay=60):
                raise kind
            self.assert_delays(key, delays)

    def test_abandon_inside_a_block(self):
        with connect() as client, client.lock("endings/abandon", lock_delay=60) as lock:
            lock.abandon()
            self.assertEqual(lock.remaining, 0)
        self.assert_delays(lock.key, 1)

    def test_a_close_inside_a_block(self):
        client = connect()
        with self.assertRaises(leasehold.LockLost), client.lock("endings/close", lock_delay=60):
            client.close()
        self.assert_delays("endings/close", 1)

    async def test_a_cancelled_task(self):
        async def work():
            async with client.lock("endings/task", lock_delay=60):
                asyncio.current_task().cancel()
                await asyncio.sleep(60)

        with connect() as client, self.assertRaises(asyncio.CancelledError):
            await asyncio.ensure_future(work())
        self.assert_delays("endings/task", 1)

    def test_a_partition(self):
        def work(partition):
            keys.append(partition.key)
            partition.abandon()
            client.close()

        keys = []
        with contextlib.suppress(leasehold.Closed), connect() as client:
            client.group("endings/group", 1, lock_delay=60).run(work)
        with connect() as other:
            eventually("a lock-delay", lambda: other.get(keys[0]).delays == 1)


if __name__ == "__main__":
    unittest.main()
