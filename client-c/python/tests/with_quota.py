"""The package for an identity that may have two sessions, in a cluster with one shard."""

import asyncio
import threading
import time
import unittest
from concurrent.futures import ThreadPoolExecutor

import leasehold

PATIENCE = 30


class Quota(unittest.TestCase):
    def setUp(self):
        self.client = leasehold.connect(ttl=60)
        self.addCleanup(self.client.close)
        # Both sessions stay in use, so closing idle ones makes no room.
        self.readers = [self.client.lock("read", shared=True).acquire() for _ in range(2)]

    def test_more_threads_than_sessions_are_served(self):
        def work(_):
            with self.client.permits("permits", of=1, wait=PATIENCE) as lock:
                time.sleep(0.01)
                return lock.token

        with ThreadPoolExecutor(8) as pool:
            self.assertEqual(len(set(pool.map(work, range(40)))), 40)

    def test_more_tasks_than_sessions_are_served(self):
        async def work():
            async with self.client.lock("shared", shared=True, wait=PATIENCE) as lock:
                return lock.token

        async def work_together():
            return await asyncio.gather(*(work() for _ in range(40)))

        self.assertEqual(len(set(asyncio.run(work_together()))), 40)

    def test_a_request_that_changes_its_session_keeps_its_deadline_and_reports_its_position(self):
        first, refused = (self.client.permits("moved", of=1, wait=6) for _ in range(2))
        first.acquire()
        with ThreadPoolExecutor() as pool:
            began = time.monotonic()
            granted = pool.submit(self.client.permits("moved", of=1).acquire)
            while self.client.get("moved").waiters_total == 0:
                time.sleep(0.01)
            timed_out = pool.submit(refused.acquire)
            time.sleep(4)
            self.assertIsNone(refused.position())
            first.release()
            granted.result(PATIENCE)
            while (position := refused.position()) is None and not timed_out.done():
                time.sleep(0.01)
            self.assertEqual(position, (0, 1))
            self.assertRaises(leasehold.TimedOut, timed_out.result, PATIENCE)
            self.assertLess(time.monotonic() - began, 4 + 6)

    def test_idle_sessions_give_way_to_another_client_and_to_a_group(self):
        for reader in self.readers:
            reader.release()
        with leasehold.connect(ttl=60) as other, other.lock("other", wait=PATIENCE):
            group, working = self.client.group("group", 1), threading.Event()

            def work(partition):
                working.set()
                group.leave()
                partition.wait()

            worker = threading.Thread(target=group.run, args=[work], daemon=True)
            worker.start()
            self.assertTrue(working.wait(PATIENCE))
            worker.join()


unittest.main()
