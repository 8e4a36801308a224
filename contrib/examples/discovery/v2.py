#!/usr/bin/env python3
"""Discovery with python-etcd: list the services, and watch from the next index."""

import etcd

client = etcd.Client(port=2379, read_timeout=600)
client.write("/services/web/web-1", "10.0.0.1:8080")

web = client.read("/services/web", sorted=True)
for service in web.leaves:
    print("listed", service.key, "at", service.value)

# This service registers before the watch starts, and the watch still reports it.
client.write("/services/web/web-2", "10.0.0.2:8080")

for change in client.eternal_watch("/services/web", index=web.etcd_index + 1, recursive=True):
    print("watched", change.key, "at", change.value)
    break  # A real client keeps watching, and checks change.action for deletions.

client.delete("/services/web/web-1")
client.delete("/services/web/web-2")
