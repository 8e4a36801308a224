"""One release of the chart, named quoin, and the operations of its guide."""

import base64
import json
import time
import urllib.request
from pathlib import Path

from cluster import Cluster
from control_plane import APPS, CHART, CORE, NAMESPACE, Object, wait
from host import Host
from writer import Writer

# A deleted claim does not free its volume.
VOLUMES = 40


def is_ready(pod: Object) -> bool:
    conditions = pod["status"].get("conditions", [])
    is_passing = any(it["type"] == "Ready" and it["status"] == "True" for it in conditions)
    return is_passing and "deletionTimestamp" not in pod["metadata"]


def host_name(pod: Object) -> str:
    return f"{pod['spec']['hostname']}.{pod['spec']['subdomain']}.{NAMESPACE}.svc.cluster.local"


class Release:
    def __init__(self, directory: Path, values: Object, nodes: int = 1) -> None:
        self.cluster = Cluster(directory, nodes)
        self.plane = self.cluster.initialize()
        annotations = {"storageclass.kubernetes.io/is-default-class": "true"}
        self.plane.create("/apis/storage.k8s.io/v1/storageclasses", {
            "metadata": {"name": "local", "annotations": annotations},
            "provisioner": "kubernetes.io/no-provisioner"})
        for number in range(VOLUMES):
            self.add_volume(self.cluster.first, f"data-{number}", "8Gi", "ReadWriteMany")
        self.values = {"minReadySeconds": 1} | values
        self.ctl_flags: list[str] = []

    def add_volume(self, host: Host, name: str, size: str, *other_modes: str) -> None:
        path = f"/var/lib/volumes/{name}"
        host.path(f"{path}/lost+found").mkdir(parents=True)
        term = {"key": "kubernetes.io/hostname", "operator": "In", "values": [host.name]}
        self.plane.create("/api/v1/persistentvolumes", {"metadata": {"name": name}, "spec": {
            "storageClassName": "local", "capacity": {"storage": size}, "local": {"path": path},
            "accessModes": ["ReadWriteOnce", *other_modes],
            "nodeAffinity": {"required": {"nodeSelectorTerms": [{"matchExpressions": [term]}]}}}})

    def claim_directory(self, name: str) -> Path:
        path = f"{CORE}/persistentvolumeclaims/{name}"
        volume = wait(name, lambda: self.plane.get(path)["spec"].get("volumeName"))
        return self.cluster.first.path(f"/var/lib/volumes/{volume}")

    def cordon(self, is_cordoned: bool) -> None:
        """New pods of the members cannot start while their node is cordoned."""
        self.cluster.kubectl("cordon" if is_cordoned else "uncordon", self.cluster.first.name)

    def install(self, **changes: object) -> None:
        self.values |= changes
        self.plane.helm("install", "quoin", CHART, values=self.values)

    def upgrade(self, **changes: object) -> None:
        self.values |= changes
        self.plane.helm("upgrade", "quoin", CHART, values=self.values)

    def uninstall(self) -> None:
        self.plane.helm("uninstall", "quoin")
        wait("no pods", lambda: all(it["status"]["phase"] == "Succeeded" for it in self.pods()))

    def pods(self) -> list[Object]:
        """Fails if a server has exited by itself, or has failed its liveness probe."""
        pods = self.plane.get(f"{CORE}/pods")["items"]
        for pod in pods:
            for status in pod["status"].get("containerStatuses", []):
                assert status["restartCount"] == 0, self.log(pod["metadata"]["name"], "previous=1")
        return pods

    def pod(self, name: str) -> Object:
        """Returns an object without fields if there is no such pod."""
        empty: Object = {"metadata": {}, "spec": {}, "status": {}}
        return next((it for it in self.pods() if it["metadata"]["name"] == name), empty)

    def is_unscheduled(self, name: str) -> bool:
        conditions = self.pod(name)["status"].get("conditions", [])
        return any(it.get("reason") == "Unschedulable" for it in conditions)

    def log(self, pod: str, query: str = "") -> str:
        return self.plane.request("GET", f"{CORE}/pods/{pod}/log?{query}")[1].decode()

    def behind(self, service: str) -> list[Object]:
        """Returns the pods to which a Service routes."""
        status, body = self.plane.request("GET", f"{CORE}/services/{service}")
        if status == 404:
            return []
        selector = json.loads(body)["spec"]["selector"].items()
        return [pod for pod in self.pods()
                if selector <= pod["metadata"]["labels"].items() and is_ready(pod)]

    def hosts(self, service: str = "quoin") -> list[str]:
        return [host_name(pod) for pod in self.behind(service)]

    def metrics(self, host: str) -> str:
        opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
        with opener.open(f"http://{host}:2381/metrics", timeout=30) as response:
            return response.read().decode()

    def secret(self, name: str, key: str) -> str:
        return base64.b64decode(self.plane.get(f"{CORE}/secrets/{name}")["data"][key]).decode()

    def create_secret(self, name: str, data: dict[str, str]) -> None:
        self.plane.create(f"{CORE}/secrets", {"metadata": {"name": name}, "stringData": data})

    def create_claim(self, name: str) -> None:
        spec = {"accessModes": ["ReadWriteMany"], "resources": {"requests": {"storage": "1Gi"}}}
        self.plane.create(f"{CORE}/persistentvolumeclaims",
                          {"metadata": {"name": name}, "spec": spec})

    def delete_claims(self) -> None:
        path = f"{CORE}/persistentvolumeclaims?labelSelector=app.kubernetes.io/instance=quoin"
        self.plane.call("DELETE", path)
        wait("no claims", lambda: not self.plane.get(path)["items"])

    def delete_volumes(self, *pods: str) -> None:
        """Deletes the pods with their claims, and waits until they have been recreated."""
        old = {self.plane.get(f"{CORE}/pods/{pod}")["metadata"]["uid"] for pod in pods}
        for pod in pods:
            self.plane.call("DELETE", f"{CORE}/persistentvolumeclaims/data-{pod}")
        for pod in pods:
            self.plane.call("DELETE", f"{CORE}/pods/{pod}")
        wait("new pods", lambda: set(pods) <= {
            it["metadata"]["name"] for it in self.pods()
            if it["metadata"]["uid"] not in old and "podIP" in it["status"]})

    def lose_all_volumes(self) -> None:
        """Deletes the volumes of three members, which must not found another cluster."""
        pods = ["quoin-0", "quoin-1", "quoin-2"]
        self.delete_volumes(*pods)
        self.check_refusal(*pods)

    def check_refusal(self, *pods: str) -> None:
        wait("running pods", lambda: set(pods) <= {
            it["metadata"]["name"] for it in self.pods() if "podIP" in it["status"]})
        for pod in pods:
            wait("a refusal to found a cluster",
                 lambda pod=pod: "no member of the existing cluster responds" in self.log(pod))
        assert not self.hosts()

    def etcdctl(self, pod: str, *args: str) -> tuple[int, str]:
        return self.plane.execute("kubectl", "exec", pod, "--", "etcdctl", *self.ctl_flags, *args)

    def voters(self) -> list[str]:
        pods = self.behind("quoin")
        if not pods:
            return []
        code, output = self.etcdctl(pods[0]["metadata"]["name"], "member", "list", "-w", "json")
        members = json.loads(output)["members"] if code == 0 else []
        return sorted(it.get("name", "") for it in members if not it.get("isLearner"))

    def wait_for_rollout(self) -> None:
        def is_complete() -> bool:
            live = self.plane.get(f"{APPS}/statefulsets/quoin")
            status = live["status"]
            return (status.get("observedGeneration") == live["metadata"]["generation"]
                    and status.get("updatedReplicas") == live["spec"]["replicas"]
                    and status["replicas"] == live["spec"]["replicas"])

        wait("the rollout", is_complete)

    def check(self, step: str, count: int, writer: Writer) -> None:
        """Waits until exactly the first `count` pods vote and serve, and checks their data."""
        self.wait_for_rollout()
        names = [f"quoin-{ordinal}" for ordinal in range(count)]

        def ready() -> list[str]:
            return [it["metadata"]["name"] for it in self.pods() if is_ready(it)
                    and it["metadata"]["labels"].get("app.kubernetes.io/component") == "member"]

        wait(step, lambda: ready() == names and len(self.hosts()) == count
             and self.voters() == names)
        writer.check(self.hosts())
        print(f"{time.strftime('%T')} {step}: {len(writer.acknowledged)} writes", flush=True)
