"""The package's place in a process: signals, forks, and the end of the interpreter."""

import copy
import os
import pickle
import signal
import socket
import subprocess
import sys
import threading
import unittest

import leasehold

from cluster import ADDRESS, PATIENCE, connect, enter, frozen, is_held


class Interrupts(unittest.TestCase):
    """Ctrl-C ends whatever the main thread waits for."""

    def setUp(self) -> None:
        # A shell starts its background jobs with SIGINT ignored, and children inherit that.
        signal.signal(signal.SIGINT, signal.default_int_handler)
        self.client = enter(self, connect())

    def assert_interrupted(self, call) -> None:
        timer = threading.Timer(0.2, os.kill, [os.getpid(), signal.SIGINT])
        with self.assertRaises(KeyboardInterrupt):
            timer.start()  # On a busy machine it may be faster than the call.
            call()
        timer.join()

    def test_waiting_for_a_lock(self) -> None:
        other = enter(self, connect())
        with other.lock("processes/held"):
            self.assert_interrupted(self.client.lock("processes/held").acquire)
        # The request was withdrawn, so it does not have the lock now.
        with other.lock("processes/held"):
            pass

    def test_waiting_for_a_leader(self) -> None:
        leaders = iter(self.client.observe("processes/nobody"))
        self.assertIsNone(next(leaders))
        self.assert_interrupted(lambda: next(leaders))

    def test_connecting(self) -> None:
        with socket.create_server(("127.0.0.1", 0)) as silent:
            address = f"127.0.0.1:{silent.getsockname()[1]}"
            self.assert_interrupted(lambda: leasehold.connect(address, timeout=PATIENCE))


FORK = """
import os, sys, leasehold

def fails(kind, call):
    try:
        call()
    except kind:
        return
    raise AssertionError(f"{call} did not raise {kind}")

client = leasehold.connect(sys.argv[1])
leaders = iter(client.observe("processes/fork"))
next(leaders)
with client.lock("processes/fork") as lock:
    child = os.fork()
    if child == 0:
        # The parent's objects say so instead of waiting for ever.
        fails(leasehold.LockLost, lock.check)
        fails(leasehold.Closed, lock.check)
        fails(leasehold.Closed, client.lock("processes/fork").acquire)
        fails(leasehold.Closed, lambda: next(leaders))
        client.close()
        with leasehold.connect(sys.argv[1]) as own:
            fails(leasehold.TimedOut, own.lock("processes/fork", wait=0).acquire)
            own.lock("processes/child").acquire()
        sys.exit()
    _, status = os.waitpid(child, 0)
    assert status == 0, status
    lock.check()
"""

MULTIPROCESSING = """
import multiprocessing, sys, leasehold

def work(number):
    with leasehold.connect(sys.argv[1]) as client, client.lock("processes/pool") as lock:
        return lock.token

if __name__ == "__main__":
    with leasehold.connect(sys.argv[1]) as client, client.lock("processes/parent"):
        with multiprocessing.get_context("fork").Pool(3) as pool:
            assert len(set(pool.map(work, range(6)))) == 6
"""

# Nothing is closed, and objects refer to each other.
CARELESS = """
import contextlib, sys, threading, leasehold

def wait():
    with contextlib.suppress(leasehold.Closed):
        client.lock("processes/exit").acquire()

client = leasehold.connect(sys.argv[1])
lock = client.lock("processes/exit").acquire()
lock.itself = lock
leaders = iter(client.observe("processes/exit"))
next(leaders)
threading.Thread(target=wait, daemon=True).start()
"""

# The client is forgotten, and its close is still under way at the exit.
FORGOTTEN = """
import sys, time, leasehold

def main():
    lock = leasehold.connect(sys.argv[1], ttl=600).lock("processes/forgotten").acquire()
    print("held", flush=True)
    sys.stdin.readline()
    lock.abandon()

main()
time.sleep(0.05)
"""


PINNED = """
import os, sys, time
import leasehold

cpus = os.sched_getaffinity(0)
os.sched_setaffinity(0, {min(cpus)})
os.sched_setscheduler(0, os.SCHED_BATCH, os.sched_param(0))


def place(thread):
    return os.sched_getaffinity(thread), os.sched_getscheduler(thread)


with leasehold.connect(sys.argv[1]):
    while True:
        others = {int(name) for name in os.listdir("/proc/self/task")} - {os.getpid()}
        # Those that remain are the client's thread and the dispatcher.
        try:
            if [place(thread) for thread in others] == [(cpus, os.SCHED_OTHER)] * 2:
                break
        except ProcessLookupError:
            pass
        time.sleep(0.01)
    assert place(0) == ({min(cpus)}, os.SCHED_BATCH)
"""


class Processes(unittest.TestCase):
    def run_program(self, program: str) -> None:
        """Runs a program, which must end well and print nothing."""
        # Python deprecates forks of programs with threads, which these tests are about.
        options = ["-X", "dev", "-W", "ignore::DeprecationWarning"]
        command = [sys.executable, *options, "-c", program, ADDRESS]
        done = subprocess.run(command, timeout=PATIENCE, capture_output=True, text=True)
        self.assertEqual((done.returncode, done.stdout, done.stderr), (0, "", ""))

    def test_a_child_is_told_and_the_parent_keeps_its_lock(self) -> None:
        self.run_program(FORK)

    def test_threads_do_not_inherit_the_cpu_or_policy_of_a_pinned_program(self) -> None:
        self.run_program(PINNED)

    def test_workers_have_clients_of_their_own(self) -> None:
        self.run_program(MULTIPROCESSING)

    def test_the_exit_waits_for_the_close_of_a_forgotten_client(self) -> None:
        command = [sys.executable, "-c", FORGOTTEN, ADDRESS]
        pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
        with subprocess.Popen(command, **pipes) as program:
            program.stdout.readline()
            with frozen():
                program.stdin.close()
                self.assertRaises(subprocess.TimeoutExpired, program.wait, 1)
        self.assertEqual(program.returncode, 0)

    def test_an_object_with_a_handle_says_why_it_cannot_be_sent(self) -> None:
        with connect() as client:
            for it in (client, client.lock("k"), client.group("g", 1), client.watch("k")):
                for send in (pickle.dumps, copy.deepcopy):
                    text = f"{type(it).__name__} cannot be .* opens its own client"
                    self.assertRaisesRegex(TypeError, text, send, it)

    def test_the_end_of_a_program_gives_its_locks_back(self) -> None:
        self.run_program(CARELESS)
        with connect() as client:
            self.assertFalse(is_held(client, "processes/exit"))


if __name__ == "__main__":
    unittest.main()
