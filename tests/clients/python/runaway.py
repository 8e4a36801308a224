"""Holds the lock `runaway` and writes below /runaway/ for up to five minutes, on the given port."""

import sys
import time

import etcd3

client = etcd3.client(host="127.0.0.1", port=int(sys.argv[1]), timeout=20)
lock = client.lock("runaway", ttl=60)
assert lock.acquire()

for number in range(6000):
    try:
        client.put(f"/runaway/{number}", "v")
        lock.refresh()
    except etcd3.Etcd3Exception as error:
        print(error, file=sys.stderr)
    time.sleep(0.05)
