"""The loss of a lock reaches the work, or else the programmer."""

import asyncio
import contextlib
import gc
import os
import queue
import threading
import unittest
from unittest import mock

import leasehold
from cluster import PATIENCE, connect, enter, eventually, is_held
from leasehold.testing import TestNode


async def never_runs(*_arguments):
    raise AssertionError("it has run")


class Losses(unittest.IsolatedAsyncioTestCase):
    def setUp(self):
        self.node = enter(self, TestNode())
        self.client = self.node.connect()

    async def enter_in_another_task(self, entering):
        with self.assertWarnsRegex(RuntimeWarning, "has ended inside the block"):
            await asyncio.ensure_future(entering)
            await asyncio.sleep(0)  # This task was woken first.

    async def test_a_generator_stops_in_the_task_that_has_taken_it_over(self):
        @contextlib.asynccontextmanager
        async def wrapped(lock):
            async with lock:
                yield

        async def stream(context):
            async with context:
                yield "first"
                await asyncio.sleep(PATIENCE)
                yield "without the lock"

        async def forward(items):
            async for item in items:
                yield item

        for wrap in (lambda lock: lock, wrapped):
            items = forward(stream(wrap(self.client.lock("stream"))))
            await self.enter_in_another_task(items.__anext__())
            self.node.lose("stream")
            with self.assertRaises(leasehold.LockLost):
                async for item in items:
                    self.fail(item)

    async def test_a_generator_stops_in_another_task_while_the_first_one_lives(self):
        async def stream():
            async with self.client.lock("stream"):
                yield "first"
                self.node.lose("stream")
                await asyncio.sleep(PATIENCE)
                yield "without the lock"

        items = stream()
        await items.__anext__()
        with self.assertRaises(leasehold.LockLost):
            await asyncio.shield(items.__anext__())

    async def test_a_consumer_that_is_cancelled_outside_the_block_is_reported(self):
        reports = []
        asyncio.get_running_loop().set_exception_handler(lambda _, it: reports.append(it["message"]))

        async def stream():
            async with self.client.lock("stream"):
                yield

        async def send():
            async for _ in stream():
                self.node.lose("stream")
                await asyncio.sleep(PATIENCE)

        async def work_inside():
            async with contextlib.asynccontextmanager(stream)():
                self.node.lose("stream")
                await asyncio.sleep(PATIENCE)

        with self.assertRaises(leasehold.LockLost):
            await work_inside()
        self.assertEqual(reports, [])
        with self.assertRaises(asyncio.CancelledError):
            await asyncio.ensure_future(send())
        self.assertIn("'stream' is lost, and its generator rests", reports[0])

    async def test_work_that_cannot_be_found_is_reported(self):
        reports = asyncio.Queue()
        asyncio.get_running_loop().set_exception_handler(lambda _, it: reports.put_nowait(it))
        with self.assertRaises(leasehold.LockLost):
            async with contextlib.AsyncExitStack() as stack:
                await self.enter_in_another_task(stack.enter_async_context(self.client.lock("job")))
                self.node.lose("job")
                report = await asyncio.wait_for(reports.get(), PATIENCE)
                self.assertIn("'job' is lost, and its work cannot be stopped", report["message"])

    async def test_callbacks_may_be_coroutines(self):
        calls = asyncio.Queue()

        async def on_lost(_lock):
            await calls.put("lost")

        lock = self.client.lock("job", on_lost=on_lost, on_wanted=lambda _: calls.put("wanted"))
        await lock.acquire_async()
        with self.assertRaises(leasehold.TimedOut):
            await self.node.connect().lock("job", wait=1).acquire_async()
        self.assertEqual(await asyncio.wait_for(calls.get(), PATIENCE), "wanted")
        self.node.lose("job")
        self.assertEqual(await asyncio.wait_for(calls.get(), PATIENCE), "lost")

    async def test_a_mock_of_a_function_is_a_callback(self):
        class Service:
            def on_lost(self, _lock):
                pass

        function = Service().on_lost
        autospec = mock.create_autospec(Service, instance=True).on_lost
        for callback in (mock.Mock(spec=function), mock.MagicMock(spec=lambda _lock: None), autospec):
            self.client.lock("job", on_lost=callback).acquire()
            self.node.lose("job")
            eventually("it is called", lambda it=callback: it.called)

    async def test_a_callback_that_cannot_run_is_refused(self):
        def generator(_lock):
            yield

        for callback in ("no function", generator, lambda: None):
            self.assertRaisesRegex(TypeError, "on_risk", self.client.lock, "job", on_risk=callback)
        lock = self.client.lock("job", on_lost=never_runs)
        self.assertRaisesRegex(TypeError, "on_lost is an `async def`", lock.acquire)
        group = self.client.group("workers", 1)
        self.assertRaisesRegex(TypeError, "work is an `async def`", group.run, never_runs)
        with self.assertRaisesRegex(TypeError, "on_error is an `async def`"):
            await group.run_async(never_runs, on_error=never_runs)
        with self.assertRaisesRegex(TypeError, "has returned a coroutine"):
            group.run(lambda _partition: never_runs())


class EndedLoop(unittest.TestCase):
    def test_a_loss_after_the_end_of_the_loop_is_reported_in_a_thread(self):
        node, lost = enter(self, TestNode()), queue.SimpleQueue()
        lock = asyncio.run(node.connect().lock("job", on_lost=lost.put).acquire_async())
        node.lose("job")
        self.assertIs(lost.get(timeout=PATIENCE), lock)


class ForgottenClients(unittest.TestCase):
    def test_they_leave_no_threads_or_descriptors(self):
        def in_use():
            gc.collect()
            return threading.active_count() + len(os.listdir("/proc/self/fd"))

        before = in_use()
        for _ in range(20):
            with connect().lock("forgotten/block"):
                pass
        eventually("they are closed", lambda: in_use() <= before)

    def test_one_that_is_still_in_use_stays_open(self):
        connect().lock("forgotten/held").acquire()
        later, leaders = connect().lock("forgotten/later"), connect().observe("forgotten/held")
        gc.collect()
        with later, connect() as other:
            self.assertTrue(is_held(other, "forgotten/held"))
            self.assertIsNotNone(next(iter(leaders)))


if __name__ == "__main__":
    unittest.main()
