#!/usr/bin/env python3
"""Leader election with python-etcd.

A candidate watches only the key before its own, so each departure wakes one candidate.
"""

import contextlib

import etcd

QUEUE = "/election/cache"

client = etcd.Client(port=2379, read_timeout=600)


def lead(name):
    """Waits until the candidate leads, and returns its key. A real candidate keeps renewing it."""
    own = client.write(QUEUE, name, append=True, ttl=60)
    while True:
        queue = client.read(QUEUE, sorted=True)
        before = [each for each in queue.leaves if each.key < own.key]
        if not before:
            return own.key
        with contextlib.suppress(etcd.EtcdWatchTimedOut):
            client.watch(before[-1].key, index=queue.etcd_index + 1)


for name in ["host-a", "host-b"]:
    key = lead(name)
    print(name, "leads")
    client.delete(key)
