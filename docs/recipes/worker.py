"""A worker: runs a command for each line of its input, as soon as there is a permit.

    python3 worker.py convert-image < names

Start as many as you like, on as many machines: at most three work at the same time.
"""

import os
import subprocess
import sys

import leasehold

with leasehold.connect(os.environ["LEASEHOLD_ENDPOINTS"]) as client:
    for line in sys.stdin:
        with client.permits("workers/images", of=3, patient=True):
            subprocess.run([*sys.argv[1:], line.rstrip("\n")], check=True)
