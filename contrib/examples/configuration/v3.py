#!/usr/bin/env python3
"""Configuration with live reload, with aetcd: read all settings, and watch for changes."""

import asyncio

import aetcd

PREFIX = b"/config/app/"
KEY = PREFIX + b"log-level"


async def main():
    async with aetcd.Client() as client:
        await client.put(KEY, b"info")

        config = await client.get_prefix(PREFIX)
        settings = {each.key: each.value for each in config}
        print("start:", KEY.decode(), "is", settings[KEY].decode())

        await client.put(KEY, b"debug")

        watch = await client.watch_prefix(PREFIX, start_revision=config.header.revision + 1)
        async for change in watch:
            settings[change.kv.key] = change.kv.value
            print("reload:", KEY.decode(), "is", settings[KEY].decode())
            break  # A real service keeps watching.
        await watch.cancel()

        await client.delete(KEY)


asyncio.run(main())
