"""Locks that are kept until somebody wants them."""

import asyncio
import threading
import unittest

import leasehold
from cluster import PATIENCE, connect, enter


class Wanted(unittest.TestCase):
    def setUp(self):
        self.client, self.other = enter(self, connect(60)), enter(self, connect(60))

    def test_another_client_or_thread_wants_the_lock(self):
        lock = self.client.lock("wanted/threads")
        for client in (self.other, self.client):
            thread = threading.Timer(0.02, lambda c=client: c.lock(lock.key).acquire().release())
            with lock:
                self.assertFalse(lock.wanted or lock.wait_wanted(0.02))
                thread.start()
                self.assertTrue(lock.wait_wanted() and lock.wanted)
            thread.join()

    def test_a_callback_releases_the_lock(self):
        self.client.lock("wanted/callback", on_wanted=leasehold.Lock.release).acquire()
        self.other.lock("wanted/callback", wait=PATIENCE).acquire()

    def test_the_end_of_the_lock_ends_the_waiting(self):
        lock = self.client.lock("wanted/end")
        for end in (lock.release, self.client.close):
            lock.acquire()
            thread = threading.Timer(0.02, end)
            thread.start()
            self.assertRaises(leasehold.LockLost, lock.wait_wanted)
            thread.join()

    def test_each_task_waits_for_its_own_lock(self):
        async def main():
            locks = [await self.client.lock(f"wanted/{n}").acquire_async() for n in range(20)]
            self.assertFalse(await locks[0].wait_wanted_async(0.02))
            tasks = [asyncio.create_task(lock.wait_wanted_async()) for lock in locks]
            rival = asyncio.create_task(self.other.lock("wanted/0").acquire_async())
            self.assertTrue(await tasks[0])
            await locks[0].release_async()
            await rival
            self.assertFalse(any(task.done() for task in tasks[1:]))
            tasks[1].cancel()
            await self.client.close_async()
            for task in tasks[2:]:
                with self.assertRaises(leasehold.LockLost):
                    await task

        asyncio.run(main())


if __name__ == "__main__":
    unittest.main()
