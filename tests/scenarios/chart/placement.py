"""Checks where kube-scheduler puts the pods. Each release has a pool of nodes to itself.

Node `a1` is in zone `a`. The nodes of zone `a` are much larger, so the scheduler would put every
pod there if the chart did not spread them.
"""

import contextlib
import sys
from pathlib import Path

from control_plane import CHART, CORE, ControlPlane, Object, wait
from nodes import CONTROLLERS, add_node, add_volumes, pods_of

WITNESS: Object = {"replicaCount": 2, "witness": {"deploy": True}}
STRICT: Object = {"topologySpread": {"nodes": "DoNotSchedule", "zones": "DoNotSchedule"}}
THREE_ZONES = ["a1", "a2", "a3", "b1", "b2", "c1", "c2"]
POOLS = {
    "unlabeled": ["a1", "b1", "c1"],
    "single": ["a1"],
    "zones": THREE_ZONES,
    "strict": THREE_ZONES,
    "uneven": ["a1", "b1", "b2", "b3", "b4"],
    "witness": THREE_ZONES,
    "two-zones": ["a1", "a2", "b1", "b2"],
    "affinity": ["a1", "b1", "c1", "d1"],
}
WITHOUT_ZONE_LABELS = {"unlabeled", "single"}


def add_pools(plane: ControlPlane) -> None:
    for pool, nodes in POOLS.items():
        for node in nodes:
            labels = {"pool": pool}
            if pool not in WITHOUT_ZONE_LABELS:
                labels["topology.kubernetes.io/zone"] = node[0]
            add_node(plane, f"{pool}.{node}", 64 if node[0] == "a" else 2, labels)


def install(plane: ControlPlane, pool: str, values: Object, count: int = 3) -> list[str]:
    values = values | {"nodeSelector": {"pool": pool}}
    plane.helm("install", pool, CHART, "--no-hooks", values=values)
    return placement(plane, pool, count)


def placement(plane: ControlPlane, pool: str, count: int = 3) -> list[str]:
    """Returns the node of each pod, with the members first."""
    def attempt() -> list[str]:
        pods = pods_of(plane, pool, count)
        nodes = [pods[name]["spec"].get("nodeName") for name in sorted(pods)]
        return [node.split(".")[1] for node in nodes] if all(nodes) else []

    return wait(f"the placement of {pool}", attempt)


def zones(nodes: list[str]) -> str:
    return "".join(sorted(node[0] for node in nodes))


def check_nodes(plane: ControlPlane) -> None:
    nodes = install(plane, "unlabeled", {"readReplicas": {"count": 3}}, 6)
    assert sorted(nodes[:3]) == sorted(nodes[3:]) == POOLS["unlabeled"], nodes
    assert install(plane, "single", {}) == ["a1"] * 3
    nodes = install(plane, "uneven", {"replicaCount": 5}, 5)
    assert sorted(nodes) == POOLS["uneven"], nodes


def check_zones(plane: ControlPlane) -> None:
    for pool, values in [("zones", {}), ("strict", STRICT), ("witness", WITNESS)]:
        nodes = install(plane, pool, values)
        assert zones(nodes) == "abc", (pool, nodes)

    # The result must not depend on which pod is scheduled last.
    for pod in pods_of(plane, "witness", 3):
        plane.call("DELETE", f"{CORE}/pods/{pod}", {"gracePeriodSeconds": 0})
        nodes = placement(plane, "witness")
        assert zones(nodes) == "abc", (pod, nodes)

    nodes = install(plane, "two-zones", WITNESS | STRICT)
    assert zones(nodes[:2]) == "ab" and len(set(nodes)) == 3, nodes


def check_own_affinity(plane: ControlPlane) -> None:
    preferred = "preferredDuringSchedulingIgnoredDuringExecution"
    term = {"weight": 1, "podAffinityTerm": {
        "topologyKey": "kubernetes.io/hostname", "labelSelector": {"matchLabels": {"app": "db"}}}}
    outside_b = {"key": "topology.kubernetes.io/zone", "operator": "NotIn", "values": ["b"]}
    affinity = {
        "podAntiAffinity": {preferred: [term]},
        "nodeAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": {
            "nodeSelectorTerms": [{"matchExpressions": [outside_b]}]}},
    }
    nodes = install(plane, "affinity", {"affinity": affinity})
    assert zones(nodes) == "acd", nodes
    for pod in pods_of(plane, "affinity", 3).values():
        assert term in pod["spec"]["affinity"]["podAntiAffinity"][preferred], pod


def main(directory: Path) -> None:
    with contextlib.ExitStack() as stack:
        plane = ControlPlane(directory, stack)
        add_pools(plane)
        add_volumes(plane, 32)
        plane.start_controllers(CONTROLLERS)
        plane.start_component("kube-scheduler")
        check_nodes(plane)
        check_zones(plane)
        check_own_affinity(plane)


if __name__ == "__main__":
    main(Path(sys.argv[1]))
