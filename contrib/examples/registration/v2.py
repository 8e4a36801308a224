#!/usr/bin/env python3
"""Service registration with python-etcd. v2.sh explains the pattern."""

import time

import etcd

TTL = 60

client = etcd.Client(port=2379)


def addresses():
    # An empty directory is its own leaf.
    return " ".join(each.value for each in client.read("/services/web").leaves if not each.dir)


# While web-1 is healthy, it repeats the renewal every TTL / 3.
entry = client.write("/services/web/web-1", "10.0.0.1:8080", ttl=TTL)
client.refresh(entry.key, ttl=TTL)

# web-2 never renews its key, as if it had crashed.
client.write("/services/web/web-2", "10.0.0.2:8080", ttl=1)
while "10.0.0.2:8080" in addresses():
    time.sleep(0.5)
print(f"after web-2 expires: [{addresses()}]")

client.delete(entry.key)
print(f"after web-1 stops: [{addresses()}]")
