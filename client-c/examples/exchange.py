"""A mock exchange for the example order routers. It accepts orders only from the newest leader.

Usage: python3 exchange.py PORT
"""

import asyncio
import contextlib
import sys


class Exchange:
    """A real one would store the fence together with its orders."""

    def __init__(self) -> None:
        self.fence = 0
        self.orders = 0

    def answer(self, line: str) -> str:
        """Answers `logon TOKEN` or `order TOKEN NUMBER`."""
        verb, token, *_ = line.split()
        if int(token) < self.fence:
            print(f"refused token {token}", flush=True)
            return "refused"
        self.fence = int(token)
        if verb == "logon":
            print(f"token {token} logs on after {self.orders} orders", flush=True)
            return f"next {self.orders}"
        self.orders += 1
        return "accepted"

    async def serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        """Serves one gateway."""
        with contextlib.closing(writer), contextlib.suppress(ConnectionError):
            async for line in reader:
                writer.write(f"{self.answer(line.decode())}\n".encode())


async def main() -> None:
    """Listens until it is interrupted."""
    server = await asyncio.start_server(Exchange().serve, "127.0.0.1", int(sys.argv[1]))
    await server.serve_forever()


if __name__ == "__main__":
    asyncio.run(main())
