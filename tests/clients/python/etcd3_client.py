"""What programs do with etcd3: with a user, over TLS. tests/black_box/applications/clients.rs gives the arguments.

Every operation is asserted; the first that goes wrong ends the script with its traceback. The
last line says that all of it was done.
"""

import queue
import sys

import etcd3

tls_port, _, authority = sys.argv[1:]
options = {"host": "127.0.0.1", "port": int(tls_port), "ca_cert": authority, "timeout": 20}
client = etcd3.client(user="app", password="secret", **options)

# Keys.
client.put("app/name", "first")
value, metadata = client.get("app/name")
assert (value, metadata.version) == (b"first", 1), (value, metadata)
assert client.replace("app/name", "first", "second")
assert not client.replace("app/name", "first", "third")
for number in range(300):
    client.put(f"app/many/{number:03}", "v" * 1000)
many = [metadata.key for _, metadata in client.get_prefix("app/many/", sort_order="descend")]
assert len(many) == 300 and many[0] == b"app/many/299", many[:3]
assert client.delete_prefix("app/many/").deleted == 300

# A transaction.
of = client.transactions
done, answers = client.transaction(
    compare=[of.value("app/name") == "second", of.version("app/none") == 0],
    success=[of.put("app/txn", "yes"), of.get("app/name")],
    failure=[of.put("app/txn", "no")],
)
assert done and answers[1][0][0] == b"second", answers

# A watch, which runs on a thread of the client.
seen = queue.Queue()
watch = client.add_watch_prefix_callback("app/watched/", seen.put)
client.put("app/watched/a", "large " * 100_000)
client.delete("app/watched/a")
events = []
while len(events) < 2:
    events += seen.get(timeout=20).events
assert [type(event).__name__ for event in events] == ["PutEvent", "DeleteEvent"], events
assert len(events[0].value) == 600_000
client.cancel_watch(watch)

# A lease and its key.
lease = client.lease(60)
client.put("app/leased", "", lease)
assert lease.keys == [b"app/leased"] and 0 < lease.remaining_ttl <= 60
assert lease.refresh()[0].TTL == 60
lease.revoke()
assert client.get("app/leased") == (None, None)

# A lock, which is one client's at a time.
lock, other = client.lock("one", ttl=20), client.lock("one", ttl=20)
assert lock.acquire() and lock.is_acquired()
assert not other.is_acquired()
assert lock.release() and other.acquire() and other.release()

# What this user may not, and nobody may.
for who in [client, etcd3.client(**options)]:
    try:
        who.put("private", "x")
        raise AssertionError("the key was written")
    except Exception as error:
        refused = str(getattr(error, "details", lambda: error)())
        assert refused in ("etcdserver: permission denied", "etcdserver: user name is empty"), refused

print("etcd3: all done")
