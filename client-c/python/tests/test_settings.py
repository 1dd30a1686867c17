"""Which of the command line's variables a client takes."""

import os
import unittest
from unittest import mock

from leasehold._settings import resolve

VARIABLES = {
    "LEASEHOLD_ENDPOINTS": "own:1",
    "LEASEHOLD_CA": "own.pem",
    "LEASEHOLD_ACCESS_TOKEN_FILE": "token",
}


class Settings(unittest.TestCase):
    def test_a_token_does_not_go_to_another_cluster(self):
        for address, ca, expected in [
            (None, None, [b"ca=own.pem", b"access-token-file=token"]),
            (None, "new.pem", [b"ca=new.pem", b"access-token-file=token"]),
            ("other:1", "other.pem", [b"ca=other.pem"]),
            ("own:1", None, [b"ca=own.pem", b"access-token-file=token"]),
            ("own:1", "", [b"access-token-file=token"]),
            ("other:1", None, []),
        ]:
            given = {"ca": ca, "cert": None, "cert-key": None, "access-token-file": None}
            with mock.patch.dict(os.environ, VARIABLES, clear=True):
                self.assertEqual(resolve(address, given)[1], expected)


if __name__ == "__main__":
    unittest.main()
