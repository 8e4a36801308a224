#!/usr/bin/env python3
"""Leader election with aetcd.

A candidate watches only the key before its own, so each departure wakes one candidate.
"""

import asyncio

import aetcd

QUEUE = b"/election/cache/"


async def lead(client, name):
    """Waits until the candidate leads, and returns its lease."""
    lease = await client.lease(60)
    own = QUEUE + format(lease.id, "x").encode()
    revision = (await client.put(own, name.encode(), lease=lease)).header.revision
    while True:
        queue = await client.get_prefix(QUEUE, sort_order="descend", sort_target="create")
        before = [each for each in queue if each.create_revision < revision]
        if not before:
            print(name, "leads")
            return lease
        await client.watch_once(
            before[0].key,
            start_revision=queue.header.revision + 1,
            kind=aetcd.EventKind.DELETE,
        )


async def main():
    async with aetcd.Client() as client:
        lease = await lead(client, "host-a")
        successor = asyncio.create_task(lead(client, "host-b"))

        # host-a does a leader's work, and then resigns. A real candidate keeps renewing its lease.
        await asyncio.sleep(0.5)
        assert not successor.done()
        await lease.revoke()

        lease = await successor
        await lease.revoke()


asyncio.run(main())
