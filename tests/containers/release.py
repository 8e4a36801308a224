"""One release of the chart, named quoin, and the operations of its guide."""

import base64
import contextlib
import dataclasses
import json
import time
import urllib.request
from pathlib import Path

from control_plane import APPS, CHART, CORE, ControlPlane, Object, wait
from kubelet import Kubelet, host_name, is_ready
from sandbox import Sandbox
from writer import Writer


class Release:
    def __init__(self, directory: Path, stack: contextlib.ExitStack, values: Object) -> None:
        self.sandbox = Sandbox(directory)
        self.plane = ControlPlane(directory, stack)
        self.plane.start_controllers()
        self.kubelet = Kubelet(self.plane, self.sandbox)
        self.values = {"minReadySeconds": 1} | values
        self.ctl_flags: list[str] = []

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
        return self.plane.get(f"{CORE}/pods")["items"]

    def hosts(self, service: str = "quoin") -> list[str]:
        return [host_name(pod) for pod in self.kubelet.behind(service)]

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
        for log in [self.kubelet.worker(pod).log for pod in pods]:
            wait("a refusal to found a cluster",
                 lambda log=log: "no member of the existing cluster responds" in log.read_text())
        assert not self.hosts()

    def etcdctl(self, pod: str, *args: str) -> tuple[int, str]:
        """Like `kubectl exec`."""
        worker = self.kubelet.worker(pod)
        command = ["/usr/local/bin/etcdctl", *self.ctl_flags, *args]
        container = dataclasses.replace(worker.container, command=command)
        return self.sandbox.execute(worker.address, container)

    def voters(self) -> list[str]:
        pods = self.kubelet.behind("quoin")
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
