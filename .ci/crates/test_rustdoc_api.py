"""Checks that each kind of API change is found in the output of the installed rustdoc."""

import json
import subprocess
import tempfile
import unittest
from pathlib import Path

from rustdoc_api import Api, breaking_changes, new_exhaustive_types

RELEASED = """
    pub struct Options { pub limit: u8 }
    pub enum Error { Closed }
    #[derive(Clone)] pub struct Client(u8);
    impl Client { pub fn get(&self, key: u8) {} }
    pub trait Service { fn first(&self); }
    mod private { pub fn connect() {} }
    pub use private::connect;
"""


def api_of(source):
    with tempfile.TemporaryDirectory() as directory:
        rustdoc = Path(__file__).with_name("rustdoc-json")
        command = [rustdoc, "-", "--edition=2024", "--crate-name=c", "--out-dir", directory]
        subprocess.run(command, input=source, text=True, check=True)
        return Api({"c": json.loads(Path(directory, "c.json").read_text())})


class ChangeTest(unittest.TestCase):
    def test_breaking_changes_are_reported(self):
        released = api_of(RELEASED)
        for old, new, finding in [
            ("limit: u8", "limit: u8, pub b: u8", "Options::b: added to an exhaustive type"),
            ("limit: u8", "limit: u8, b: u8", "Options: no longer exhaustive"),
            ("limit: u8", "limit: u16", "Options::limit: changed"),
            ("Closed", "Closed, Full", "Error::Full: added to an exhaustive type"),
            ("pub enum", "#[non_exhaustive] pub enum", "Error: no longer exhaustive"),
            ("#[derive(Clone)]", "", "Client as core::Clone: removed"),
            ("Client(u8)", "Client(*const u8)", "Client as core::Send: removed"),
            ("key: u8", "key: u16", "Client::get: changed"),
            ("fn first", "fn second(&self); fn first", "Service::second: needs a default"),
            ("pub use", "use", "connect: removed"),
        ]:
            with self.subTest(finding):
                changed = api_of(RELEASED.replace(old, new))
                self.assertIn(f"c::{finding}", breaking_changes(released, changed))

    def test_compatible_changes_pass(self):
        source = RELEASED.replace("private", "moved").replace("key:", "name:")
        source = source.replace("fn first", "fn second(&self) {} fn first")
        source = source.replace("Client(u8);", "Client { inner: u16 }")
        self.assertEqual(breaking_changes(api_of(RELEASED), api_of(source)), [])

    def test_new_types_must_be_able_to_grow(self):
        source = RELEASED + "pub enum A { X } #[non_exhaustive] pub enum B { X } pub struct C(u8);"
        findings = new_exhaustive_types([api_of(RELEASED)], api_of(source))
        self.assertEqual(findings, ["c::A: needs #[non_exhaustive]"])
