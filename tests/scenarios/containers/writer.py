"""A client that keeps writing new keys, and remembers which writes were acknowledged."""

import base64
import http.client
import itertools
import json
import os
import random
import ssl
import threading
import traceback
from collections.abc import Callable

from control_plane import Object, wait

PAUSE_S = 0.05
WRITES_PER_LOOKUP = 20


def encode(text: str) -> str:
    return base64.b64encode(text.encode()).decode()


def abort(failure: threading.ExceptHookArgs) -> None:
    traceback.print_exception(failure.exc_value)
    os._exit(1)


class Writer:
    def __init__(self, hosts: Callable[[], list[str]], tls: ssl.SSLContext | None = None,
                 password: str | None = None) -> None:
        self.hosts, self.tls, self.password = hosts, tls, password
        self.acknowledged: list[str] = []
        self.revision = 0
        self.tokens: dict[str, str] = {}
        self.numbers = itertools.count()
        threading.excepthook = abort
        self.resume()

    def resume(self) -> None:
        self.paused = threading.Event()
        self.thread = threading.Thread(target=self.write, daemon=True)
        self.thread.start()

    def pause(self) -> None:
        self.paused.set()
        self.thread.join()

    def write(self) -> None:
        while not self.paused.wait(PAUSE_S):
            hosts = self.hosts()
            for _ in range(WRITES_PER_LOOKUP):
                if not self.paused.wait(PAUSE_S) and hosts:
                    self.put(random.choice(hosts))

    def put(self, host: str) -> None:
        key = encode(f"w/{next(self.numbers)}")
        if reply := self.call(host, "kv/put", {"key": key, "value": key}):
            revision = int(reply["header"]["revision"])
            assert revision > self.revision, f"revision {revision} after {self.revision}"
            self.revision = revision
            self.acknowledged.append(key)

    def check(self, hosts: list[str]) -> None:
        """Waits for another write, then requires each host to have all acknowledged ones."""
        count = len(self.acknowledged)
        wait("an acknowledged write", lambda: len(self.acknowledged) > count)
        expected, everything = set(self.acknowledged), {"key": encode("w/"),
                                                        "range_end": encode("w0")}
        assert hosts
        for host in hosts:
            reply = wait(host, lambda host=host: self.call(host, "kv/range", everything))
            stored = {pair["key"] for pair in reply.get("kvs", []) if pair["key"] == pair["value"]}
            assert expected <= stored, f"{host} lacks {len(expected - stored)} writes"

    def call(self, host: str, method: str, body: Object) -> Object | None:
        """Returns the response, or None after any failure."""
        token = self.tokens.pop(host, None)
        if self.password and not token:
            login = self.post(host, "auth/authenticate", {"name": "root",
                                                          "password": self.password}, None)
            if not login:
                return None
            token = login["token"]
        reply = self.post(host, method, body, token)
        if reply and token:
            self.tokens[host] = token
        return reply

    def post(self, host: str, method: str, body: Object, token: str | None) -> Object | None:
        connection = (http.client.HTTPSConnection(host, 2379, timeout=3, context=self.tls)
                      if self.tls else http.client.HTTPConnection(host, 2379, timeout=3))
        try:
            headers = {"Authorization": token} if token else {}
            connection.request("POST", f"/v3/{method}", json.dumps(body), headers)
            response = connection.getresponse()
            return json.load(response) if response.status == 200 else None
        except (OSError, http.client.HTTPException):
            return None
        finally:
            connection.close()
