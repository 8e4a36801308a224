"""Nodes and volumes for the real scheduler. They exist only as objects, and run no container."""

from control_plane import CORE, ControlPlane, Object, wait

CONTROLLERS = "statefulset,pvc-protection,persistentvolume-binder,garbagecollector"
STORAGE_CLASS = "expandable"


def add_volumes(plane: ControlPlane, count: int) -> None:
    """Adds a default storage class with volumes that any node can mount."""
    annotations = {"storageclass.kubernetes.io/is-default-class": "true"}
    plane.create("/apis/storage.k8s.io/v1/storageclasses", {
        "metadata": {"name": STORAGE_CLASS, "annotations": annotations},
        "provisioner": "kubernetes.io/no-provisioner", "allowVolumeExpansion": True})
    spec = {"capacity": {"storage": "8Gi"}, "accessModes": ["ReadWriteOnce"],
            "storageClassName": STORAGE_CLASS, "hostPath": {"path": "/unused"}}
    for number in range(count):
        plane.create("/api/v1/persistentvolumes",
                     {"metadata": {"name": f"volume-{number}"}, "spec": spec})


def add_node(plane: ControlPlane, name: str, cpus: int, labels: dict[str, str]) -> None:
    size = {"cpu": str(cpus), "memory": f"{cpus}Gi", "pods": "110"}
    metadata = {"name": name, "labels": labels | {"kubernetes.io/hostname": name}}
    plane.create("/api/v1/nodes",
                 {"metadata": metadata, "status": {"capacity": size, "allocatable": size}})
    # The API server taints a new node as not ready.
    plane.call("PATCH", f"/api/v1/nodes/{name}", {"spec": {"taints": None}})


def pods_of(plane: ControlPlane, release: str, count: int) -> dict[str, Object]:
    """Waits until the release has `count` pods, and returns them by name."""
    def attempt() -> dict[str, Object]:
        pods = plane.get(f"{CORE}/pods?labelSelector=app.kubernetes.io/instance={release}")["items"]
        return {pod["metadata"]["name"]: pod for pod in pods} if len(pods) == count else {}

    return wait(f"{count} pods of {release}", attempt)
