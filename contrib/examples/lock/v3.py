#!/usr/bin/env python3
"""A lock with aetcd, which uses the same transaction as v3.sh."""

import asyncio

import aetcd


def report(name, is_acquired):
    print(name, "takes the lock" if is_acquired else "must wait")


async def main():
    async with aetcd.Client() as client:
        lock = client.lock(b"/locks/backup", ttl=60)
        other = client.lock(b"/locks/backup", ttl=60)
        report("host-a", await lock.acquire())
        report("host-b", await other.acquire(timeout=0))

        await lock.release()
        report("host-b", await other.acquire())
        await other.release()


asyncio.run(main())
