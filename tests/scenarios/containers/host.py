"""A disposable machine for Docker or a kubelet, with its own namespaces and cgroups.

The real root file system and the kernel's global settings are read-only in it. The daemons of
`debian.txt` are laid over /usr, so they are never installed on the real machine.
"""

import os
import subprocess
import sys
import uuid
from pathlib import Path

from control_plane import PATIENCE_S, run, wait
from network import BRIDGE, CGROUP_ROOT, create_cgroups, hierarchies, in_cgroups

# The kubelet tolerates read-only kernel settings only in a user namespace. It recognizes one by a
# map that does not cover every ID.
ID_MAP = "0 0 2147483647"


class Host:
    def __init__(self, directory: Path, number: int) -> None:
        self.number = number
        self.name = f"node{number}"
        self.address = f"192.0.2.1{number}"
        self.directory = directory / self.name
        self.directory.mkdir()
        self.environment = {"PATH": f"/usr/sbin:/usr/bin:{os.environ['PATH']}",
                            "HOME": str(self.directory), "TMPDIR": str(self.directory)}
        self.cgroups = create_cgroups(self.name)
        self.pid = self.boot()
        self.connect()

    def boot(self) -> str:
        """Returns the ID of the host's first process."""
        namespaces = ["--net", "--mount", "--pid", "--uts", "--ipc", "--cgroup"]
        command = ["unshare", "--user", "sh", "-c", 'read _ && exec "$@"', "sh",
                   "unshare", *namespaces, "--mount-proc", "--kill-child",
                   sys.executable, "-B", __file__, self.directory]
        process = subprocess.Popen(in_cgroups(self.cgroups, command), text=True,
                                   stdin=subprocess.PIPE, stdout=subprocess.PIPE)
        proc = Path(f"/proc/{process.pid}")
        wait("a user namespace", lambda: not (proc / "uid_map").read_text())
        (proc / "uid_map").write_text(ID_MAP)
        (proc / "gid_map").write_text(ID_MAP)

        print(file=process.stdin, flush=True)
        assert process.stdout.readline() == "ready\n", f"{self.name} did not start"
        return run("pgrep", "--parent", str(process.pid)).strip()

    def connect(self) -> None:
        run("ip", "link", "add", self.name, "master", BRIDGE, "up", "type", "veth",
            "peer", "name", "eth0", "netns", self.pid)
        self.run("ip", "address", "add", f"{self.address}/24", "dev", "eth0")
        self.run("ip", "link", "set", "lo", "up")
        self.run("ip", "link", "set", "eth0", "up")
        self.run("ip", "route", "add", "default", "dev", "eth0")
        self.run("sh", "-c", "echo 1 > /proc/sys/net/ipv4/ip_forward")

        self.write("/etc/hosts", f"127.0.0.1 localhost\n{self.address} {self.name}\n")
        # Nothing listens there, so a lookup of a registry fails at once.
        self.write("/etc/resolv.conf", f"nameserver {self.address}\n")
        self.write("/etc/machine-id", f"{uuid.uuid4().hex}\n")

    def path(self, path: str) -> Path:
        """Returns the test's name for a file of the host."""
        return Path(f"/proc/{self.pid}/root{path}")

    def write(self, path: str, text: str) -> None:
        """Replaces a file at once. The kubelet ignores the temporary name."""
        target = self.path(path)
        target.parent.mkdir(parents=True, exist_ok=True)
        temporary = target.with_name(f".{target.name}")
        temporary.write_text(text)
        temporary.replace(target)

    def command(self, *command: str | Path) -> list[str | Path]:
        variables = [f"{name}={value}" for name, value in self.environment.items()]
        enter = ["nsenter", "--all", f"--target={self.pid}", f"--wdns={self.directory}"]
        return in_cgroups(self.cgroups, [*enter, "env", "-i", *variables, *command])

    def run(self, *command: str | Path) -> str:
        """Returns the output of a command that must succeed."""
        return run(*self.command(*command))

    def execute(self, *command: str | Path) -> tuple[int, str]:
        """Returns the exit code of a command, and all that it printed."""
        done = subprocess.run(self.command(*command), stdout=subprocess.PIPE,
                              stderr=subprocess.STDOUT, text=True, timeout=PATIENCE_S)
        return done.returncode, done.stdout

    def succeeds(self, *command: str | Path) -> bool:
        return self.execute(*command)[0] == 0

    def spawn(self, name: str, *command: str | Path) -> None:
        """Starts a daemon, which runs until the test ends."""
        with (self.directory / f"{name}.log").open("a") as log:
            subprocess.Popen(self.command(*command), stdin=subprocess.DEVNULL, stdout=log,
                             stderr=log)


def mount_files(directory: Path) -> None:
    debian = Path(os.environ["QUOIN_DEBIAN_ROOT"])
    for name in ["etc", "etc.work", "var/lib", "var/log", "opt"]:
        (directory / name).mkdir(parents=True)

    # A mount of its own stays writable when the root becomes read-only.
    run("mount", "--bind", directory, directory)
    layers = f"lowerdir={debian}/etc:/etc,upperdir={directory}/etc,workdir={directory}/etc.work"
    run("mount", "-t", "overlay", "-o", layers, "overlay", "/etc")
    run("mount", "-t", "overlay", "-o", f"lowerdir={debian}/usr:/usr", "overlay", "/usr")
    for name in ["var/lib", "var/log", "opt"]:
        run("mount", "--bind", directory / name, f"/{name}")
    for name in ["/run", "/dev/shm"]:
        run("mount", "-t", "tmpfs", "tmpfs", name)
    run("mount", "-o", "remount,bind,ro", "/")


def mount_kernel() -> None:
    # The settings in `net` belong to the network namespace, and stay writable.
    run("mount", "--bind", "/proc/sys/net", "/proc/sys/net")
    run("mount", "--rbind", "/proc/sys", "/proc/sys")
    run("mount", "-o", "remount,bind,ro", "/proc/sys")
    run("mount", "-t", "sysfs", "sysfs", "/sys")
    run("mount", "-o", "remount,bind,ro", "/sys")

    # In the cgroup namespace, each new mount shows only the host's subtree.
    run("mount", "-t", "tmpfs", "tmpfs", CGROUP_ROOT)
    for option, path in hierarchies().items():
        path.mkdir()
        run("mount", "-t", "cgroup", "-o", option.replace("name=", "none,name="), "cgroup", path)


def initialize(directory: Path) -> None:
    """Runs as the host's first process."""
    run("hostname", directory.name)
    mount_files(directory)
    mount_kernel()
    run("mount", "--make-rshared", "/")

    print("ready", flush=True)
    os.execv("/usr/bin/tini-static", ["tini-static", "--", "sleep", "infinity"])


if __name__ == "__main__":
    initialize(Path(sys.argv[1]))
