"""The helper for users' tests."""

import os
import subprocess
import sys
import tempfile
import unittest
from unittest import mock

from cluster import eventually
from leasehold.testing import TestNode

KILLED = """
import os, leasehold.testing
os.setpgid(0, 0)
node = leasehold.testing.TestNode()
assert os.listdir(os.environ["TMPDIR"])
os.killpg(os.getpid(), 9)
"""


class Helper(unittest.TestCase):
    def test_a_lock_is_lost_on_request(self):
        with TestNode() as node:
            lock = node.connect().lock("testing/ä b").acquire()
            node.lose(lock.key)
            eventually("the holder notices", lambda: lock.remaining == 0)
            self.assertRaisesRegex(RuntimeError, "nobody holds", node.lose, lock.key)

    def test_a_node_has_shards_and_pauses(self) -> None:
        with TestNode(shards=4) as node:
            status = ["leasehold", "--endpoints", node.address, "--json", "status"]
            self.assertIn(b'"shard":3', subprocess.run(status, capture_output=True, check=False).stdout)
            lock = node.connect(ttl=60).lock("testing/paused").acquire()
            node.pause()
            self.assertRaisesRegex(RuntimeError, "paused", node.lose, lock.key)
            node.resume()
            node.lose(lock.key)
            node.pause()

    def test_a_killed_test_leaves_nothing_behind(self):
        with tempfile.TemporaryDirectory() as data:
            code = subprocess.call([sys.executable, "-c", KILLED], env={**os.environ, "TMPDIR": data})
            self.assertEqual(code, -9)
            eventually("the data is deleted", lambda: not os.listdir(data))

    def test_a_missing_or_failing_server_is_explained(self):
        with mock.patch.dict(os.environ, LEASEHOLDD="no-leaseholdd"):
            self.assertRaisesRegex(FileNotFoundError, "leasehold-server package", TestNode)
        with mock.patch.dict(os.environ, LEASEHOLDD="false"):
            self.assertRaisesRegex(RuntimeError, "has exited", TestNode)


if __name__ == "__main__":
    unittest.main()
