"""Mounts a container's volumes, and runs its command in its root directory as its user.

The caller provides a new mount namespace, so the mounts disappear with the process.
"""

import json
import os
import subprocess
import sys
from pathlib import Path


def mount(*args: str | Path) -> None:
    subprocess.run(["mount", *args], check=True)


def main() -> None:
    spec = json.loads(sys.argv[1])
    root = Path(spec["root"])
    mounts = [(Path(source), root / target.lstrip("/"), is_read_only)
              for source, target, is_read_only in spec["mounts"]]
    for source, target, _ in mounts:
        (target if source.is_dir() else target.parent).mkdir(parents=True, exist_ok=True)
        if not target.exists():
            target.touch()
    (root / "proc").mkdir(exist_ok=True)
    mount("--bind", "-o", "ro", root, root)
    mount("-t", "proc", "proc", root / "proc")
    for source, target, is_read_only in mounts:
        mount("--bind", "-o", "ro" if is_read_only else "rw", source, target)
    # Load this before the change of root makes imports impossible.
    os.get_exec_path()
    os.chroot(root)
    os.chdir("/")
    os.setgroups(spec["groups"])
    os.setgid(spec["groups"][0])
    os.setuid(spec["user"])
    os.execve(spec["command"][0], spec["command"], spec["environment"])


if __name__ == "__main__":
    main()
