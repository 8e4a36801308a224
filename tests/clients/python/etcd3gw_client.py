"""What programs do with etcd3gw, which knows the JSON gateway: with a token, over TLS.

tests/black_box/applications/clients.rs gives the arguments. Every operation is asserted; the last line says that
all of it was done.
"""

import sys
import threading

import etcd3gw
import requests

tls_port, _, authority = sys.argv[1:]
address = {"host": "127.0.0.1", "port": int(tls_port), "protocol": "https"}
client = etcd3gw.client(**address, ca_cert=authority, timeout=20)
login = {"name": "app", "password": "secret"}
token = client.post(client.get_url("/auth/authenticate"), json=login)["token"]
client.session.headers["Authorization"] = token

# Keys.
assert client.put("app/name", "first")
assert client.get("app/name") == [b"first"]
assert client.create("app/created", "once") and not client.create("app/created", "twice")
assert client.replace("app/name", "first", "second")
assert [value for value, _ in client.get_prefix("app/")] == [b"once", b"second"]

# A transaction, as JSON.
answer = client.transaction({"success": [{"request_range": {"key": "YXBwL25hbWU="}}]})
assert answer["succeeded"] and answer["responses"][0]["response_range"]["count"] == "1", answer

# A watch: the client takes each chunk of the response for one event.
events, cancel = client.watch_prefix("app/watched/")
sizes = [1, 10_000, 300_000]


def write():
    for size in sizes:
        client.put("app/watched/a", "v" * size)


writer = threading.Timer(0.5, write)
writer.start()
assert [len(next(events)["kv"]["value"]) for _ in sizes] == sizes
cancel()
writer.join()

# A lease and its key.
lease = client.lease(60)
client.put("app/leased", "", lease)
assert lease.keys() == [b"app/leased"] and 0 < lease.ttl() <= 60 and lease.refresh() == 60
assert lease.revoke() and client.get("app/leased") == []

# A lock.
lock, other = client.lock("gateway"), client.lock("gateway")
assert lock.acquire() and lock.is_acquired() and not other.acquire()
assert lock.release() and other.acquire() and other.release()

# What this user may not.
try:
    client.put("private", "x")
    raise AssertionError("the key was written")
except (etcd3gw.exceptions.Etcd3Exception, requests.RequestException) as error:
    assert "permission denied" in f"{error} {getattr(error, 'detail_text', '')}", error

print("etcd3gw: all done")
