"""Partition groups, with threads and with asyncio."""

import asyncio
import threading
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
