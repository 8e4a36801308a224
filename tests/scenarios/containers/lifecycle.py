"""Takes a release through its life while a client writes. No acknowledged write may be lost."""

import re
import secrets
import ssl
import sys
import time
from pathlib import Path

from control_plane import CHART, CORE, Object, wait
from network import isolate
from release import Release
from writer import Writer, encode

VALUES: Object = {
    "tls": {"client": {"source": "generated"}},
    "backup": {"to": "file:///mnt/backup/a", "existingClaim": "backups", "keySecret": "key"},
}
RESTORE: Object = {"from": "file:///mnt/restore/a", "existingClaim": "backups", "keySecret": "key"}


def install(release: Release) -> Writer:
    release.create_claim("backups")
    release.create_secret("key", {"backup.key": secrets.token_hex(32)})
    release.install()
    password = release.secret("quoin-auth", "password")
    tls = ssl.create_default_context(cadata=release.secret("quoin-server-tls", "ca.crt"))
    release.ctl_flags = [f"--user=root:{password}"]
    writer = Writer(release.hosts, tls, password)
    release.check("install", 3, writer)
    assert not writer.post(release.hosts()[0], "kv/range", {"key": encode("w/0")}, None)
    return writer


def grow(release: Release, writer: Writer, step: str) -> None:
    release.upgrade(voters=5)
    release.check(f"{step}, voters", 3, writer)
    release.upgrade(replicaCount=5)
    release.check(step, 5, writer)


def shrink(release: Release, writer: Writer) -> None:
    old = release.pod("quoin-1")["metadata"]["uid"]
    release.upgrade(voters=3)
    release.plane.helm_rejects("not all pods have restarted", "upgrade", "quoin", CHART,
                               values=release.values | {"replicaCount": 3})

    # The last pod of the rollout starts slowly, and must still stay a voter.
    wait("the new quoin-1", lambda: (pod := release.pod("quoin-1"))["spec"].get("nodeName")
         and pod["metadata"]["uid"] != old)
    release.cordon(True)
    wait("quoin-0 down", lambda: release.is_unscheduled("quoin-0"))
    time.sleep(10)
    release.cordon(False)
    release.check("5 to 3, voters", 3, writer)

    release.plane.helm_rejects("first complete the scaling", "upgrade", "quoin", CHART,
                               values=release.values | {"voters": 5})
    release.upgrade(replicaCount=3)
    release.check("5 to 3", 3, writer)


def has_shipped(release: Release, revision: int) -> bool:
    pages = "".join(map(release.metrics, release.hosts()))
    shipped = re.findall(r"^quoin_backup_shipped_revision (\S+)", pages, re.MULTILINE)
    return any(float(value) >= revision for value in shipped)


def restore(release: Release, writer: Writer) -> None:
    # A backup lags by design, so let it catch up before the cluster is destroyed.
    writer.pause()
    wait("the backup", lambda: has_shipped(release, writer.revision))
    release.uninstall()
    writer.resume()
    release.values |= {"restore": RESTORE, "auth": {"rootPassword": writer.password},
                       "replicaCount": 3, "voters": 0}
    release.plane.helm_rejects("may hold newer data", "install", "quoin", CHART,
                               values=release.values)
    release.delete_claims()
    release.install()
    release.check("restore", 3, writer)
    assert writer.revision > 1_000_000_000
    release.plane.call("DELETE", f"{CORE}/pods?labelSelector=job-name=quoin-restore")
    release.upgrade()
    release.delete_volumes("quoin-0")
    release.check("lose the restored volume, with restore still set", 3, writer)


def main(directory: Path) -> None:
    release = Release(directory, VALUES)
    writer = install(release)
    grow(release, writer, "3 to 5")
    shrink(release, writer)
    release.delete_volumes("quoin-1")
    release.check("delete a volume", 3, writer)
    before = {pod["metadata"]["uid"] for pod in release.pods()}
    release.upgrade(image={"repository": "registry.example.com/quoin", "tag": "next"})
    release.check("rolling upgrade", 3, writer)
    assert before.isdisjoint(pod["metadata"]["uid"] for pod in release.pods())
    grow(release, writer, "3 to 5 on retained volumes")
    restore(release, writer)
    writer.pause()
    release.lose_all_volumes()


if __name__ == "__main__":
    isolate()
    main(Path(sys.argv[1]))
