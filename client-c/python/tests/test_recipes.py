"""The recipes in `docs/recipes`, each started several times at once."""

import os
import sqlite3
import subprocess
import sys
import tempfile
import time
import unittest
from pathlib import Path

from cluster import PATIENCE, enter

RECIPES = Path(__file__).resolve().parents[3] / "docs/recipes"

# A time zone where it is about noon, so that the night stays the same during the tests.
NOON = f"NOON{time.gmtime().tm_hour - 12:+d}"

# Writes a line when it begins, and one when it ends.
JOB = 'echo begin >> "$LOG"; sleep 0.2; echo end >> "$LOG"; echo done'


class Recipes(unittest.TestCase):
    def setUp(self) -> None:
        self.directory = Path(enter(self, tempfile.TemporaryDirectory()))
        self.log = self.directory / "log"

    def start(self, recipe: str, *arguments: object, **options: object) -> subprocess.Popen:
        python = [sys.executable] if recipe.endswith(".py") else []
        command = [*python, str(RECIPES / recipe), *map(str, arguments)]
        environment = {**os.environ, "LOG": str(self.log), "TZ": NOON}
        options = {"stdout": subprocess.DEVNULL, "text": True, **options}
        program = subprocess.Popen(command, env=environment, **options)
        self.addCleanup(program.wait)
        self.addCleanup(program.kill)
        return program

    def finish(self, programs: list) -> None:
        for program in programs:
            self.assertEqual(program.wait(PATIENCE), 0)

    def most_at_once(self) -> int:
        """How many jobs ran at the same time."""
        running, most = 0, 0
        for line in self.log.read_text().splitlines():
            running += 1 if line == "begin" else -1
            most = max(most, running)
        self.assertEqual(running, 0)
        return most

    def test_a_shell_job_runs_once_a_night(self) -> None:
        reports = self.directory / "reports"
        reports.mkdir()
        self.finish([self.start("nightly.sh", reports, "sh", "-c", JOB) for _ in range(3)])
        self.assertEqual(self.log.read_text(), "begin\nend\n")
        self.assertEqual([report.read_text() for report in reports.iterdir()], ["done\n"])

    def test_a_python_job_runs_once_a_night(self) -> None:
        file = self.directory / "database"
        database = sqlite3.connect(file)
        self.addCleanup(database.close)
        self.finish([self.start("nightly.py", file)])
        # A machine that has only read shuts out those before it, too.
        self.assertGreater(database.execute("SELECT token FROM fence").fetchone()[0], 0)
        customers = [(f"customer {number}",) for number in range(20)]
        with database:
            database.executemany("INSERT INTO customers VALUES (?)", customers)
        self.finish([self.start("nightly.py", file) for _ in range(3)])
        invoices = "SELECT customer FROM invoices ORDER BY rowid"
        self.assertEqual(database.execute(invoices).fetchall(), customers)

        # A machine that was overtaken changes nothing.
        with database:
            database.execute("UPDATE fence SET token = ?", [2**63 - 1])
            database.execute("DELETE FROM invoices")
        late = self.start("nightly.py", file, stderr=subprocess.PIPE)
        self.assertIn("another machine has taken over", late.communicate(timeout=PATIENCE)[1])
        self.assertEqual(late.returncode, 1)
        self.assertEqual(database.execute(invoices).fetchall(), [])

    def test_at_most_three_workers_work(self) -> None:
        self.finish([self.start("worker.sh", "sh", "-c", JOB) for _ in range(13)])
        self.assertLessEqual(self.most_at_once(), 3)
        self.assertEqual(self.log.read_text().count("begin"), 13)

    def test_one_deployment_runs_at_a_time(self) -> None:
        versions = ["1.0", "1.1", "1.2"]
        self.finish([self.start("deploy.sh", "shop", v, "sh", "-c", JOB) for v in versions])
        self.assertEqual(self.log.read_text(), "begin\nend\n" * 3)


if __name__ == "__main__":
    unittest.main()
