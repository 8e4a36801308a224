"""Moves a test into namespaces and cgroups of its own, on a bridge that has no way out."""

import os
import signal
import subprocess
import sys
from pathlib import Path

from control_plane import run, wait

BRIDGE = "lan"
CGROUP_ROOT = Path("/sys/fs/cgroup")


def isolate() -> None:
    """Restarts this program in new namespaces, whose processes all exit with it. Needs root."""
    if os.getpid() != 1:
        sys.exit(supervise())

    run("ip", "link", "set", "lo", "up")
    # A bridge would otherwise change its address with each new port.
    run("ip", "link", "add", BRIDGE, "address", "02:00:00:00:00:01", "up", "type", "bridge")
    run("ip", "address", "add", "192.0.2.1/24", "dev", BRIDGE)


def supervise() -> int:
    signal.signal(signal.SIGTERM, lambda *_: sys.exit("terminated"))
    cgroups = create_cgroups(f"quoin-containers-{os.getpid()}")
    command = ["unshare", "--net", "--mount", "--pid", "--kill-child", "--mount-proc",
               sys.executable, "-B", *sys.argv]
    try:
        return subprocess.run(in_cgroups(cgroups, command)).returncode
    finally:
        wait("empty cgroups", lambda: all(map(remove_cgroup, cgroups)))


def hierarchies() -> dict[str, Path]:
    """Returns the cgroup of this process in each v1 hierarchy, by the hierarchy's mount option."""
    lines = [line.split(":", 2) for line in Path("/proc/self/cgroup").read_text().splitlines()]
    found = {option: CGROUP_ROOT / option.removeprefix("name=") / path.lstrip("/")
             for _, option, path in lines if option}
    assert "memory" in found, "the container tests need the controllers on cgroup v1"
    return found


def create_cgroups(name: str) -> list[Path]:
    """Creates a child of each cgroup of this process, so that the caller's limits still apply."""
    created = []
    for option, parent in hierarchies().items():
        (parent / name).mkdir()
        created.append(parent / name)
        # A cpuset accepts no process until it has both.
        for setting in ["cpuset.cpus", "cpuset.mems"] if option == "cpuset" else []:
            (parent / name / setting).write_text((parent / setting).read_text())
    return created


def in_cgroups(cgroups: list[Path], command: list[str | Path]) -> list[str | Path]:
    """Returns a command that joins the cgroups, and then becomes `command`."""
    script = 'for dir in $0; do echo $$ > "$dir/cgroup.procs" || exit; done; exec "$@"'
    return ["sh", "-c", script, " ".join(map(str, cgroups)), *command]


def remove_cgroup(cgroup: Path) -> bool:
    """Returns false while a process is still exiting."""
    try:
        for directory, _, _ in os.walk(cgroup, topdown=False):
            os.rmdir(directory)
    except OSError:
        return False
    return True
