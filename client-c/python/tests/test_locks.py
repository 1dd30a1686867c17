"""Locks, semaphores and their errors, as a program with threads uses them."""

import pickle
import threading
import unittest
from unittest import mock

import leasehold

from cluster import connect, enter, eventually, is_held


class Locks(unittest.TestCase):
    def setUp(self) -> None:
        self.client = enter(self, connect())
        self.other = enter(self, connect())

    def test_a_block_has_the_lock_and_gives_it_back(self) -> None:
        lock = self.client.lock("locks/block")
        with lock as entered:
            self.assertIs(entered, lock)
            first = lock.token
            self.assertEqual(lock.floor, first)
            self.assertTrue(0 < lock.remaining <= 10)
            lock.check()
            self.assertTrue(is_held(self.other, "locks/block"))
        # It is free as soon as the block has ended, for others and for the same client.
        self.assertFalse(is_held(self.other, "locks/block"))
        with self.client.lock("locks/block", wait=0):
            pass
        self.assertEqual(lock.remaining, 0)
        self.assertRaises(leasehold.LockLost, lock.check)
        with lock:
            self.assertGreater(lock.token, first)

    def test_a_block_never_runs_without_the_lock(self) -> None:
        with self.other.lock("locks/held") as held:
            for wait in (0, 0.01):
                with self.assertRaises(leasehold.TimedOut) as raised:
                    with self.client.lock("locks/held", wait=wait):
                        self.fail("the block ran")
                self.assertIs(raised.exception.applied, False)
                self.assertIsInstance(raised.exception, TimeoutError)
                if wait == 0:
                    self.assertEqual(raised.exception.code, 306)
                    self.assertEqual(raised.exception.holder, held.token)

    def test_the_blocks_own_exception_goes_on(self) -> None:
        with self.assertRaises(ZeroDivisionError):
            with self.client.lock("locks/exception"):
                1 / 0
        self.assertFalse(is_held(self.other, "locks/exception"))

    def test_threads_get_a_lock_one_after_the_other(self) -> None:
        inside, order = [], []

        def work(client: leasehold.Client) -> None:
            for _ in range(5):
                with client.lock("locks/threads") as lock:
                    inside.append(lock)
                    self.assertEqual(len(inside), 1)
                    order.append(lock.token)
                    inside.remove(lock)

        clients = [self.client, self.client, self.other, self.other]
        threads = [threading.Thread(target=work, args=[client]) for client in clients]
        for thread in threads:
            thread.start()
        for thread in threads:
            thread.join()
        self.assertEqual(len(order), 20)
        self.assertEqual(order, sorted(set(order)))

    def test_an_object_is_used_by_one_at_a_time(self) -> None:
        lock = self.client.lock("locks/object")
        self.assertRaises(RuntimeError, lock.release)
        with lock:
            self.assertRaises(RuntimeError, lock.acquire)
            lock.check()
        # Nobody else ends the wait for it.
        with self.other.lock("locks/object"):
            thread = threading.Thread(target=lock.acquire)
            thread.start()
            eventually("it waits", lambda: lock.position() is not None)
            self.assertRaises(RuntimeError, lock.release)
        thread.join()
        lock.check()
        lock.release()

    def test_a_release_needs_no_thread(self) -> None:
        lock = self.client.lock("locks/threads").acquire()
        with mock.patch("_thread.start_new_thread", side_effect=RuntimeError):
            lock.release()
        self.assertFalse(is_held(self.other, "locks/threads"))

    def test_a_forgotten_lock_stays_held(self) -> None:
        self.client.lock("locks/forgotten").acquire()
        self.assertTrue(is_held(self.other, "locks/forgotten"))
        self.client.close()
        self.assertFalse(is_held(self.other, "locks/forgotten"))

    def test_shared_locks_and_permits(self) -> None:
        with self.client.lock("locks/shared", shared=True) as first:
            with self.other.lock("locks/shared", shared=True, wait=0) as second:
                self.assertLess(second.floor, second.token)
                self.assertGreater(second.token, first.token)
            self.assertTrue(is_held(self.other, "locks/shared"))
        with self.client.permits("locks/permits", 2, of=3):
            with self.other.permits("locks/permits", of=3, wait=0):
                with self.assertRaises(leasehold.TimedOut):
                    self.client.permits("locks/permits", of=3, wait=0).acquire()
            with self.assertRaises(leasehold.Error) as raised:
                self.other.permits("locks/permits", of=4).acquire()
            self.assertEqual(raised.exception.code, 322)

    def test_a_value_is_shown_to_others(self) -> None:
        with self.client.lock("locks/value", value="first") as lock:
            for leader in self.other.observe("locks/value"):
                if leader is None:
                    continue
                self.assertEqual(leader.token, lock.token)
                if leader.value == b"second\0":
                    break
                self.assertEqual(leader.value, b"first")
                lock.set_value(b"second\0")


class BadInput(unittest.TestCase):
    def setUp(self) -> None:
        self.client = enter(self, connect())

    def assert_refused(self, code: int, call, *arguments, **named) -> None:
        with self.assertRaises(leasehold.InvalidArgument) as raised:
            call(*arguments, **named).acquire()
        self.assertEqual(raised.exception.code, code)
        self.assertIsInstance(raised.exception, ValueError)
        self.assertIs(raised.exception.applied, False)

    def test_keys(self) -> None:
        lock = self.client.lock
        with lock("locks/é"), lock("locks/\N{SNOWMAN}".encode(), wait=0), lock("k" * 512, wait=0):
            pass
        self.assert_refused(200, lock, "")
        self.assert_refused(201, lock, "k" * 513)
        self.assert_refused(202, lock, b"\xff")
        self.assert_refused(202, lock, "\ud800")
        self.assert_refused(600, lock, "locks/a\0b")  # never the lock of "locks/a"
        for key in (5, None, bytearray(b"k")):
            self.assertRaises(TypeError, lock, key)

    def test_numbers(self) -> None:
        lock, permits = self.client.lock, self.client.permits
        for wait in (-1, -0.001, float("nan")):  # -0.001 must not become "for ever"
            self.assert_refused(600, lock, "k", wait=wait)
        self.assertRaises(TypeError, lock, "k", wait="5")
        self.assert_refused(212, lock, "k", lock_delay=61)
        self.assert_refused(203, lock, "k", value=b"v" * 4097)
        for count, limit in ((0, 0), (0, 3), (4, 3), (1, 1025), (2**32 + 1, 2**32 + 1)):
            self.assert_refused(600, permits, "k", count, of=limit)
        self.assertRaises(TypeError, permits, "k", 1.5, of=3)
        with lock("numbers", wait=float("inf")):
            pass

    def test_addresses(self) -> None:
        for address in ("", "no port", "127.0.0.1:7400?colour=blue"):
            with self.assertRaises(leasehold.InvalidArgument) as raised:
                leasehold.connect(address)
            self.assertEqual(raised.exception.code, 601)
        with self.assertRaises(leasehold.Unavailable) as raised:
            leasehold.connect("127.0.0.1:1", timeout=2)
        self.assertIsInstance(raised.exception, ConnectionError)
        self.assertIn("127.0.0.1:1: Connection refused", str(raised.exception))

    def test_errors_travel_between_processes(self) -> None:
        with self.assertRaises(leasehold.InvalidArgument) as raised:
            self.client.lock("").acquire()
        copy = pickle.loads(pickle.dumps(raised.exception))
        self.assertEqual(vars(copy), vars(raised.exception))
        self.assertIn("key", str(copy))


class Closing(unittest.TestCase):
    def test_waiting_threads_are_told(self) -> None:
        client, other = connect(), enter(self, connect())
        enter(self, other.lock("closing/held"))
        ready, errors = [], []

        def expect_error(call) -> None:
            ready.append(call)
            try:
                call()
            except leasehold.Error as error:
                errors.append(type(error))

        def follow() -> None:
            for _ in client.observe("closing/held"):
                pass

        calls = [client.lock("closing/held").acquire, client.lock("closing/held").acquire, follow]
        threads = [threading.Thread(target=expect_error, args=[call]) for call in calls]
        for thread in threads:
            thread.start()
        eventually("all threads run", lambda: len(ready) == len(threads))
        client.close()
        for thread in threads:
            thread.join()
        self.assertEqual(errors, [leasehold.Closed] * 3)
        client.close()
        self.assertRaises(leasehold.Closed, client.lock("closing/late").acquire)

    def test_a_lock_ends_with_its_client(self) -> None:
        with self.assertRaises(leasehold.LockLost):
            with connect() as client, client.lock("closing/block"):
                client.close()


if __name__ == "__main__":
    unittest.main()
