#!/usr/bin/env python3
"""Service registration with aetcd. v3.sh explains the pattern."""

import asyncio

import aetcd

TTL = 60


async def addresses(client):
    return " ".join(each.value.decode() for each in await client.get_prefix(b"/services/web/"))


async def main():
    async with aetcd.Client() as client:
        # While web-1 is healthy, it repeats the renewal every TTL / 3.
        lease = await client.lease(TTL)
        await client.put(b"/services/web/web-1", b"10.0.0.1:8080", lease=lease)
        await lease.refresh()

        # web-2 never renews its lease, as if it had crashed.
        await client.put(b"/services/web/web-2", b"10.0.0.2:8080", lease=await client.lease(3))
        while "10.0.0.2:8080" in await addresses(client):
            await asyncio.sleep(0.5)
        print(f"after web-2 expires: [{await addresses(client)}]")

        await lease.revoke()
        print(f"after web-1 stops: [{await addresses(client)}]")


asyncio.run(main())
