#!/usr/bin/env python3
"""Discovery with aetcd: list the services, and watch from the next revision."""

import asyncio

import aetcd


async def main():
    async with aetcd.Client() as client:
        await client.put(b"/services/web/web-1", b"10.0.0.1:8080")

        web = await client.get_prefix(b"/services/web/")
        for service in web:
            print("listed", service.key.decode(), "at", service.value.decode())

        # This service registers before the watch starts, and the watch still reports it.
        await client.put(b"/services/web/web-2", b"10.0.0.2:8080")

        watch = await client.watch_prefix(b"/services/web/", start_revision=web.header.revision + 1)
        async for change in watch:
            print("watched", change.kv.key.decode(), "at", change.kv.value.decode())
            break  # A real client keeps watching, and checks change.kind for deletions.
        await watch.cancel()

        await client.delete(b"/services/web/web-1")
        await client.delete(b"/services/web/web-2")


asyncio.run(main())
