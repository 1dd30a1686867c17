"""A listing that is larger than a page, through the C library and through the pipe."""

import json
import subprocess
import unittest

import leasehold


class Listings(unittest.TestCase):
    def test_a_large_listing_is_read_in_pages(self):
        keys = [f"listing/{number:03}" for number in range(700)]
        for _ in range(3):
            client = leasehold.connect(ttl=60)
            self.addCleanup(client.close)
            locks = [client.lock(key, shared=True, value=b"v" * 4096).acquire() for key in keys]
            self.addCleanup(locks.clear)
        self.assertEqual([state.key for state in client.list("listing/")], keys)

        pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
        with subprocess.Popen(["leasehold", "pipe"], text=True, **pipes) as pipe:
            print('{"id": 1, "op": "ls", "prefix": "listing/"}', file=pipe.stdin, flush=True)
            reply = next(line for line in map(json.loads, pipe.stdout) if "keys" in line)
        self.assertTrue(reply["more"])
        self.assertLess(len(reply["keys"]), len(keys))


if __name__ == "__main__":
    unittest.main()
