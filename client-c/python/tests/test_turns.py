"""Threads and tasks that share one Lock object."""

import asyncio
import time
import unittest
from concurrent.futures import ThreadPoolExecutor

import leasehold
from cluster import PATIENCE, connect, enter, eventually


def use(lock: leasehold.Lock) -> int:
    with lock:
        token = lock.token
        time.sleep(0.01)
        assert lock.token == token
        return token


async def use_async(lock: leasehold.Lock) -> int:
    async with lock:
        token = lock.token
        await asyncio.sleep(0.01)
        assert lock.token == token
        return token


class Turns(unittest.IsolatedAsyncioTestCase):
    def setUp(self) -> None:
        self.threads = enter(self, ThreadPoolExecutor())
        self.client = enter(self, connect())

    async def test_threads_and_tasks_each_get_a_grant_of_their_own(self) -> None:
        for lock in (self.client.lock("turns/lock"), self.client.permits("turns/permits", of=3)):
            threads = [asyncio.to_thread(use, lock) for _ in range(4)]
            tokens = await asyncio.gather(*threads, *(use_async(lock) for _ in range(4)))
            self.assertEqual(len(set(tokens)), 8)
            self.assertEqual(tokens[4:], sorted(tokens[4:]))

    async def test_the_wait_for_a_turn_has_the_time_limit(self) -> None:
        for wait in (0, 0.5):
            async with self.client.lock("turns/limit", wait=wait) as lock:
                others = asyncio.to_thread(use, lock), use_async(lock)
                for error in await asyncio.gather(*others, return_exceptions=True):
                    self.assertIsInstance(error, leasehold.TimedOut)
                lock.check()

    async def test_cancelled_tasks_pass_their_turns_on(self) -> None:
        async with self.client.lock("turns/cancelled") as lock:
            early, late, last = (asyncio.create_task(use_async(lock)) for _ in range(3))
            await asyncio.sleep(0)
            early.cancel()
            await asyncio.wait([early])
            lock.check()
        late.cancel()
        await asyncio.wait_for(last, PATIENCE)

    async def test_nobody_waits_for_itself(self) -> None:
        async def block_the_loop() -> None:
            use(lock)

        async with self.client.lock("turns/itself") as lock:
            for again in (use_async(lock), asyncio.create_task(block_the_loop())):
                with self.assertRaisesRegex(RuntimeError, "wait for itself"):
                    await again

    def test_a_block_keeps_its_turn_after_its_lock_has_ended(self) -> None:
        with self.client.lock("turns/block") as lock:
            other = self.threads.submit(use, lock)
            eventually("it waits", lambda: len(lock._turns) == 2)
            lock.abandon()
            token = lock.acquire().token
            lock.abandon()
        self.assertGreater(other.result(PATIENCE), token)

    def test_closing_the_client_ends_the_wait(self) -> None:
        lock = self.client.lock("turns/closed").acquire()
        other = self.threads.submit(use, lock)
        eventually("it waits", lambda: len(lock._turns) == 2)
        self.client.close()
        self.assertRaises(leasehold.Closed, other.result, PATIENCE)


if __name__ == "__main__":
    unittest.main()
