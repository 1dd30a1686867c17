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

    async def test_a_loss_stops_the_reader_of_a_generator_with_a_block(self):
        @contextlib.asynccontextmanager
        async def wrapped(lock):
            async with lock:
                yield

        @contextlib.asynccontextmanager
        async def stacked(lock):
            async with contextlib.AsyncExitStack() as stack:
                await stack.enter_async_context(lock)
                yield

        async def rows(context):
            async with context:
                yield "row"

        async def read(context):
            async with contextlib.aclosing(rows(context)) as source:
                async for _ in source:
                    self.node.lose("stream")
                    await asyncio.sleep(PATIENCE)

        for wrap in (lambda lock: lock, wrapped):
            with self.assertRaisesRegex(asyncio.CancelledError, "the lock 'stream' was lost"):
                await asyncio.ensure_future(read(wrap(self.client.lock("stream"))))
            self.assertFalse(is_held(self.client, "stream"))
        for wrap in (wrapped, stacked):
            with self.assertRaises(leasehold.LockLost):
                async with wrap(self.client.lock("stream")):
                    self.node.lose("stream")
                    await asyncio.sleep(PATIENCE)

    async def test_a_generator_may_await_a_coroutine_with_a_block(self):
        async def token():
            async with self.client.lock("stream") as lock:
                return lock.token

        async def tokens():
            yield await token()

        self.assertEqual(len([it async for it in tokens()]), 1)

    async def test_a_block_entered_under_a_time_limit_stops_or_is_refused(self):
        @contextlib.asynccontextmanager
        async def wrapped(lock):
            async with lock:
                yield

        for wrap in (lambda lock: lock, wrapped):
            with self.assertRaises(leasehold.LockLost):
                async with contextlib.AsyncExitStack() as stack:
                    entering = stack.enter_async_context(wrap(self.client.lock("job")))
                    await asyncio.wait_for(entering, PATIENCE)
                    self.node.lose("job")
                    await asyncio.sleep(PATIENCE)
        with self.assertRaisesRegex(RuntimeError, "ends before the block does"):
            await asyncio.gather(self.client.lock("job").__aenter__())

    async def test_a_block_that_outlives_its_task_fails_without_a_loss(self):
        reports = asyncio.Queue()
        asyncio.get_running_loop().set_exception_handler(lambda _, it: reports.put_nowait(it))
        stack = contextlib.AsyncExitStack()

        async def take():
            return await stack.enter_async_context(self.client.lock("job"))

        lock = await asyncio.ensure_future(take())
        self.assertIn("ends before the block does", str((await reports.get())["exception"]))
        self.assertRaisesRegex(RuntimeError, "ends before the block does", lock.check)
        self.assertTrue(is_held(self.node.connect(), "job"))
        with self.assertRaisesRegex(RuntimeError, "ends before the block does"):
            await stack.aclose()
        self.assertFalse(is_held(self.client, "job"))

    async def test_the_annotations_of_a_callback_are_not_evaluated(self):
        names = {}
        exec("def step_down(lock: Missing): pass", names)  # noqa: S102
        self.assertEqual(self.client.lock("job", on_lost=names["step_down"]).key, "job")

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
