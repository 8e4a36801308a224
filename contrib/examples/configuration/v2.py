#!/usr/bin/env python3
"""Configuration with live reload, with python-etcd: read all settings, and watch for changes."""

import etcd

KEY = "/config/app/log-level"

client = etcd.Client(port=2379, read_timeout=600)
client.write(KEY, "info")

config = client.read("/config/app", recursive=True)
settings = {each.key: each.value for each in config.leaves}
print("start:", KEY, "is", settings[KEY])

client.write(KEY, "debug")

for change in client.eternal_watch("/config/app", index=config.etcd_index + 1, recursive=True):
    settings[change.key] = change.value
    print("reload:", KEY, "is", settings[KEY])
    break  # A real service keeps watching.

client.delete(KEY)
