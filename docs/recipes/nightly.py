"""Writes tonight's invoices once, although cron starts this program on every machine.

    python3 nightly.py DATABASE

If a machine dies in the middle, another one continues. SQLite stands for the database that your
machines share.
"""

import datetime
import os
import sqlite3
import sys

import leasehold

TABLES = """
CREATE TABLE IF NOT EXISTS customers (name TEXT PRIMARY KEY);
CREATE TABLE IF NOT EXISTS invoices (night TEXT, customer TEXT, PRIMARY KEY (night, customer));
CREATE TABLE IF NOT EXISTS fence (job TEXT PRIMARY KEY, token BIGINT);
INSERT OR IGNORE INTO fence VALUES ('nightly', 0);
"""

# The customers without an invoice of this night.
MISSING = """
SELECT name FROM customers
WHERE name NOT IN (SELECT customer FROM invoices WHERE night = ?)
"""


def fence(database: sqlite3.Connection, token: int) -> None:
    """Shuts out earlier holders, or ends the program if a later one was here."""
    raised = "UPDATE fence SET token = ? WHERE job = 'nightly' AND token <= ?"
    if database.execute(raised, (token, token)).rowcount == 0:
        sys.exit("another machine has taken over")


def main() -> None:
    night = datetime.date.today().isoformat()
    with leasehold.connect(os.environ["LEASEHOLD_ENDPOINTS"]) as client:
        with client.lock("jobs/nightly", wait=6 * 3600, patient=True) as lock:
            database = sqlite3.connect(sys.argv[1])
            database.executescript(TABLES)
            with database:  # one transaction; after it, no earlier holder changes what is missing
                fence(database, lock.token)
                missing = database.execute(MISSING, [night]).fetchall()
            for (customer,) in missing:
                lock.check()
                with database:
                    fence(database, lock.token)
                    database.execute("INSERT INTO invoices VALUES (?, ?)", (night, customer))


main()
