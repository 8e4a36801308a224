"""Upgrades the released chart and changes its volumes, with real controllers but no containers."""

import contextlib
import sys
import time
from pathlib import Path

from control_plane import APPS, CHART, CHECKOUT, CORE, ControlPlane, Object, run, wait
from nodes import CONTROLLERS, add_volumes, pods_of

RELEASED_COMMIT = "50ddd513"
VALUES: Object = {"replicaCount": 2, "witness": {"deploy": True}, "readReplicas": {"count": 1}}
UPGRADE = ["upgrade", "quoin", CHART, "--reuse-values"]
INVALID_DURING_GROWTH = [
    ("set fullnameOverride=quoin,", "fullnameOverride=other"),
    ("storageClass cannot change", "persistence.storageClass=other"),
    ("set persistence.size=20992Mi,", "persistence.size=10Gi"),
    ("set witness.size=9Gi,", "witness.size=1Gi"),
]


def released_chart(directory: Path) -> Path:
    archive = directory / "released.tar"
    run("git", "-C", CHECKOUT, "archive", f"--output={archive}", RELEASED_COMMIT, "contrib")
    run("tar", "-C", directory, "-xf", archive)
    return directory / "contrib/helm/quoin"


def uids(plane: ControlPlane) -> dict[str, str]:
    return {name: pod["metadata"]["uid"] for name, pod in pods_of(plane, "quoin", 4).items()}


def make_ready(plane: ControlPlane, pod: str, age_s: int = 86400) -> None:
    since = time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime(time.time() - age_s))
    ready = {"type": "Ready", "status": "True", "lastTransitionTime": since}
    status = {"phase": "Running", "conditions": [ready]}
    plane.call("PATCH", f"{CORE}/pods/{pod}/status", {"status": status})


def check_released_chart(plane: ControlPlane) -> None:
    def secrets() -> list[Object]:
        return [plane.get(f"{CORE}/secrets/quoin-{name}")["data"] for name in ["auth", "peer-tls"]]

    plane.helm("install", "quoin", released_chart(plane.directory), "--no-hooks", values=VALUES)
    old_pods, old_secrets = uids(plane), secrets()
    for pod in old_pods:
        make_ready(plane, pod)

    plane.helm(*UPGRADE)
    assert secrets() == old_secrets
    assert plane.get(f"{CORE}/configmaps/quoin-founded")["data"] == {"isFounded": "true"}
    for pod, untouched in [("quoin-replica-0", "quoin-0"), ("quoin-1", "quoin-0"),
                           ("quoin-0", "quoin-witness-0")]:
        wait(f"a new {pod}", lambda pod=pod: uids(plane)[pod] != old_pods[pod])
        assert uids(plane)[untouched] == old_pods[untouched]
        make_ready(plane, pod)


def check_min_ready_seconds(plane: ControlPlane) -> None:
    """Either the rollout pauses, or the notes warn that this Kubernetes does not."""
    def members() -> Object:
        return plane.get(f"{APPS}/statefulsets/quoin")

    def replace(pod: str, age_s: int) -> None:
        wait(f"a new {pod}", lambda: uids(plane)[pod] != old[pod])
        make_ready(plane, pod, age_s)

    old = uids(plane)
    notes = plane.helm(*UPGRADE, "--set=minReadySeconds=3600,image.tag=next")
    replace("quoin-replica-0", 0)
    replace("quoin-1", 0)
    if "ignores minReadySeconds" not in notes:
        paused = {"readyReplicas": 2, "availableReplicas": 1, "updatedReplicas": 1}
        wait("the pause", lambda: paused.items() <= members()["status"].items())
        assert uids(plane)["quoin-0"] == old["quoin-0"]
        make_ready(plane, "quoin-1")
    replace("quoin-0", 0)

    for values, expected in [({"minReadySeconds": 0}, 0), ({}, 10)]:
        plane.helm("upgrade", "quoin", CHART, "--set=image.tag=next", values=VALUES | values)
        assert members()["spec"].get("minReadySeconds", 0) == expected, values

    # Without --reuse-values, the clients of the released chart still need no TLS.
    assert plane.get(f"{CORE}/configmaps/quoin")["data"]["clientTls"] == "none"
    assert "/etc/quoin/server" not in str(members()["spec"])


def check_growth(plane: ControlPlane) -> None:
    def claims() -> list[Object]:
        return plane.get(f"{CORE}/persistentvolumeclaims")["items"]

    wait("bound claims", lambda: all(it["status"]["phase"] == "Bound" for it in claims()))
    before = uids(plane)
    plane.helm(*UPGRADE, "--set=persistence.size=8192Mi")
    plane.helm_rejects("cannot shrink", *UPGRADE, values={"persistence": {"size": "8G"}})
    plane.helm_rejects("storageClass cannot change", *UPGRADE,
                       values={"persistence": {"storageClass": "other"}})

    larger = {"persistence": {"size": "20.5Gi"}, "witness": {"size": "9Gi"}}
    for name in ["quoin", "quoin-replica", "quoin-witness"]:
        plane.follow_advice(plane.helm_rejects(f"statefulset {name} ", *UPGRADE, values=larger))
    plane.helm_rejects("clusterDomain cannot change", *UPGRADE, values={"clusterDomain": "other"})
    for reason, change in INVALID_DURING_GROWTH:
        plane.helm_rejects(reason, *UPGRADE, f"--set={change}", values=larger)
    fewer = {"replicaCount": 1, "witness": {"deploy": False}}
    plane.helm_rejects("scale in two steps", *UPGRADE, values=larger | fewer)
    plane.helm(*UPGRADE, values=larger)
    wait("the adoption of the pods", lambda: all(
        it["status"].get("updatedReplicas") == it["spec"]["replicas"]
        for it in plane.get(f"{APPS}/statefulsets")["items"]
        if it["spec"]["updateStrategy"]["type"] == "RollingUpdate"))
    plane.helm(*UPGRADE)
    sizes = [it["spec"]["resources"]["requests"]["storage"] for it in claims()]
    assert sizes == ["20992Mi"] * 3 + ["9Gi"], sizes
    assert uids(plane) == before


def check_corrected_storage_class(plane: ControlPlane) -> None:
    install = ["install", "retry", CHART, "--no-hooks"]
    plane.helm(*install, values={"persistence": {"storageClass": "typo"}})
    pods_of(plane, "retry", 3)
    plane.helm("uninstall", "retry")
    plane.follow_advice(plane.helm_rejects("no volume", *install, values={}))
    plane.helm(*install, values={})
    assert plane.get(f"{CORE}/configmaps/retry-quoin")["data"]["clusterState"] == "new"
    assert plane.get(f"{CORE}/configmaps/retry-quoin")["data"]["clientTls"] == "generated"


def check_mistyped_secret(plane: ControlPlane) -> None:
    """The chart cannot tell that no pod has run, so its error must cover that case."""
    plane.helm("install", "typo", CHART, "--no-hooks", values={"auth": {"existingSecret": "typo"}})
    pods_of(plane, "typo", 3)
    upgrade = ["upgrade", "typo", CHART, "--no-hooks"]
    plane.helm_rejects("If no pod has ever run, give any password", *upgrade, values={})
    plane.helm(*upgrade, values={"auth": {"rootPassword": "any"}})
    assert plane.get(f"{CORE}/configmaps/typo-quoin")["data"]["clusterState"] == "new"


def check_released_chart_without_quorum(plane: ControlPlane) -> None:
    """No hook has recorded the founding, but running members prove it."""
    def pod_uids() -> list[str]:
        return [pod["metadata"]["uid"] for _, pod in sorted(pods_of(plane, "outage", 3).items())]

    plane.helm("install", "outage", released_chart(plane.directory), "--no-hooks", values={})
    container = {"name": "etcd", "started": True, "ready": False}
    for pod in pods_of(plane, "outage", 3):
        status = {"phase": "Running", "containerStatuses": [container]}
        plane.call("PATCH", f"{CORE}/pods/{pod}/status", {"status": status})
    members = f"{APPS}/statefulsets/outage-quoin"
    uid = plane.get(members)["metadata"]["uid"]
    before = pod_uids()

    plane.helm("upgrade", "outage", CHART, "--reuse-values")
    assert plane.get(members)["metadata"]["uid"] == uid
    assert plane.get(f"{CORE}/configmaps/outage-quoin")["data"]["clusterState"] == "existing"

    # The rollout replaces the last pod, and then waits for it.
    wait("a new last pod", lambda: pod_uids()[2] != before[2])
    assert pod_uids()[:2] == before[:2]


def check_reinstall_with_fewer_pods(plane: ControlPlane) -> None:
    """Kept claims need a pod for each voter, unless the install starts another cluster."""
    selector = "labelSelector=app.kubernetes.io/instance=quoin"
    install = ["install", "quoin", CHART, "--dry-run=server"]
    one = {"replicaCount": 1}
    restore = {"restore": {"snapshot": "/mnt/restore/a.db"}, "auth": {"existingSecret": "root"}}

    plane.helm("uninstall", "quoin")
    wait("no pods", lambda: not plane.get(f"{CORE}/pods?{selector}")["items"])
    plane.helm_rejects("install with replicaCount=2 ", *install, values=one)
    plane.helm_rejects("may hold newer data", *install, values=one | restore)
    for values in [{"replicaCount": 2}, one | {"clusterState": "new"}]:
        plane.helm(*install, values=values)

    claims = f"{CORE}/persistentvolumeclaims?{selector}"
    plane.call("DELETE", claims)
    wait("no claims", lambda: not plane.get(claims)["items"])
    for values in [one, one | restore]:
        plane.helm(*install, values=values)


def main(directory: Path) -> None:
    with contextlib.ExitStack() as stack:
        plane = ControlPlane(directory, stack)
        add_volumes(plane, 4)
        plane.start_controllers(CONTROLLERS)
        check_released_chart(plane)
        check_min_ready_seconds(plane)
        check_growth(plane)
        check_corrected_storage_class(plane)
        check_mistyped_secret(plane)
        check_released_chart_without_quorum(plane)
        check_reinstall_with_fewer_pods(plane)


if __name__ == "__main__":
    main(Path(sys.argv[1]))
