"""A release founds one cluster, even if its first install fails, and never a second one."""

import sys
from pathlib import Path

from control_plane import CHART, CORE, wait
from network import isolate
from nodes import pods_of
from release import Release

MEMBERS = ["quoin-0", "quoin-1", "quoin-2"]


def fail_to_install(release: Release) -> None:
    release.plane.helm_rejects("post-install", "install", "quoin", CHART, "--timeout=5s",
                               "--set=image.tag=missing,image.pullPolicy=Never", values={})
    pods_of(release.plane, "quoin", 3)


def wait_for_cluster(release: Release) -> None:
    release.ctl_flags = [f"--user=root:{release.secret('quoin-auth', 'password')}"]
    wait("three voters", lambda: len(release.hosts()) == 3 and release.voters() == MEMBERS)


def start_over(release: Release) -> None:
    """Leaves the ConfigMaps, which must not prevent the next founding."""
    release.uninstall()
    release.delete_claims()
    release.plane.call("DELETE", f"{CORE}/secrets?labelSelector=app.kubernetes.io/instance=quoin")


def install_without_hooks(release: Release) -> None:
    """The first upgrade records the founding, and a rollback keeps the record."""
    release.plane.helm("install", "quoin", CHART, "--no-hooks", values={})
    wait_for_cluster(release)
    release.upgrade()
    release.plane.helm("rollback", "quoin", "1")
    release.lose_all_volumes()


def retry_with_install(release: Release) -> None:
    """Flux and `--rollback-on-failure` uninstall a failed release, which leaves its claims."""
    fail_to_install(release)
    release.plane.helm("uninstall", "quoin")
    release.install()
    wait_for_cluster(release)
    release.lose_all_volumes()

    release.upgrade()
    release.plane.helm("rollback", "quoin", "1")
    release.lose_all_volumes()

    # These claims are as empty as those of the failed install.
    release.uninstall()
    release.install()
    release.check_refusal(*MEMBERS)


def retry_with_upgrade(release: Release) -> None:
    fail_to_install(release)
    release.upgrade()
    wait_for_cluster(release)
    assert release.etcdctl("quoin-0", "put", "key", "value") == (0, "OK\n")

    release.uninstall()
    release.install()
    wait_for_cluster(release)
    assert release.etcdctl("quoin-0", "get", "key") == (0, "key\nvalue\n")
    release.lose_all_volumes()


def main(directory: Path) -> None:
    release = Release(directory, {})
    for scenario in [install_without_hooks, retry_with_install, retry_with_upgrade]:
        print(scenario.__name__, flush=True)
        scenario(release)
        start_over(release)


if __name__ == "__main__":
    isolate()
    main(Path(sys.argv[1]))
