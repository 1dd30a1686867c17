import asyncio
import leasehold

async def main():
    async with await leasehold.connect_async("127.0.0.1:7400") as client:
        async with client.lock("jobs/nightly", patient=True) as lock:
            await lock.set_value_async("step 1")
            print(f"done with fencing token {lock.token}")

asyncio.run(main())
