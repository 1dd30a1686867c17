import asyncio
import leasehold

async def main():
    client = await asyncio.to_thread(leasehold.connect, "127.0.0.1:7400")
    try:
        async with client.lock("jobs/nightly") as lock:
            await asyncio.sleep(0.1)
            print(f"done with token {lock.token}")
    finally:
        await asyncio.to_thread(client.close)

asyncio.run(main())
