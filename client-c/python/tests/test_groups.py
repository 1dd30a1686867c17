"""Partition groups, with threads and with asyncio."""

import asyncio
import threading
import time
import unittest

import leasehold
from cluster import PATIENCE, connect, enter, eventually


class Threads(unittest.TestCase):
    def test_two_workers_share_and_one_takes_over(self):
        client, owners = enter(self, connect()), {}

        def start(name):
            def work(partition):
                assert owners.setdefault(partition.number, name) == name
                partition.wait()
                partition.check()  # There is time for a last checkpoint.
                del owners[partition.number]

            group = client.group("groups/threads", 6)
            thread = threading.Thread(target=group.run, args=[work])
            thread.start()
            return group, thread

        first, second = start("a"), start("b")
        eventually("they share", lambda: sorted(owners.copy().values()) == list("aaabbb"))
        with self.assertRaisesRegex(leasehold.Error, "has 6 partitions, but this worker states 7"):
            client.group("groups/threads", 7).run(print)
        for (group, thread), rest in ((first, "bbbbbb"), (second, "")):
            group.leave()
            thread.join()
            eventually("the rest has all", lambda rest=rest: "".join(owners.values()) == rest)

    def test_an_exception_of_the_work_ends_the_worker(self):
        client = enter(self, connect())
        with self.assertRaises(ZeroDivisionError):
            client.group("groups/fails", 3).run(lambda partition: partition.number / 0)
        self.assertEqual(client.list("groups/fails"), [])
        self.assertRaises(leasehold.InvalidArgument, client.group, "groups/fails", 2**32 + 1)


class Tasks(unittest.IsolatedAsyncioTestCase):
    async def test_failing_work_is_restarted_after_growing_pauses(self):
        client = enter(self, connect())

        async def check(name, run):
            starts, failures = [], []

            def begin(partition):
                starts.append(partition.number)
                return 1 / partition.number

            def on_error(partition, error):
                failures.append((partition.number, time.monotonic()))
                if len(failures) == 3:
                    raise error

            with self.assertRaises(ZeroDivisionError):
                await run(client.group(name, 2), begin, on_error)
            self.assertEqual(sorted(starts), [0, 0, 0, 1])
            self.assertEqual([number for number, _ in failures], [0, 0, 0])
            self.assertGreater(failures[2][1] - failures[0][1], 2.9)

        def threads(group, begin, on_error):
            return asyncio.to_thread(group.run, lambda p: begin(p) and p.wait(), on_error=on_error)

        def tasks(group, begin, on_error):
            return group.run_async(lambda p: begin(p) and p.wait_async(), on_error=on_error)

        await asyncio.gather(check("groups/again/1", threads), check("groups/again/2", tasks))

    async def test_work_that_outlasts_its_grace_is_cancelled(self):
        client, started, ends = enter(self, connect()), asyncio.Queue(), {}

        async def work(partition):
            started.put_nowait(partition.number)
            try:
                await partition.wait_async()
                if partition.number == 1:
                    await asyncio.sleep(PATIENCE)
                ends[partition.number] = "finished"
            except asyncio.CancelledError:
                ends[partition.number] = "cancelled"
                raise

        worker = asyncio.ensure_future(client.group("groups/tasks", 2, grace=2).run_async(work))
        self.assertEqual({await started.get(), await started.get()}, {0, 1})
        worker.cancel()
        with self.assertRaises(asyncio.CancelledError):
            await worker
        await asyncio.sleep(0)
        self.assertEqual(ends, {0: "finished", 1: "cancelled"})


if __name__ == "__main__":
    unittest.main()
