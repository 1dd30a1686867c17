#!/usr/bin/env python3
"""A storage service that refuses writers whose lock has passed to somebody else.

    python3 service.py 8080 /var/lib/documents.db

    PUT  /NAME     stores a document; the header Fencing-Token has the token of its lock
    GET  /NAME     returns it; with a Fencing-Token, earlier holders are refused from now on.
                   A holder of a shared lock also sends its Fencing-Floor
    POST /payments makes a payment once, however often its Idempotency-Key is sent
"""
import re
import sqlite3
import sys
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

TABLES = """
CREATE TABLE IF NOT EXISTS documents (name TEXT PRIMARY KEY, text BLOB, fence BIGINT);
CREATE TABLE IF NOT EXISTS payments (key TEXT PRIMARY KEY, amount BLOB);
"""
# Changes nothing if a later holder was here.
ADMIT = """
INSERT INTO documents VALUES (:name, x'', :floor)
ON CONFLICT (name) DO UPDATE SET fence = max(fence, :floor) WHERE fence <= :token
"""


class Service(BaseHTTPRequestHandler):
    def do_PUT(self):
        name, text = self.path, self.body()
        with self.database() as db:  # one transaction: the check and the write go together
            if refusal := self.refusal(db):
                return self.answer(*refusal)
            db.execute("UPDATE documents SET text = ? WHERE name = ?", (text, name))
        self.answer(200)

    def do_GET(self):
        with self.database() as db:
            if "Fencing-Token" in self.headers and (refusal := self.refusal(db)):
                return self.answer(*refusal)
            row = db.execute("SELECT text FROM documents WHERE name = ?", (self.path,)).fetchone()
        self.answer(*(200, row[0]) if row else (404,))

    def do_POST(self):
        payment = (self.headers["Idempotency-Key"], self.body())
        if not payment[0]:
            return self.answer(400, b"a payment needs an Idempotency-Key\n")
        with self.database() as db:
            is_new = db.execute("INSERT OR IGNORE INTO payments VALUES (?, ?)", payment).rowcount
        self.answer(200, b"paid\n" if is_new else b"was paid before\n")

    def refusal(self, db: sqlite3.Connection) -> "tuple[int, bytes] | None":
        """Raises the document's fence, or returns the answer that refuses the request."""
        token = self.headers.get("Fencing-Token", "").strip()
        floor = self.headers.get("Fencing-Floor", token).strip()
        are_numbers = all(re.fullmatch("[1-9][0-9]{0,18}", text) for text in (token, floor))
        if not (are_numbers and int(floor) <= int(token) < 2**63):
            return 400, b"Fencing-Token and Fencing-Floor must be the token and the floor of a lock\n"
        holder = {"name": self.path, "token": int(token), "floor": int(floor)}
        if not db.execute(ADMIT, holder).rowcount:
            return 409, b"refused: the lock has passed on\n"
        return None

    def body(self):
        length = int(self.headers["Content-Length"])
        body = self.rfile.read(length)
        if len(body) < length:
            raise ConnectionAbortedError("the writer has gone before the end of its request")
        return body

    def database(self):
        return sqlite3.connect(sys.argv[2], timeout=30)

    def answer(self, status, text=b""):
        self.send_response(status)
        self.send_header("Content-Length", str(len(text)))
        self.end_headers()
        self.wfile.write(text)


if __name__ == "__main__":
    sqlite3.connect(sys.argv[2]).executescript(TABLES)
    ThreadingHTTPServer(("127.0.0.1", int(sys.argv[1])), Service).serve_forever()
