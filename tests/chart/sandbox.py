"""Runs containers on a private bridge, each in its own network namespace and root directory.

Names resolve through a shared /etc/hosts. The root directory is QUOIN_IMAGE_ROOT, an unpacked
image, or else holds only the programs under test and their libraries.
"""

import itertools
import json
import os
import re
import shutil
import subprocess
import sys
from dataclasses import asdict, dataclass
from pathlib import Path

from control_plane import run

HOSTS_BYTES = 8192


@dataclass
class Container:
    command: list[str]
    environment: dict[str, str]
    # The source, the target and whether it is read-only.
    mounts: list[tuple[str, str, bool]]
    user: int
    groups: list[int]


def isolate() -> None:
    """Restarts this program in new namespaces, whose processes all exit with it. Needs root."""
    if os.getpid() != 1:
        os.execvp("unshare", ["unshare", "--net", "--mount", "--pid", "--fork", "--kill-child",
                              "--mount-proc", sys.executable, "-B", *sys.argv])


class Sandbox:
    def __init__(self, directory: Path) -> None:
        assert os.getpid() == 1, "call isolate() first"
        self.directory, self.numbers = directory, itertools.count(2)
        self.hosts = directory / "hosts"
        self.hosts.touch()
        self.publish({})
        run("mount", "--bind", self.hosts, "/etc/hosts")
        run("mount", "-t", "tmpfs", "tmpfs", "/run")
        run("ip", "link", "set", "lo", "up")
        run("ip", "link", "add", "name", "pods", "address", "02:00:00:00:00:01", "type", "bridge")
        run("ip", "address", "add", "10.77.0.1/24", "dev", "pods")
        run("ip", "link", "set", "pods", "up")
        self.root = directory / "root"
        if image := os.environ.get("QUOIN_IMAGE_ROOT"):
            run("cp", "--archive", f"{image}/.", self.root)
        else:
            self.copy_programs()

    def copy_programs(self) -> None:
        for name in ["etcd", "etcdctl", "etcdutl"]:
            program = os.environ[f"QUOIN_{name.upper()}"]
            linked = subprocess.run(["ldd", program], capture_output=True, text=True).stdout
            files = {path: path for path in re.findall(r"(/\S+) \(0x", linked)}
            for target, source in (files | {f"/usr/local/bin/{name}": program}).items():
                copy = self.root / target.lstrip("/")
                copy.parent.mkdir(parents=True, exist_ok=True)
                shutil.copy(source, copy)

    def publish(self, names: dict[str, str]) -> None:
        """Replaces all names with one write, so that readers never see a truncated file."""
        lines = [f"{address} {name}\n" for name, address in names.items()]
        with self.hosts.open("r+") as file:
            file.write("".join(["127.0.0.1 localhost\n", *lines]).ljust(HOSTS_BYTES, "\n"))

    def add_network(self) -> str:
        """Returns a new address, which is also the name of its network namespace."""
        number = next(self.numbers)
        address, link = f"10.77.0.{number}", f"pod{number}"
        run("ip", "netns", "add", address)
        run("ip", "link", "add", "name", link, "type", "veth", "peer", "name", "eth0",
            "netns", address)
        run("ip", "link", "set", link, "master", "pods", "up")
        run("ip", "-n", address, "address", "add", f"{address}/24", "dev", "eth0")
        for device in ["lo", "eth0"]:
            run("ip", "-n", address, "link", "set", device, "up")
        return address

    def remove_network(self, address: str) -> None:
        run("ip", "-n", address, "link", "delete", "eth0")

    def start(self, address: str, container: Container, log: Path) -> subprocess.Popen[bytes]:
        root = self.directory / f"root-{address}"
        if not root.exists():
            run("cp", "--archive", "--link", self.root, root)
        spec = asdict(container) | {"root": str(root)}
        spec["mounts"] += [(str(self.hosts), "/etc/hosts", True)]
        spec["mounts"] += [(path, path, False) for path in ["/dev/null", "/dev/urandom"]]
        enter = [sys.executable, str(Path(__file__).with_name("enter.py")), json.dumps(spec)]
        with log.open("a") as file:
            # `ip netns exec` also creates a mount namespace.
            return subprocess.Popen(["ip", "netns", "exec", address, *enter],
                                    stdin=subprocess.DEVNULL, stdout=file, stderr=file)

    def execute(self, address: str, container: Container) -> tuple[int, str]:
        """Runs a command to completion, and returns its exit code and output."""
        log = self.directory / "execute.log"
        log.write_text("")
        return self.start(address, container, log).wait(60), log.read_text()
