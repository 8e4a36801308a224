#!/usr/bin/env python3
"""A lock with python-etcd. Waiters form a queue, so a release wakes only one of them."""

import etcd


def report(name, is_acquired):
    print(name, "takes the lock" if is_acquired else "must wait")


client = etcd.Client(port=2379)
lock = etcd.Lock(client, "backup")
other = etcd.Lock(client, "backup")
report("host-a", lock.acquire(lock_ttl=60))
report("host-b", other.acquire(lock_ttl=60, blocking=False))

lock.release()
report("host-b", other.acquire(lock_ttl=60))
other.release()
