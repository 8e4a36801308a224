"""What programs do with aetcd, which has no TLS: with a user.

tests/black_box/applications/clients.rs gives the arguments. Every operation is asserted; the last line says that
all of it was done.
"""

import asyncio
import sys

import aetcd


async def main(port):
    async with aetcd.Client("127.0.0.1", port, "app", "secret", timeout=20) as client:
        # Keys, many at a time over one connection.
        await client.put(b"app/name", b"first")
        writes = [client.put(b"app/many/%03d" % number, b"v" * 10_000) for number in range(300)]
        await asyncio.gather(*writes)
        many = await client.get_prefix(b"app/many/")
        assert len(many.kvs) == 300 and sum(len(kv.value) for kv in many) == 3_000_000
        assert (await client.delete_prefix(b"app/many/")).deleted == 300

        # A transaction.
        of = client.transactions
        done, answers = await client.transaction(
            compare=[of.value(b"app/name") == b"first"],
            success=[of.put(b"app/name", b"second"), of.get(b"app/name")],
            failure=[],
        )
        assert done and answers[1][0][0] == b"second", answers

        # A watch.
        watch = await client.watch(b"app/watched")
        await client.put(b"app/watched", b"1")
        await client.delete(b"app/watched")
        kinds = []
        async for event in watch:
            kinds.append(event.kind)
            if len(kinds) == 2:
                break
        assert kinds == ["PUT", "DELETE"], kinds
        await watch.cancel()

        # A lease and its key.
        lease = await client.lease(60)
        await client.put(b"app/leased", b"", lease)
        assert 0 < await lease.remaining_ttl() <= 60
        await lease.revoke()
        assert await client.get(b"app/leased") is None

        # A lock.
        async with client.lock(b"/locks/async", ttl=20) as lock:
            assert await lock.is_acquired()

        # What this user may not.
        try:
            await client.put(b"private", b"x")
            raise AssertionError("the key was written")
        except aetcd.ClientError as error:
            assert "permission denied" in str(error), error


asyncio.run(asyncio.wait_for(main(int(sys.argv[2])), 60))
print("aetcd: all done")
