"""Correct programs that the rules for the end of work must not hit, and the failures beside them."""

import asyncio
import contextlib
import os
import signal
import subprocess
import sys
import threading
import time
import unittest
from concurrent.futures import ThreadPoolExecutor
from multiprocessing.pool import ThreadPool
from unittest import mock

import leasehold
from cluster import PATIENCE, connect, enter, eventually, frozen
from leasehold import _library

# Longer than any wait of a test.
TTL = 600


def ends_with_delay(client, key):
    """Waits until the key is free, or has been kept for a second after its work."""
    try:
        with client.lock(key, wait=1):
            return False
    except leasehold.TimedOut:
        return True


def becomes_free(client, key):
    with client.lock(key, wait=PATIENCE / 2):
        return True


EXITS_AFTER_ITS_THREAD = """
import sys, threading, time, leasehold
begun = threading.Event()
def work(lock):
    while lock.remaining:
        begun.set()
        time.sleep(0.2)
with leasehold.connect(ttl=600) as client, client.lock(sys.argv[1]) as lock:
    threading.Thread(target=work, args=[lock]).start()
    begun.wait()
    sys.exit(3)
"""


class Threads(unittest.TestCase):
    def setUp(self):
        self.client, self.other = enter(self, connect(TTL)), enter(self, connect(TTL))

    def test_only_a_success_skips_the_lock_delay(self):
        self.addCleanup(signal.signal, signal.SIGTERM, signal.signal(signal.SIGTERM, lambda *_: sys.exit()))

        def terminated():
            os.kill(os.getpid(), signal.SIGTERM)
            time.sleep(PATIENCE)

        endings = {"returns": list, "exits": sys.exit}
        failures = {"raises": lambda: 1 / 0, "fails": lambda: sys.exit(3), "terminated": terminated}
        for name, ending in (endings | failures).items():
            key = f"correct/delay/{name}"
            with contextlib.suppress(ArithmeticError, SystemExit), self.client.lock(key, lock_delay=60):
                ending()
            judge = ends_with_delay if name in failures else becomes_free
            self.assertTrue(judge(self.other, key), name)

    def test_an_exception_that_closes_the_client_gets_the_lock_delay(self):
        with contextlib.suppress(OSError), connect(TTL) as client:
            client.lock("correct/closed", lock_delay=60).acquire()
            raise OSError
        self.assertTrue(ends_with_delay(self.other, "correct/closed"))

    def test_no_ending_hides_a_loss(self):
        for error, expected in [(SystemExit(0), leasehold.LockLost), (OSError(), OSError)]:
            client = connect(TTL)
            with self.assertRaises(expected) as raised, client.lock(f"correct/lost/{expected.__name__}"):
                client.close()
                raise error
        self.assertIn("had been lost", raised.exception.__notes__[0])

    def test_a_failed_task_of_a_pool_frees_the_key(self):
        def step(lock):
            lock.check()
            raise OSError

        with ThreadPoolExecutor(4) as pool:
            with self.assertRaises(OSError), self.client.lock("correct/pool") as lock:
                list(pool.map(step, [lock] * 8))
            self.assertTrue(becomes_free(self.other, "correct/pool"))

    def test_a_finished_task_frees_the_key_also_in_a_busy_pool_of_another_kind(self):
        is_over = threading.Event()
        with ThreadPool(1) as pool:
            with self.assertRaises(OSError), self.client.lock("correct/busy") as lock:
                pool.apply(lambda: lock.token)
                pool.apply_async(is_over.wait)
                raise OSError
            self.assertTrue(becomes_free(self.other, "correct/busy"))
            is_over.set()

    def test_threads_that_share_an_object_abandon_it_in_turn(self):
        self.addCleanup(sys.setswitchinterval, sys.getswitchinterval())
        sys.setswitchinterval(1e-6)
        lock = self.client.lock("correct/shared")
        with ThreadPoolExecutor(4) as pool:
            list(pool.map(lambda _: lock.acquire().abandon(), range(200)))
        self.assertTrue(becomes_free(self.other, "correct/shared"))

    def start_loop(self, hold):
        """Starts a thread that outlives its work. Returns the event that ends its present step."""
        begun, may_go_on, is_over = threading.Event(), threading.Event(), threading.Event()
        self.addCleanup(is_over.set)
        self.addCleanup(may_go_on.set)

        def loop():
            while hold.remaining > 0:
                begun.set()
                may_go_on.wait()
            is_over.wait()

        threading.Thread(target=loop).start()
        begun.wait()
        return may_go_on

    def test_a_failure_keeps_the_key_until_another_thread_has_noticed(self):
        with self.assertRaises(KeyboardInterrupt), self.client.lock("correct/step") as lock:
            may_go_on = self.start_loop(lock)
            raise KeyboardInterrupt
        self.assertTrue(ends_with_delay(self.other, "correct/step"))
        may_go_on.set()
        self.assertTrue(becomes_free(self.other, "correct/step"))

    def test_a_program_that_exits_when_its_thread_has_noticed_frees_the_key(self):
        for _ in range(6):
            ended = subprocess.run([sys.executable, "-B", "-c", EXITS_AFTER_ITS_THREAD, "correct/exit"], check=False)
            self.assertEqual(ended.returncode, 3)
            self.assertTrue(becomes_free(self.other, "correct/exit"))

    def test_a_failed_partition_waits_for_another_thread(self):
        steps = []

        def work(partition):
            steps.append((partition.key, self.start_loop(partition)))
            raise OSError

        group = self.client.group("correct-group", 1)
        worker = threading.Thread(target=self.assertRaises, args=(OSError, group.run, work))
        worker.start()
        eventually("it has begun", lambda: bool(steps))
        key, may_go_on = steps[0]
        self.assertTrue(ends_with_delay(self.other, key))
        may_go_on.set()
        worker.join()
        self.assertTrue(becomes_free(self.other, key))

    def test_a_step_that_never_ends_keeps_the_key_only_for_the_promised_time(self):
        with self.assertRaises(OSError), enter(self, connect(3)).lock("correct/endless") as lock:
            self.start_loop(lock)
            raise OSError
        self.assertTrue(becomes_free(self.other, "correct/endless"))

    def test_a_success_frees_the_key_beside_a_living_thread(self):
        with self.client.lock("correct/success") as lock:
            self.start_loop(lock)
        self.assertTrue(becomes_free(self.other, "correct/success"))

    def test_a_hundred_threads_sleep_through_an_outage(self):
        counted = mock.patch("leasehold._library.await_call", wraps=_library.await_call)
        with counted as waits, ThreadPoolExecutor(100) as pool:
            with frozen():
                reads = [pool.submit(self.client.get, "correct/outage") for _ in range(100)]
                time.sleep(1)
            self.assertEqual([read.result().holders for read in reads], [[]] * 100)
            handles = [call.args[0] for call in waits.call_args_list if call.args[1] == _library.FOREVER]
        self.assertEqual(len(handles), 100)


class Tasks(unittest.IsolatedAsyncioTestCase):
    def setUp(self):
        self.client = enter(self, connect(TTL))

    async def test_a_lifespan_locks_during_its_setup_whoever_starts_it(self):
        @contextlib.asynccontextmanager
        async def lifespan():
            async with self.client.lock("correct/lifespan") as lock:
                lock.check()
            yield "ready"

        async def fixture():
            async with lifespan() as state:
                yield state

        started = fixture()
        self.assertEqual(await asyncio.ensure_future(anext(started)), "ready")
        await started.aclose()

    async def test_gather_starts_services_that_lock_while_they_enter(self):
        client = self.client

        class Service:
            async def __aenter__(self):
                async with client.lock("correct/services") as lock:
                    return lock.token

        self.assertEqual(len(set(await asyncio.gather(Service().__aenter__(), Service().__aenter__()))), 2)

    async def test_a_loss_stops_the_task_that_reads_a_generator_with_an_open_block(self):
        client = connect(TTL)

        async def rows():
            async with client.lock("correct/generator"):
                yield
                await asyncio.Event().wait()

        with self.assertRaises(leasehold.LockLost):
            async for _ in rows():
                closing = asyncio.ensure_future(client.close_async())
        await closing

    async def test_a_block_that_outlives_its_task_is_refused(self):
        lock = self.client.lock("correct/escaped")
        with self.assertRaisesRegex(RuntimeError, "ends before the block does"):
            await asyncio.gather(lock.__aenter__())
        self.assertEqual(lock.remaining, 0)

    async def test_hundreds_of_listings_wait_for_their_turn(self):
        listings = await asyncio.gather(*(self.client.list_async("correct/none/") for _ in range(5000)))
        self.assertEqual(listings, [[]] * 5000)


if __name__ == "__main__":
    unittest.main()
