"""Locks and elections in asyncio programs."""

import asyncio
import unittest
from unittest import mock

import leasehold

from cluster import PATIENCE, connect, enter, frozen, is_held


class Asyncio(unittest.IsolatedAsyncioTestCase):
    def setUp(self) -> None:
        self.client = enter(self, connect())

    async def test_tasks_get_a_lock_one_after_the_other(self) -> None:
        inside, tokens = 0, []

        async def work() -> None:
            nonlocal inside
            async with self.client.lock("asyncio/tasks") as lock:
                inside += 1
                self.assertEqual(inside, 1)
                await asyncio.sleep(0.001)
                tokens.append(lock.token)
                inside -= 1

        await asyncio.gather(*(work() for _ in range(50)))
        self.assertEqual(tokens, sorted(set(tokens)))
        self.assertEqual(len(tokens), 50)

    async def test_no_call_starts_a_thread(self) -> None:
        async def work(key: str) -> None:
            async with self.client.lock(key) as lock:
                await lock.set_value_async("new")
                self.assertEqual((await self.client.get_async(key)).holders[0].value, b"new")
                self.assertEqual(len(await self.client.list_async(key)), 1)

        await work("asyncio/calls/first")
        with mock.patch("_thread.start_new_thread") as start:
            await asyncio.gather(*(work(f"asyncio/calls/{task:03}") for task in range(200)))
        start.assert_not_called()
        self.assertEqual(await self.client.list_async("asyncio/calls/"), [])

    async def test_a_long_listing_is_whole_and_lets_the_loop_run(self) -> None:
        keys = [f"asyncio/long/{number:04}" for number in range(1600)]
        await asyncio.gather(*(self.client.lock(key, value=key).acquire_async() for key in keys))
        with mock.patch("asyncio.sleep", wraps=asyncio.sleep) as sleep:
            listed = await self.client.list_async("asyncio/long/")
        self.assertGreater(sleep.call_count, 1)
        self.assertEqual([(it.key, it.holders[0].value.decode()) for it in listed], list(zip(keys, keys)))

    async def test_a_block_never_runs_without_the_lock(self) -> None:
        async with self.client.lock("asyncio/held"):
            other = enter(self, connect())
            with self.assertRaises(leasehold.TimedOut):
                async with other.lock("asyncio/held", wait=0.01):
                    self.fail("the block ran")
            with self.assertRaises(asyncio.TimeoutError):
                await asyncio.wait_for(other.lock("asyncio/held").acquire_async(), 0.1)
        # What was cancelled does not hold the lock now.
        async with self.client.lock("asyncio/held", wait=PATIENCE):
            pass

    async def test_a_close_ends_a_block_with_a_loss_however_soon_it_is_left(self) -> None:
        async def work(lock: leasehold.Lock, entered: asyncio.Event) -> None:
            async with lock:
                entered.set()
                await asyncio.Event().wait()

        for number in range(50):
            client, entered = connect(), asyncio.Event()
            task = asyncio.create_task(work(client.lock(f"asyncio/closed/{number}"), entered))
            await entered.wait()
            await client.close_async()
            with self.assertRaises(leasehold.LockLost):
                await task

    async def test_a_cancelled_block_gives_the_lock_back(self) -> None:
        entered = asyncio.Event()

        async def work() -> None:
            async with self.client.lock("asyncio/cancelled"):
                entered.set()
                await asyncio.Event().wait()

        task = asyncio.create_task(work())
        await entered.wait()
        task.cancel()
        with self.assertRaises(asyncio.CancelledError):
            await task
        self.assertFalse(is_held(self.client, "asyncio/cancelled"))

    async def test_closing_the_client_ends_blocks_and_waits(self) -> None:
        client = connect()
        entered = asyncio.Event()

        async def hold() -> None:
            async with client.lock("asyncio/closed"):
                entered.set()
                await asyncio.Event().wait()

        async def follow() -> None:
            async for _ in client.observe("asyncio/closed"):
                pass

        holds = asyncio.create_task(hold())
        await entered.wait()
        waits, follows = asyncio.create_task(hold()), asyncio.create_task(follow())
        await asyncio.sleep(0)
        await asyncio.to_thread(client.close)
        results = await asyncio.gather(holds, waits, follows, return_exceptions=True)
        kinds = [type(result) for result in results]
        self.assertEqual(kinds, [leasehold.LockLost, leasehold.Closed, leasehold.Closed])

    async def test_observers_follow_an_election(self) -> None:
        candidates = [self.client, enter(self, connect())]
        observer = enter(self, connect())
        leads = asyncio.Event()

        async def stand(client: leasehold.Client, address: str) -> None:
            async with client.lead("asyncio/election", address):
                await leads.wait()
                leads.clear()

        tasks = []
        seen = []
        async for leader in observer.observe("asyncio/election"):
            seen.append(leader and leader.value)
            if not tasks:
                tasks.append(asyncio.create_task(stand(candidates[0], "first")))
            elif seen[-1] == b"first" and len(tasks) == 1:
                tasks.append(asyncio.create_task(stand(candidates[1], "second")))
                leads.set()
            elif seen[-1] == b"second":
                leads.set()
                break
        await asyncio.gather(*tasks)
        self.assertEqual(list(dict.fromkeys(filter(None, seen))), [b"first", b"second"])

    async def test_a_call_that_a_close_overtakes_has_an_unknown_outcome(self) -> None:
        lock = await self.client.lock("asyncio/close").acquire_async()
        # A close ends the events a moment before it answers the calls. This prolongs that moment.
        pending = leasehold.Error("the call has no answer yet", 605)
        with frozen(), mock.patch("leasehold._library.await_call", side_effect=pending):
            change = asyncio.create_task(lock.set_value_async("new"))
            await asyncio.sleep(0)
            await self.client.close_async(0)
            with self.assertRaises(leasehold.Closed) as raised:
                await change
        self.assertIsNone(raised.exception.applied)


class EndedLoop(unittest.TestCase):
    def test_a_grant_that_comes_after_the_end_of_the_loop_is_given_back(self) -> None:
        client, other = enter(self, connect()), enter(self, connect())
        loop = asyncio.new_event_loop()
        with other.lock("asyncio/ended"):
            waits = loop.create_task(client.lock("asyncio/ended").acquire_async())
            loop.run_until_complete(asyncio.sleep(0.1))
            loop.close()
        with other.lock("asyncio/ended", wait=PATIENCE):
            self.assertFalse(waits.done())


if __name__ == "__main__":
    unittest.main()
