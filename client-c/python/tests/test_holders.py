"""Threads and tasks as holders, reads, notices, and the calls for asyncio."""

import asyncio
import os
import queue
import socket
import threading
import unittest

import leasehold
from cluster import ADDRESS, PATIENCE, connect, enter, eventually, frozen, is_held


class Threads(unittest.TestCase):
    def setUp(self):
        self.client = enter(self, connect())

    def test_threads_share_a_semaphore(self):
        inside, slots = threading.Barrier(4), []
        done = threading.Event()

        def work():
            with self.client.permits("holders/threads", of=3) as permit:
                slots.extend(permit.slots())
                if not done.is_set():
                    inside.wait(PATIENCE)
                    done.wait(PATIENCE)

        threads = [threading.Thread(target=work) for _ in range(5)]
        for thread in threads:
            thread.start()
        inside.wait(PATIENCE)
        eventually("two wait", lambda: self.client.get("holders/threads").waiters_total == 2)
        self.assertEqual(sorted(slots), [0, 1, 2])
        done.set()
        for thread in threads:
            thread.join()

    def test_keys_are_read_with_holders_and_waiters(self):
        other = enter(self, leasehold.connect(ADDRESS, label="other"))
        waiting = other.lock("holders/read/a")
        self.assertIsNone(waiting.position())
        with self.client.lock("holders/read/a", value="v") as lock:
            thread = threading.Thread(target=lambda: waiting.acquire().release())
            thread.start()
            eventually("it waits", lambda: waiting.position() == (0, 1))
            key = self.client.get(lock.key)
            (holder,), (waiter,) = key.holders, key.waiters
            self.assertEqual((holder.token, holder.value, waiter.label), (lock.token, b"v", "other"))
            self.assertTrue(holder.label.endswith(f"@{socket.gethostname()}:{os.getpid()}"))
            with self.client.permits("holders/read/b", 2, of=5):
                _, semaphore = self.client.list("holders/read/")
                self.assertEqual((semaphore.limit, semaphore.holders[0].permits), (5, 2))
                for page, name in (({"limit": 1}, "a"), ({"after": lock.key}, "b")):
                    keys = self.client.list("holders/read/", **page)
                    self.assertEqual([key.key[-1] for key in keys], [name])
        thread.join()
        self.assertEqual(self.client.get("holders/read/a").holders, [])
        self.assertRaises(leasehold.InvalidArgument, self.client.list, limit=0)

    def test_a_holder_hears_of_requests_risk_and_loss(self):
        heard = queue.SimpleQueue()
        lock = enter(self, connect(ttl=3)).lock(
            "holders/notices",
            on_risk=lambda lock: heard.put(("risk", lock.key)),
            on_lost=lambda lock: heard.put(("lost", lock.remaining)),
            on_release_request=lambda _, request: heard.put((request.why, request.within)),
        )
        leaders = iter(self.client.observe(lock.key, unknown="unknown", timeout=PATIENCE))
        self.assertIsNone(next(leaders))
        with self.assertRaises(leasehold.LockLost), lock:
            self.client.request_release(lock.key, lock.token, "my turn", within=7)
            self.assertEqual(heard.get(timeout=PATIENCE), ("my turn", 7))
            with frozen():
                self.assertEqual(heard.get(timeout=PATIENCE), ("risk", lock.key))
                self.assertEqual(heard.get(timeout=PATIENCE), ("lost", 0))
                self.assertIn("unknown", leaders)

    def test_a_short_job_keeps_its_key(self):
        with self.client.lock("holders/once", min_hold=600):
            pass
        self.client.close()
        self.assertTrue(is_held(enter(self, connect()), "holders/once"))

    def test_a_stream_has_a_timeout(self):
        with self.assertRaises(leasehold.TimedOut):
            list(self.client.watch("holders/silent", timeout=0.2))


class Tasks(unittest.IsolatedAsyncioTestCase):
    async def test_tasks_count_as_holders(self):
        async with await leasehold.connect_async(ADDRESS) as client:
            requests = [
                (3, lambda: client.permits("holders/permits", of=3)),
                (20, lambda: client.lock("holders/shared", shared=True)),
            ]
            for at_once, request in requests:
                self.assertEqual(await self.most_inside(request, at_once), at_once)

    async def test_a_client_holds_more_keys_of_one_shard_than_a_session_can(self):
        async with await leasehold.connect_async(ADDRESS) as client:
            locks = [client.lock(f"{{many}}/{n}", wait=PATIENCE) for n in range(4200)]
            await asyncio.gather(*(lock.acquire_async() for lock in locks))
            self.assertTrue(all(lock.remaining > 0 for lock in locks))

    async def most_inside(self, request, expected):
        inside, most, full = 0, 0, asyncio.Event()

        async def work():
            nonlocal inside, most
            async with request():
                inside += 1
                most = max(most, inside)
                if inside == expected:
                    full.set()
                await asyncio.wait_for(full.wait(), PATIENCE)
                await asyncio.sleep(0.01)
                inside -= 1

        await asyncio.gather(*(work() for _ in range(20)))
        return most

    async def test_the_loop_runs_while_calls_wait_for_the_cluster(self):
        client = await leasehold.connect_async(ADDRESS, ttl=60)
        lock = await client.permits("holders/loop", of=1).acquire_async()
        other = await client.lock("holders/loop/other").acquire_async()
        with frozen():
            calls = [
                leasehold.connect_async(ADDRESS),
                client.get_async(lock.key),
                client.list_async(lock.key),
                client.request_release_async(lock.key, lock.token),
                lock.slots_async(),
                lock.set_value_async("new"),
                other.release_async(),
            ]
            tasks = [asyncio.ensure_future(call) for call in calls]
            await asyncio.sleep(0.3)
            self.assertEqual([task for task in tasks if task.done()], [])
        second, key, _, _, slots, _, _ = await asyncio.gather(*tasks)
        self.assertEqual((key.holders[0].token, slots), (lock.token, [0]))
        with self.assertRaises(leasehold.TimedOut):
            async for _ in second.observe("holders/silent", timeout=0.2):
                pass
        await asyncio.gather(client.close_async(), second.close_async())


if __name__ == "__main__":
    unittest.main()
