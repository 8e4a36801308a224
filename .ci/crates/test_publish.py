"""Publishes two empty crates with the real Cargo to a fake registry on loopback."""

import contextlib
import hashlib
import json
import os
import tempfile
import threading
import unittest
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path
from unittest import mock

import publish

# The first package sorts before its dependency. None may go to another registry.
MANIFESTS = {
    "application": """publish = ["fake"]
        [dependencies]
        library = { path = "../library", version = "1", registry = "fake" }""",
    "library": 'publish = ["fake"]',
    "private": "publish = false",
}


class Registry(HTTPServer):
    def __init__(self):
        super().__init__(("127.0.0.1", 0), Handler)
        self.url = f"http://127.0.0.1:{self.server_port}"
        # The status of each coming upload.
        self.statuses = []
        # The checksum of each accepted crate.
        self.crates = {}


class Handler(BaseHTTPRequestHandler):
    def do_GET(self):
        name = self.path.rpartition("/")[2]
        if name == "config.json":
            self.respond(200, {"dl": self.server.url, "api": self.server.url})
        elif name == "owners":
            self.respond(200, {"users": [{"id": 1, "login": "owner", "name": "The Owner"}]})
        elif name in self.server.crates:
            entry = {"name": name, "vers": "1.0.0", "deps": [], "features": {}}
            self.respond(200, {**entry, "cksum": self.server.crates[name]})
        else:
            self.respond(404, {})

    def do_PUT(self):
        body = self.rfile.read(int(self.headers["Content-Length"]))
        status = self.server.statuses.pop(0)
        if status != 200:
            self.respond(status, {"errors": [{"detail": "rejected"}]})
            return

        # The metadata and the archive each follow their length.
        end = 4 + int.from_bytes(body[:4], "little")
        name = json.loads(body[4:end])["name"]
        self.server.crates[name] = hashlib.sha256(body[end + 4 :]).hexdigest()
        self.respond(200, {})

    def respond(self, status, body):
        self.send_response(status)
        self.end_headers()
        self.wfile.write(json.dumps(body).encode())

    def log_message(self, *_arguments):
        """Keeps requests out of the test's output."""


class PublishTest(unittest.TestCase):
    def setUp(self):
        self.waits = []
        self.registry = self.enterContext(Registry())
        threading.Thread(target=self.registry.serve_forever).start()
        self.addCleanup(self.registry.shutdown)

        root = self.enterContext(tempfile.TemporaryDirectory())
        self.enterContext(contextlib.chdir(root))
        environment = {
            "CARGO_HOME": f"{root}/home",
            "CARGO_TARGET_DIR": f"{root}/target",
            "CARGO_REGISTRIES_FAKE_INDEX": f"sparse+{self.registry.url}/",
            "CARGO_REGISTRIES_FAKE_TOKEN": "token",
            "no_proxy": "127.0.0.1",
        }
        self.enterContext(mock.patch.dict(os.environ, environment))

        Path("Cargo.toml").write_text(f"[workspace]\nmembers = {list(MANIFESTS)}")
        for name, rest in MANIFESTS.items():
            Path(name, "src").mkdir(parents=True)
            Path(name, "src/lib.rs").touch()
            manifest = f'[package]\nname = "{name}"\nversion = "1.0.0"\n{rest}'
            Path(name, "Cargo.toml").write_text(manifest)
        publish.output("generate-lockfile")

    def test_release_waits_stops_and_resumes(self):
        self.registry.statuses = [429, 200, 403]
        with self.assertRaisesRegex(SystemExit, "cannot publish application.*needs a new version"):
            publish.publish_all("owner", "fake", self.waits.append)
        self.assertEqual(list(self.registry.crates), ["library"])

        self.registry.statuses = [200]
        publish.publish_all("owner", "fake", self.waits.append)
        self.assertEqual(list(self.registry.crates), ["library", "application"])
        self.assertEqual(self.waits, [publish.WAIT_S])

    def test_crate_of_another_owner_is_not_skipped(self):
        self.registry.crates["library"] = "0" * 64
        with self.assertRaisesRegex(SystemExit, "other does not own it"):
            publish.publish("library", "other", "fake", self.waits.append)

    @mock.patch.object(publish, "ATTEMPTS_MAX", 2)
    def test_waiting_is_bounded(self):
        self.registry.statuses = [429, 429]
        with self.assertRaisesRegex(SystemExit, "still rate limited"):
            publish.publish("library", "owner", "fake", self.waits.append)


class WorkspaceTest(unittest.TestCase):
    def test_programs_are_published_under_their_own_names(self):
        with contextlib.chdir(Path(__file__).parent):
            metadata = json.loads(publish.output("metadata", "--no-deps", "--format-version=1"))
        names = publish.dependency_order(metadata)
        self.assertNotIn("quoin", names)
        self.assertLess(names.index("quoin-server"), names.index("quoin-multicall"))
